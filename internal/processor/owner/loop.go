package owner

import (
	"context"
	"slices"

	"github.com/runnelmq/runnel/internal/base/chans"
	"github.com/runnelmq/runnel/internal/processor/form"
	"github.com/runnelmq/runnel/internal/processor/tables"
	"github.com/runnelmq/runnel/internal/processor/watermark"
	"github.com/runnelmq/runnel/stream"
)

// The loop lets Update and the committer take a turn after turnSteps steps, or after turnMillis ms.
const (
	turnSteps  = 256
	turnMillis = 2
)

// loop calls the handlers of a term, for records and for what is due, in the order that the merge gives.
type loop struct {
	host     *host
	term     *term
	merge    *watermark.Merge
	fetcher  *fetcher
	failures *failures
	wallWait *wallWait
	drain    drainProgress

	// feedback is the first batch in which a handler has produced to one of the processor's own inputs, since the loop last waited for
	// the commit of such a batch. It is nil if there is none.
	feedback  *batch
	lastFired tables.DueKey
	fired     firedSet
	// trial is the batch in which a subject runs again after one of its records was refused.
	trial     *batch
	unhandled []string
	awaited   []int // see watermark.Step

	wall           int64 // at the start of the turn, or after its last work
	hasLoggedClock bool  // see logClockAhead
}

// run returns when ctx ends, or the term cannot continue. With needsCheckpoint, it causes a commit even if there is no work.
func (l *loop) run(ctx context.Context, needsCheckpoint bool) (err error) {
	t := l.term
	if l.fetcher, err = newFetcher(ctx, t); err != nil {
		return err
	}
	defer l.fetcher.close()
	defer l.host.Monitor.EndLoop()

	t.mu.Lock()
	if needsCheckpoint || len(t.inputs.moved) > 0 {
		t.noteWork()
	}
	t.mu.Unlock()

	l.awaitWallClock(ctx)
	calling := l.host.MarkAsCall(ctx)
	for ctx.Err() == nil {
		if pause := l.failures.pause(); pause > 0 {
			t.requestCommit()
			chans.Sleep(ctx, pause)
			continue
		}
		need, err := l.takeTurn(calling)
		if err == nil {
			err = l.awaitTrial(ctx)
		}
		if err == nil && need != nil {
			err = l.satisfy(ctx, *need)
		}
		if err != nil {
			return err
		}
		t.callers.yield()
	}
	return nil
}

// satisfy does one thing towards a step of FetchEnds or Wait. Ends count only if they cover what the handlers have sent to their
// own inputs.
func (l *loop) satisfy(ctx context.Context, need watermark.Step) error {
	if need.Action != watermark.FetchEnds || l.feedback == nil {
		return l.fetcher.fetch(ctx, need)
	}
	l.term.mu.Lock()
	b := l.term.newestBatch()
	l.term.mu.Unlock()
	if err := l.term.awaitBatch(ctx, b); err != nil {
		return err
	}
	l.feedback = nil
	l.merge.HasFeedback = false
	l.merge.ForgetEnds()
	if l.merge.HasReadToEnds() { // each partition has a record waiting
		return nil
	}
	need.Ends.Round = l.merge.Round
	return l.fetcher.fetch(ctx, need)
}

// takeTurn holds the turn and makes a limited number of steps. It returns the step that cannot be made during a turn, or nil.
func (l *loop) takeTurn(ctx context.Context) (need *watermark.Step, err error) {
	t := l.term
	if err := t.acquire(ctx, l.failures.needsOwnBatch()); err != nil {
		return nil, err
	}
	defer t.release()
	t.watch.start()
	defer t.watch.stop()
	if err := l.failures.forgetVanished(t.state); err != nil {
		return nil, err
	}

	if t.clock.LastTimer != 0 && t.clock.Role != watermark.Passive && !t.state.MayHaveTimers() {
		t.clock.LastTimer = 0
	}

	began := l.host.Wall()
	if l.mustAwait(began) {
		return nil, errWallWentBack
	}
	l.logClockAhead(began)
	l.merge.NoteWall(began)
	l.followDrain()
	t.state.AwaitsInput = t.clock.AwaitsInput()
	l.wall = began
	for steps := 0; steps < turnSteps && l.wall-began < turnMillis; steps++ {
		need, err = l.step(ctx, l.wall)
		if need != nil || err != nil || ctx.Err() != nil || l.failures.stuck != nil || t.isBatchFull() {
			break
		}
	}
	if err == nil {
		err = l.planWake(need)
	}
	return need, err
}

