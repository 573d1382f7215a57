package processor

import (
	"context"
	"slices"
	"time"

	"github.com/runnelmq/runnel/internal/base/chans"
	"github.com/runnelmq/runnel/internal/base/sabotage"
	"github.com/runnelmq/runnel/internal/processor/form"
)

// The loop lets Update and the committer take a turn after turnSteps steps, or after turnMillis ms.
const (
	turnSteps  = 256
	turnMillis = 2
)

// loopState is what only the loop uses.
type loopState struct {
	// feedback is the first batch in which a handler has produced to one of the processor's own inputs, since the loop last
	// waited for the commit of such a batch in order to fetch ends. It is nil if there is none. floor is the first round after
	// that commit.
	feedback  *batch
	floor     int64
	lastFired listing
	// trial is the batch in which a subject runs again after one of its records was refused.
	trial     *batch
	unhandled []string

	hasLoggedClock bool // see logClockAhead
}

// runLoop handles records and what is due, until the term ends or cannot continue.
func (t *term) runLoop() error {
	ctx := t.ctx
	if !chans.Sleep(ctx, time.Until(t.resumeAt)) {
		return nil
	}
	f, err := t.newFetcher(ctx)
	if err != nil {
		return err
	}
	defer f.close()
	defer t.publish(func(s *status) { s.unhandled = nil })

	t.mu.Lock()
	if t.needsCheckpoint || len(t.inputs.moved) > 0 {
		t.noteWork()
	}
	t.mu.Unlock()

	t.awaitWallClock(ctx)
	calling := t.markAsCall(ctx)
	for ctx.Err() == nil {
		if t.stuck != nil && time.Now().Before(t.stuck.retryAt) {
			t.requestCommit()
			chans.Sleep(ctx, time.Until(t.stuck.retryAt))
			continue
		}
		need, err := t.takeTurn(calling)
		if err == nil {
			err = t.awaitTrial(ctx)
		}
		if err == nil && need != nil {
			err = t.satisfy(ctx, f, *need)
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// satisfy fetches for a demand. Ends count only if they cover what the handlers have sent to their own inputs.
func (t *term) satisfy(ctx context.Context, f *fetcher, need demand) error {
	if need.needsEnds && t.loop.feedback != nil {
		t.mu.Lock()
		b := t.newestBatch()
		t.mu.Unlock()
		if err := t.awaitBatch(ctx, b); err != nil {
			return err
		}
		t.inputs.round++
		t.loop.floor = t.inputs.round
		t.loop.feedback = nil
		if t.inputs.whole.round >= t.loop.floor { // each partition has a record waiting
			return nil
		}
	}
	need.ends.round = max(need.ends.round, t.loop.floor)
	return f.fetch(ctx, need)
}

// takeTurn holds the turn and makes a limited number of steps. It returns what the next step needs, or nil.
func (t *term) takeTurn(ctx context.Context) (need *demand, err error) {
	if err := t.acquire(ctx, t.stuck != nil && t.stuck.isAlone); err != nil {
		return nil, err
	}
	defer t.release()
	t.watch.start(t.Processor)
	defer t.watch.stop()
	if err := t.forgetVanished(); err != nil {
		return nil, err
	}

	if t.clock.LastTimer != 0 && !t.dueList.mayHaveTimers() {
		t.clock.LastTimer = 0
	}

	began := t.wall()
	if t.mustAwait(began) {
		return nil, errWallWentBack
	}
	t.logClockAhead(began)
	t.clock.LastRecord = min(t.clock.LastRecord, began) // the wall clock may have been set back
	t.clock.watching = min(t.clock.watching, began)
	for steps, wall := 0, began; steps < turnSteps && wall-began < turnMillis; steps++ {
		if need, err = t.step(ctx, wall); need != nil || err != nil || t.stuck != nil || t.isBatchFull() {
			break
		}
		wall = t.wall()
	}
	if err == nil {
		err = t.planWake(need)
	}
	return need, err
}

// step handles the next record, or one thing that is due before it. If it can do neither, it returns what it needs.
func (t *term) step(ctx context.Context, wall int64) (*demand, error) {
	head := t.inputs.earliest()
	if head != nil && head.fault != nil {
		return nil, t.handleFault(ctx, head, wall)
	}
	round := t.inputs.lastRound
	if head != nil {
		round = head.round
	}
	if head != nil && t.inputs.ordered < round { // another partition may have an earlier record
		return t.demandEnds(round), nil
	}

	isWhole := t.inputs.whole.round >= max(round, t.loop.floor) && t.loop.feedback == nil
	reach := t.clock.Closed
	if isWhole || sabotage.On(sabotage.ClockNotHeld) {
		reach = max(reach, t.reach(head, wall))
	}
	beforeFirstRecord := head == nil && t.clock.awaitsFirstRecord()
	nextCall, first, err := t.dueList.next(!beforeFirstRecord)
	if err != nil {
		return nil, err
	}
	// Once a time has come for a name, it has come for all its keys, whatever their handlers send to the inputs.
	hasBegun := first.list != nil && first.list == t.loop.lastFired.list && first.at == t.loop.lastFired.at
	if first.at <= reach || hasBegun {
		return nil, t.fire(ctx, first, wall, beforeFirstRecord)
	}
	if !beforeFirstRecord {
		t.clock.closeThrough(reach)
	}

	// Keys may expire late while the clock is held. With feedback the clock could be held for a whole backlog, so in that case
	// expiries wait for only one batch.
	if t.loop.feedback != nil && t.loop.feedback != t.open {
		nextCall = first
	}
	switch {
	case head != nil && nextCall.at <= head.countsAt: // the clock is held, and that must come first
		return t.demandEnds(round), nil
	case head != nil:
		return nil, t.handleRecord(ctx, head)
	}
	need := &demand{ends: stamp{round, form.None}, needsEnds: t.clock.Closed < t.clock.Now, wakeAt: t.clock.wallWhen(first.at)}
	if need.wakeAt <= wall {
		need.ends.wall = need.wakeAt
		need.needsEnds = true
	}
	t.awaited = first.at
	return need, nil
}

func (t *term) demandEnds(round int64) *demand {
	t.awaited = form.None
	return &demand{ends: stamp{round, form.None}, needsEnds: true, wakeAt: form.Never}
}

// reach returns how far the clock may go, given that no partition has a record before head, which may be nil.
func (t *term) reach(head *record, wall int64) int64 {
	switch {
	case head == nil:
		return max(t.clock.Now, t.clock.byWall(min(t.inputs.whole.wall, wall)))
	case t.clock.followsWall() || t.clock.byWall(wall) == form.None:
		return head.countsAt
	}
	return max(head.countsAt, t.clock.byWall(min(t.inputs.earliestArrival(), wall))) // it has advanced by itself until a record came
}

// planWake reports the names that are due without a handler, and makes the loop wake when the next such name is due.
func (t *term) planWake(need *demand) error {
	now := t.clock.Now
	if t.inputs.earliest() == nil {
		now = max(now, t.clock.byWall(t.wall()))
	}
	names, next, err := t.dueList.findUnhandled(now, func(name string) {
		t.logger.Warn("processor keeps what is due and has no handler; call Handle for it before Run", "due", name)
	})
	if !slices.Equal(names, t.loop.unhandled) {
		t.loop.unhandled = names
		t.publish(func(s *status) { s.unhandled = names })
	}
	if need != nil {
		need.wakeAt = min(need.wakeAt, t.clock.wallWhen(next))
		t.awaited = min(t.awaited, next)
	}
	t.dueList.earliestAdded = form.Never
	return err
}

func (t *term) handleRecord(ctx context.Context, r *record) error {
	t.clock.Now = max(t.clock.Now, r.countsAt)
	dead := t.open.dead
	isDone, err := t.attempt(ctx, r, t.clock.Now, t.clock.Closed)
	if !isDone {
		return err
	}
	wall := t.wall()
	if t.open.dead == dead { // bad input does not keep the last windows open
		t.clock.noteRecord(r.countsAt, wall)
	}
	t.inputs.take(wall)
	return nil
}
