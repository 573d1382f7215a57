package processor

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math"

	"github.com/runnelmq/runnel/internal/base/chans"
	"github.com/runnelmq/runnel/internal/base/sabotage"
	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/processor/cache"
	"github.com/runnelmq/runnel/internal/processor/form"
	"github.com/runnelmq/runnel/stream"
)

// This file has the methods that other goroutines call while Run runs.

// callKey marks the context of a call of one processor.
type callKey struct{ p *Processor }

func (p *Processor) markAsCall(ctx context.Context) context.Context {
	return context.WithValue(ctx, callKey{p}, true)
}

// checkCaller refuses a call from inside a handler or an Update, which would wait for its own commit, or see the state without
// its own changes.
func (p *Processor) checkCaller(ctx context.Context, method string) error {
	if ctx.Value(callKey{p}) != nil {
		return fmt.Errorf("%w: a handler or an Update cannot call %s; use its Tx", stream.ErrUnsupported, method)
	}
	return ctx.Err()
}

// awaitLoaded is await for a caller that needs the caches. A full disk can keep them from loading, and is then the error.
func (p *Processor) awaitLoaded(ctx context.Context, isReady func(s *status) bool) error {
	var diskFull error
	err := p.await(ctx, func(s *status) bool {
		if isReady(s) {
			return true
		}
		for _, failure := range []error{s.failure, s.lookupsFailure} {
			if p.isLoading() && errors.Is(failure, stream.ErrDiskFull) {
				diskFull = withoutEffect(failure)
			}
		}
		return diskFull != nil
	})
	return cmp.Or(err, diskFull)
}

// await waits until isReady, which is called with mu held, returns true. Errors: those of Run and of ctx.
func (p *Processor) await(ctx context.Context, isReady func(s *status) bool) error {
	for {
		p.mu.Lock()
		ended := p.mu.ended
		if ended != nil || p.mu.run != nil && isReady(&p.mu.status) {
			p.mu.Unlock()
			return ended
		}
		changed := p.mu.changed.Next()
		isRunning := p.mu.run != nil
		p.mu.Unlock()
		if err := chans.Await(ctx, changed); err != nil && !isRunning {
			return fmt.Errorf("processor %s is waiting for a call of Run: %w", p.config.Name, err)
		} else if err != nil {
			return err
		}
	}
}

// View is state.Processor.View.
func (p *Processor) View(ctx context.Context, fn func(*Reading) error) error {
	if err := p.checkCaller(ctx, "View"); err != nil {
		return err
	}
	for {
		v := &view{}
		committed := int64(math.MaxInt64) // before the call
		if err := p.awaitLoaded(ctx, func(s *status) bool {
			committed = min(committed, s.committed)
			return s.checkpoint.Number >= committed && v.open(p.mu.run, s)
		}); err != nil {
			return err
		}
		err := v.read(fn)
		if !errors.Is(v.err, cache.ErrEnded) { // otherwise it runs again on the next cache
			return err
		}
	}
}

// view is one run of a View's function.
type view struct {
	Reading
	snapshots []cache.Snapshot
}

// open takes a snapshot of each cache, and reports false if a cache is not ready. The caller holds Processor.mu, so that no cache
// is hidden meanwhile.
func (v *view) open(r *run, s *status) bool {
	caches := []cache.Cache{s.state}
	if r.lookups != nil {
		caches = append(caches, s.lookups)
	}
	for _, c := range caches {
		var snapshot cache.Snapshot
		if c != nil {
			snapshot, _ = c.Snapshot() // the goroutine of Run handles a cache that has failed
		}
		if snapshot == nil {
			v.closeSnapshots()
			return false
		}
		v.snapshots = append(v.snapshots, snapshot)
	}
	v.Reading = Reading{run: r, state: v.snapshots[0], lookups: v.snapshots[len(caches)-1]}
	return true
}

func (v *view) closeSnapshots() {
	for _, snapshot := range v.snapshots {
		snapshot.Close()
	}
	v.snapshots = nil
}

func (v *view) read(fn func(*Reading) error) error {
	defer func() {
		v.isEnded = true
		v.closeSnapshots()
	}()
	return v.outcome(fn(&v.Reading))
}

// NotOwner is the error of an Update on a standby. It holds the owner's address.
type NotOwner string

func (NotOwner) Error() string { return "another instance is the processor's owner" }

// maxUpdateTries is how many commits of an Update may fail before it returns their error.
const maxUpdateTries = 5

// Update is state.Processor.Update.
func (p *Processor) Update(ctx context.Context, fn func(context.Context, *Call) error) error {
	if err := p.checkCaller(ctx, "Update"); err != nil {
		return err
	}
	isAlone := false
	for failures := 0; ; {
		t, err := p.awaitTerm(ctx)
		if err != nil {
			return err
		}
		u, err := t.update(ctx, fn, isAlone)
		if errors.Is(err, errTermEnded) {
			continue
		}
		if err != nil {
			return err
		}
		if u.batch == nil || sabotage.On(sabotage.UpdateReturnsEarly) {
			return u.result
		}

		b := u.batch
		if err := t.awaitOutcome(ctx, b); err != nil && u.hasEffect {
			return kafka.OutcomeUnknown(err)
		} else if err != nil {
			return err
		}
		switch {
		case b.outcome == stream.TxnCommitted:
			return u.result
		case b.err == nil || !u.hasEffect: // it has seen changes that are undone
		case b.outcome == stream.TxnUnknown:
			return kafka.OutcomeUnknown(b.err)
		case b.isRefused && b.calls > 1:
			isAlone = true
		case b.isRefused, errors.Is(b.err, stream.ErrDiskFull), failures+1 >= maxUpdateTries:
			return withoutEffect(b.err)
		default:
			failures++
			chans.Sleep(ctx, commitBackoff.After(failures))
		}
	}
}

