package owner

import (
	"context"
	"errors"
	"math/rand/v2"
	"sync"
	"time"

	"github.com/runnelmq/runnel/internal/base/chans"
	"github.com/runnelmq/runnel/internal/base/gather"
	"github.com/runnelmq/runnel/internal/base/sabotage"
	"github.com/runnelmq/runnel/internal/client"
	"github.com/runnelmq/runnel/internal/owntopic"
	"github.com/runnelmq/runnel/internal/processor/cache"
	"github.com/runnelmq/runnel/internal/processor/fault"
	"github.com/runnelmq/runnel/internal/processor/follower"
	"github.com/runnelmq/runnel/internal/processor/form"
	"github.com/runnelmq/runnel/internal/processor/poll"
	"github.com/runnelmq/runnel/internal/processor/status"
	"github.com/runnelmq/runnel/internal/processor/tables"
	"github.com/runnelmq/runnel/internal/processor/watermark"
)

// This file has how an owner begins a term, and runs its parts.

var errNewPartitions = errors.New("an input has new partitions")

// runTerm runs one term. It returns an error if there should be no other.
func (o *owner) runTerm(ctx context.Context) error {
	t, err := o.loadTerm(ctx)
	if err != nil {
		return err
	}
	t.ctx, t.end = context.WithCancelCause(ctx)
	defer t.end(nil)
	defer t.endWith(o.store.Cache())()
	if o.program.Outline().HasLookups() {
		var lookups cache.Cache
		if err := o.host.Monitor.Await(ctx, func(s *status.Status) bool {
			lookups = s.Lookups
			return lookups != nil
		}); err != nil {
			return err
		}
		t.state.SetLookups(lookups)
		defer t.endWith(lookups)()
	}
	if o.watching == 0 {
		o.watching = o.host.Wall()
	}
	t.clock.Watching = o.watching

	c := &committer{
		host: o.host, term: t, producer: o.producer, member: o.membership.Consumer, store: o.store, outputs: o.outputs,
		turns: &o.turns, knownTopics: map[string]bool{},
	}
	cause := o.serve(t, c)
	return o.conclude(t, c, cause)
}

// endWith makes the term end if a cache does, until stop is called.
func (t *term) endWith(c cache.Cache) (stop func() bool) {
	return context.AfterFunc(c.Context(), func() { t.end(context.Cause(c.Context())) })
}

// loadTerm loads the state, and checks it against the program.
func (o *owner) loadTerm(ctx context.Context) (*term, error) {
	select {
	case <-o.membership.Assigned: // the partitions are looked up below
	default:
	}
	if err := o.loadPastHangingTxns(ctx); err != nil {
		return nil, err
	}
	o.follower.Close() // the committer keeps the cache up to date from here on
	if err := o.checkLoaded(ctx); err != nil {
		return nil, err
	}

	partitions, err := o.findPositions(ctx)
	if err != nil {
		return nil, err
	}
	last := o.store.Mark().Checkpoint
	o.outputs.expect(last.Outputs...)
	t := &term{
		host: o.host, program: o.program, reader: client.ProcessorReader{Name: o.host.Config.Name, Term: rand.Uint64() | 1}, // 0 is no term
		turn: make(chans.Mutex, 1), mu: make(chans.Mutex, 1), open: o.host.newBatch(o.batchLimit), checkpoint: last,
		waker: new(poll.Interrupter), hasWork: make(chan struct{}, 1), commitRequested: make(chan struct{}, 1),
		callers: callers{waiter: gather.NewWaiter()}, watch: watchdog{host: o.host}, topicID: o.store.Mark().TopicID,
	}
	t.tracer, _ = o.producer.(tracer)
	if t.clock, err = o.loadClock(); err != nil {
		return nil, err
	}
	t.inputs = newInputs(o.host, &t.clock, partitions)
	if t.state, err = tables.New(&o.program.schema, o.store.Cache(), last.Digest, last.Fields); err != nil {
		return nil, err
	}
	t.state.IsDraining = t.clock.Drain != ""
	t.state.AwaitsInput = t.clock.AwaitsInput()
	o.store.Show(true)
	return t, nil
}

// checkLoaded checks that the state is one for this number of shards.
func (o *owner) checkLoaded(ctx context.Context) error {
	switch mark := o.store.Mark(); {
	case mark.Offset >= 0:
		return o.host.CheckState(mark.Checkpoint)
	case o.host.Shard.Index > 0:
		return o.host.Source.CheckFirstShard(ctx)
	}
	return nil
}

