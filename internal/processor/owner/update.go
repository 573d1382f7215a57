package owner

import (
	"context"
	"errors"

	"github.com/runnelmq/runnel/internal/base/chans"
	"github.com/runnelmq/runnel/internal/base/sabotage"
	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/processor/cache"
	"github.com/runnelmq/runnel/internal/processor/fault"
	"github.com/runnelmq/runnel/internal/processor/form"
	"github.com/runnelmq/runnel/internal/processor/status"
	"github.com/runnelmq/runnel/stream"
)

// maxUpdateTries is how many commits of an Update may fail before it returns their error.
const maxUpdateTries = 5

// Update calls fn in the present term, and returns once its changes are committed. If the commit is aborted, fn may run again in
// the next term. After an unknown outcome, a call that has written never does.
func (w *Writer) Update(ctx context.Context, fn func(context.Context, *Call) error) error {
	if err := w.host.CheckCaller(ctx, "Update"); err != nil {
		return err
	}
	isAlone := false
	for failures := 0; ; {
		t, err := w.awaitTerm(ctx)
		if err != nil {
			return err
		}
		u, err := t.update(ctx, fn, isAlone)
		if errors.Is(err, errTermEnded) { // fn has had no effect, and runs in the next term
			continue
		}
		if err != nil {
			return err
		}
		// Even a call that has only read waits for a batch, since its result may rest on changes that are not committed yet.
		if u.batch == nil || sabotage.On(sabotage.UpdateReturnsEarly) {
			return u.result
		}

		b := u.batch
		t.callers.waiting.Add(1)
		err = t.awaitOutcome(ctx, b)
		t.callers.waiting.Add(-1)
		if err != nil && u.hasEffect { // the changes stay in the batch, which may still commit
			return kafka.OutcomeUnknown(err)
		} else if err != nil {
			return err
		}
		switch {
		case b.outcome == stream.TxnCommitted:
			return u.result
		case b.err == nil || !u.hasEffect: // it has seen changes that are undone
		case b.outcome == stream.TxnUnknown: // to run fn again could apply it twice
			return kafka.OutcomeUnknown(b.err)
		case (b.isRefused || errors.Is(b.err, stream.ErrFull)) && b.calls > 1: // the record may be another call's
			isAlone = true
		case b.isRefused, fault.IsAny(b.err, stream.ErrDiskFull, stream.ErrFull), failures+1 >= maxUpdateTries:
			return fault.WithoutEffect(b.err)
		default:
			failures++
			chans.Sleep(ctx, commitBackoff.After(failures))
		}
	}
}

// awaitTerm returns the term that takes calls. Errors: NotOwner; those of Run and of ctx.
func (w *Writer) awaitTerm(ctx context.Context) (t *term, _ error) {
	var refusal error
	err := w.host.Monitor.AwaitLoaded(ctx, func(s *status.Status) bool {
		if t, _ = s.Term.(*term); t != nil && t.ctx.Err() == nil {
			return true
		}
		if !s.KnowsOtherOwner() {
			return false
		}
		refusal = w.host.NotOwnerAt(s)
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
	now, closed := t.clock.ForUpdate(t.host.Wall())
	c := t.beginCall(now, closed)
	defer c.end()
	c.IsUpdate = true
	t.watch.start()
	defer t.watch.stop()
	t.watch.enter(anUpdate{})
	defer t.watch.leave()

	u.result = c.Reading.Outcome(fn(t.host.MarkAsCall(ctx), c))
	if errors.Is(c.Reading.Err(), cache.ErrEnded) {
		t.end(c.Reading.Err())
		return u, errTermEnded
	}
	if u.result == nil && c.hasEffect() && t.clock.Drain.IsOver() && !c.isErasing {
		u.result = fault.ErrDrained
	}
	if u.hasEffect = u.result == nil && c.hasEffect(); u.hasEffect {
		c.traceOutput(ctx)
		if t.host.Shard.IsOfMany() && !c.isErasing && c.HasChanged() {
			t.checkpoint.RuledOut = t.host.Rule.RuleOutOthers()
		}
		c.keep(nil)
		isSooner := t.clock.NoteUpdate(now, c.HasSetTimer)
		if isSooner || t.outdatesWake() {
			t.wake = wakePlan{onClock: form.None, onWall: form.None}
			t.waker.Interrupt()
		}
	}
	if u.batch = t.newestBatch(); u.batch == t.open {
		t.callers.arrive()
	}
	return u, nil
}

// outdatesWake reports whether the loop may have something to do before it wakes. It needs mu.
func (t *term) outdatesWake() bool {
	expiry, _, err := t.state.NextByWall() // the loop handles the error
	return err != nil || t.wake.isBlocked || expiry.At < t.wake.onWall || t.state.EarliestAdded() < t.wake.onClock
}