// step handles the next record, or one thing that is due before it. If it can do neither, it returns what it needs.
func (l *loop) step(ctx context.Context, wall int64) (*watermark.Step, error) {
	expiry, awaitsInput, err := l.term.state.NextByWall()
	if err != nil {
		return nil, err
	}
	if expiry.At <= wall && (!awaitsInput || l.term.inputs.hasHandledAllBy(expiry.At)) {
		return nil, l.fire(ctx, expiry, wall)
	}
	first, due, err := l.findDue()
	if err != nil {
		return nil, err
	}
	switch next := l.next(wall, due); next.Action {
	case watermark.Handle:
		return nil, l.handleEarliest(ctx, next.Now, wall)
	case watermark.Fire:
		if isEndless, err := l.stopEndlessDrain(first.At); isEndless || err != nil {
			return nil, err
		}
		l.lastFired = first
		return nil, l.fire(ctx, first, next.Now)
	case watermark.Commit:
		l.term.state.IsDraining = true
		l.term.noteWork()
		return nil, nil
	default:
		l.term.wake = wakePlan{onClock: first.At, onWall: expiry.At, isBlocked: len(next.Awaited) > 0 || due.LacksHandler}
		if expiry.At > wall {
			next.WakeAt = min(next.WakeAt, expiry.At)
		} else {
			next = l.merge.AlsoFetchEnds(next, expiry.At)
		}
		return new(next), nil
	}
}

// next asks the merge for the next step, and notes what moves or holds the clock.
func (l *loop) next(wall int64, due watermark.Due) watermark.Step {
	head := l.term.inputs.earliest()
	if head != nil && l.host.waits.Load() > 0 {
		l.merge.Hurry()
	}
	before := l.term.clock.Now
	step := l.merge.Next(wall, due)
	if l.term.clock.Now != before {
		noteMover(&l.term.clock.Clock, head)
	}
	if step.Action == watermark.Wait || step.Action == watermark.Fire {
		l.showAwaited(step.Awaited)
	}
	return step
}

func (l *loop) showAwaited(indexes []int) {
	if slices.Equal(indexes, l.awaited) {
		return
	}
	l.awaited = indexes
	var tps []stream.TopicPartition
	for _, index := range indexes {
		tps = append(tps, l.term.inputs.partitions[index].tp)
	}
	l.host.Monitor.SetAwaited(tps)
}

// findDue returns the first due key, and what the merge needs to know of it.
func (l *loop) findDue() (tables.DueKey, watermark.Due, error) {
	call, first, err := l.term.nextDue(!l.merge.WallStandsIn())
	due := watermark.Due{First: first.At, Blocking: call.At, HasBegun: first.IsWith(l.lastFired)}
	due.LacksHandler = l.merge.IsDraining() && l.term.state.MayHaveUnhandled()
	due.Closing = l.term.state.NextClosing(l.term.clock.Closed)
	// With feedback the clock could be held for a whole backlog, so expiries wait for only one batch.
	if l.feedback != nil && l.feedback != l.term.open {
		due.Blocking = first.At
	}
	return first, due, err
}

func (l *loop) handleEarliest(ctx context.Context, now, wall int64) error {
	t := l.term
	r := t.inputs.earliest()
	if r.flaw != nil && l.mayPass(r, wall) {
		l.wall = l.host.Wall()
		return nil
	}
	dead := t.open.dead
	isDone, err := l.attempt(ctx, r, now, t.clock.Closed)
	if !isDone {
		return err
	}
	isDeadLetter := t.open.dead > dead
	if !isDeadLetter {
		t.notePlaced(r)
	}
	t.inputs.take(l.wall, isDeadLetter)
	return nil
}

// fire acts on a due key whose time has come.
func (l *loop) fire(ctx context.Context, dueKey tables.DueKey, now int64) error {
	t := l.term
	entry, err := t.state.Take(dueKey)
	if err != nil {
		return err
	}
	if entry == nil {
		l.wall = l.host.Wall()
		t.open.calls++
		t.noteWork()
		return nil
	}

	// A lower Grace can make windows overdue. The handler of each then still finds the windows open that close after its own. A
	// Grace that the program has not set does not count against a result that the handler passes on, as to a join.
	closed := t.clock.Closed
	if entry.Handled.Kind == form.KindWindow {
		closed = min(closed, dueKey.At-1-entry.Handled.UnsetGrace().Milliseconds())
	}
	handler := t.program.due[dueName{entry.Handled.Kind, entry.Handled.Name}]
	goal := t.clock.Unheld(l.wall)
	if head := t.inputs.earliest(); head != nil {
		goal = head.merged.At
	}
	_, err = l.attempt(ctx, &dueEntry{entry, handler, dueKey.At, goal}, now, closed)
	return err
}

// planWake reports the names that are due without a handler, and makes the loop wake when the next such name is due.
func (l *loop) planWake(need *watermark.Step) error {
	t := l.term
	now := t.clock.Now
	switch {
	case l.merge.IsDraining():
		now = form.Never - 1
	case t.inputs.earliest() == nil:
		now = t.clock.Unheld(l.host.Wall())
	}
	names, next, err := t.state.FindUnhandled(now, func(name string) {
		if t.clock.Role != watermark.Passive { // a script that followed this advice would move the clock
			l.host.Logger.Warn("windows or timers are due, but have no handler and are kept; call Handle for them before Run", "due", name)
		}
	})
	if !slices.Equal(names, l.unhandled) {
		l.unhandled = names
		l.host.Monitor.SetUnhandled(names)
	}
	if need != nil && t.inputs.earliest() == nil { // the clock does not advance by itself while a record waits
		need.WakeAt = min(need.WakeAt, t.clock.WallWhen(next))
		t.wake.onClock = min(t.wake.onClock, next)
	}
	t.state.ForgetAdded()
	return err
}