// loadClock returns the stored clock, with the rules that this program has for it.
func (o *owner) loadClock() (watermark.Clock, error) {
	c := watermark.Clock{Clock: o.store.Mark().Checkpoint.Clock, Idle: idleMillis(o.host.Config.Idle)}
	position, err := cache.First(o.store.Cache(), cache.Prefixed(form.KindPosition.Prefix()))
	hasHadInputs := position != ""
	switch {
	case len(o.program.inputs) > 0:
		c.Role = watermark.Reader
		if !hasHadInputs && c.Closed == form.None { // a Ledger has only prepared the state
			c.Now = form.None
		}
	case len(o.program.due) > 0 || sabotage.On(sabotage.PassiveMovesClock):
		c.Role = watermark.Ticker
	case hasHadInputs:
		c.Role = watermark.Passive
	default:
		c.Role = watermark.Ledger
	}
	return c, err
}

func idleMillis(idle time.Duration) int64 {
	if idle < 0 {
		return -1
	}
	return idle.Milliseconds()
}

// serve runs a term, and returns why it has ended. What the calls have done by then is committed, unless a commit has failed.
func (o *owner) serve(t *term, c *committer) error {
	// The last batch is committed after the term has ended, for up to poll.StopTimeout.
	committing, giveUp := context.WithCancel(context.WithoutCancel(t.ctx))
	defer giveUp()
	var background sync.WaitGroup
	defer func() { // also if a handler ends the goroutine
		t.end(fault.ErrExited)
		defer time.AfterFunc(poll.StopTimeout, giveUp).Stop()
		background.Wait()
		o.host.Monitor.SetTerm(nil)
	}()
	background.Go(func() { c.commitAll(committing, o.batchLimit) })
	background.Go(func() { o.endAtNewPartitions(t) })
	background.Go(func() { o.admitUpdates(t) })
	background.Go(t.rollStateTopic)

	if chans.Sleep(t.ctx, time.Until(o.resumeAt)) && o.awaitTurn(t) {
		l := &loop{host: o.host, term: t, merge: t.inputs.merge, failures: &o.failures, wallWait: o.wallWait}
		t.end(l.run(t.ctx, o.needsCheckpoint))
	}
	return context.Cause(t.ctx)
}

// awaitTurn waits until the outputs that have refused the handlers' records let them pass. It reports false if the term ends first.
func (o *owner) awaitTurn(t *term) bool {
	if o.awaitedOutputs == nil {
		return true
	}
	for !o.turns.Await(t.ctx, commitBackoff.Longest, o.awaitedOutputs...) {
		if t.ctx.Err() != nil {
			return false
		}
		o.host.Monitor.SetFailure(o.fullError) // the commit of an Update clears it
	}
	o.awaitedOutputs = nil
	o.fullError = nil

	t.mu.Lock()
	defer t.mu.Unlock()
	t.clock.Watching = o.host.Wall() // it has not watched its inputs meanwhile
	return true
}

func (o *owner) admitUpdates(t *term) {
	if o.defersUpdates {
		chans.Sleep(t.ctx, 2*MaxBatchAge) // enough for the loop to fill and seal a batch without them
	}
	o.host.Monitor.SetTerm(t)
}

func (o *owner) endAtNewPartitions(t *term) {
	select {
	case <-t.ctx.Done():
	case <-o.membership.Assigned:
		t.end(errNewPartitions)
	}
}

// rollInterval is the time between two checkpoints of rollStateTopic. It is above the age at which Kafka ends a segment.
const rollInterval = follower.CompactionLag + time.Minute

// rollStateTopic lets an owner on Kafka commit checkpoints, even if it is idle. Kafka ends a segment only at a write, and does not
// compact it before. An engine ends it by itself. If the term ends instead, the next owner writes a checkpoint anyway.
//
// A shard stops once its last work is in a segment that has ended, which takes up to two of these checkpoints.
func (t *term) rollStateTopic() {
	var expected int64 // the number of the last checkpoint, unless there was work
	rollsLeft := 0
	for chans.Sleep(t.ctx, rollInterval) {
		if isOnKafka, err := owntopic.IsOnKafka(t.ctx, t.host.Client); !isOnKafka && err == nil {
			return
		}
		t.mu.Lock()
		if t.checkpoint.Number != expected || !t.host.Shard.IsOfMany() {
			rollsLeft = 2
		}
		if rollsLeft > 0 {
			rollsLeft--
			expected = t.checkpoint.Number + 1
			t.noteWork()
		}
		t.mu.Unlock()
	}
}