// withoutEffect returns the error of an aborted transaction, in which it no longer matters whether a record was written.
func withoutEffect(err error) error {
	if !errors.Is(err, stream.ErrOutcomeUnknown) {
		return err
	}
	return fmt.Errorf("%w: %v", stream.ErrTxnAborted, err)
}

// awaitTerm returns the term that takes calls. Errors: NotOwner; those of Run and of ctx.
func (p *Processor) awaitTerm(ctx context.Context) (t *term, _ error) {
	var refusal error
	err := p.awaitLoaded(ctx, func(s *status) bool {
		if t = s.term; t != nil && t.ctx.Err() == nil {
			return true
		}
		if !s.isStandby || s.state == nil {
			return false
		}
		refusal = NotOwner(s.checkpoint.Owner)
		if s.checkpoint.Owner == p.config.Address { // this instance before a restart, so the new owner has not committed yet
			refusal = NotOwner("")
		}
		return true
	})
	if err == nil {
		err = ctx.Err()
	}
	if err != nil {
		return nil, err
	}
	return t, refusal
}

// update is one run of an Update's function.
type update struct {
	result    error
	hasEffect bool
	batch     *batch // holds its changes, or the last changes that it has seen; nil: all is committed
}

// update calls fn on the caller's goroutine, so a panic is the caller's too.
func (t *term) update(ctx context.Context, fn func(context.Context, *Call) error, isAlone bool) (u update, _ error) {
	if err := t.acquire(ctx, isAlone); err != nil {
		return u, err
	}
	defer t.release()
	now, closed := t.wall(), t.clock.Closed
	if !t.clock.hasInputs {
		now = max(now, t.clock.Now)
		closed = now
	}
	c := t.beginCall(now, closed)
	defer c.end()
	t.watch.start(t.Processor)
	defer t.watch.stop()
	t.watch.enter(anUpdate{})
	defer t.watch.leave(t.Processor)

	u.result = c.outcome(fn(t.markAsCall(ctx), c))
	if errors.Is(c.Reading.err, cache.ErrEnded) {
		t.end(c.Reading.err)
		return u, errTermEnded
	}
	if u.hasEffect = u.result == nil && c.hasEffect(); u.hasEffect {
		c.keep(nil)
		if !t.clock.hasInputs {
			t.clock.Now = now
		}
		delay := t.clock.delay()
		if c.hasSetTimer {
			t.clock.LastTimer = now
		}
		if t.dueList.earliestAdded < t.awaited || t.clock.delay() < delay {
			t.awaited = form.None
			t.waker.interrupt()
		}
	}
	if u.batch = t.newestBatch(); u.batch == t.open {
		t.callers.arrive()
	}
	return u, nil
}

// Wait is state.Processor.Wait.
func (p *Processor) Wait(ctx context.Context, receipt stream.Receipt) error {
	if err := p.checkCaller(ctx, "Wait"); err != nil {
		return err
	}
	if receipt.Offset < 0 {
		return Invalid("the receipt has no offset, as after AcksNone")
	}
	var r *run
	if err := p.await(ctx, func(*status) bool {
		r = p.mu.run
		return true
	}); err != nil {
		return err
	}

	isInput, isLookup := r.handlers.inputs[receipt.Topic] != nil, r.handlers.lookups[receipt.Topic]
	if !isInput && !isLookup {
		return Invalid("topic %.255q is neither an input nor a lookup of processor %s", receipt.Topic, p.config.Name)
	}
	if isLookup {
		number := r.lookups.ask()
		if err := p.await(ctx, func(s *status) bool { return p.mu.run != r || s.lookupsServed >= number }); err != nil || !isInput {
			return err
		}
	}
	tp := stream.TopicPartition{Topic: receipt.Topic, Partition: receipt.Partition}
	return p.await(ctx, func(s *status) bool {
		offset, isKnown := s.position(tp)
		return isKnown && offset > receipt.Offset
	})
}

// position returns the offset up to which views see a partition's records. A position that was stored before a move of the topic
// counts as unknown.
func (s *status) position(tp stream.TopicPartition) (offset int64, isKnown bool) {
	if s.state == nil {
		return 0, false
	}
	stored, err := storedPosition(s.state, tp)
	if stored == nil || err != nil {
		return 0, false
	}
	return stored.Offset, stored.TopicID == form.TopicID(s.inputs[tp.Topic].ID)
}

// Send is state.Input.Send for a record that is encoded.
func (p *Processor) Send(ctx context.Context, r *stream.Record) (stream.Receipt, error) {
	if err := p.checkCaller(ctx, "Send"); err != nil {
		return stream.Receipt{}, err
	}
	var sender stream.Producer
	if err := p.await(ctx, func(s *status) bool {
		sender = s.sender
		return sender != nil
	}); err != nil {
		return stream.Receipt{}, err
	}
	receipt, err := sender.ProduceSync(ctx, r)
	if errors.Is(err, stream.ErrUnknownTopic) {
		err = fmt.Errorf("%w; Run creates only the topics of inputs that have a call of Handle", err)
	}
	return receipt, err
}
