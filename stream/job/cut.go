package job

import (
	"context"
	"errors"
	"maps"
	"time"

	"github.com/runnelmq/runnel/internal/base/chans"
	"github.com/runnelmq/runnel/internal/base/usercode"
	"github.com/runnelmq/runnel/internal/client"
	"github.com/runnelmq/runnel/stream"
)

// Cancelling a step's context does not take back a request that the step has sent. If the job's undos then run, they may find nothing to
// undo, and the request takes effect after them. So the step that follows an Undo is shielded from a cancel for DrainTimeout, and one with
// Retry.RunToEnd for as long as it runs. This file has the shield, and the warning for a step that is cut short all the same.
//
// The queue needs to know nothing of such a step. Undos begin only when the lease of their job has ended, and a cancelled job keeps its
// lease until the handler returns.

// undoMarks says which steps follow a call of Undo.
type undoMarks struct {
	hasAny bool // the handler has called Undo
	// isFresh says that no step has come on the handler's own goroutine since the last Undo.
	isFresh bool
	// isInBranch says that another goroutine has called Undo. Calls have no order there, so any step outside the handler's own goroutine
	// may be the one that follows.
	isInBranch bool
	// lastOn has the goroutines whose last call was an Undo. The handler's own is handlerGoroutine.
	lastOn map[int64]bool
	// isTakenByBranch says that the next call after the handler's last Undo was on another goroutine.
	isTakenByBranch bool
}

const handlerGoroutine = 0

func (c *call) goroutine() int64 {
	if c.isInOrder() {
		return handlerGoroutine
	}
	return usercode.GoroutineID()
}

// noteUndo records a call of Undo, also in a replay.
func (c *call) noteUndo() {
	goroutine := c.goroutine()
	c.mu.Lock()
	defer c.mu.Unlock()
	marks := &c.mu.undos
	marks.hasAny = true
	marks.isFresh = true
	marks.isInBranch = marks.isInBranch || goroutine != handlerGoroutine
	if marks.lastOn == nil {
		marks.lastOn = map[int64]bool{}
	}
	marks.lastOn[goroutine] = true
	marks.isTakenByBranch = marks.isTakenByBranch && goroutine != handlerGoroutine
}

// takeUndoMark reports whether the call is the next one after an Undo: on its own goroutine, or on the handler's, which has then started
// this one. Call it once for each call, also in a replay.
func (c *call) takeUndoMark() bool {
	c.mu.Lock()
	hasAny := len(c.mu.undos.lastOn) > 0
	c.mu.Unlock()
	if !hasAny || c.isInStep {
		return false
	}
	goroutine := c.goroutine()
	c.mu.Lock()
	defer c.mu.Unlock()
	marks := &c.mu.undos
	defer delete(marks.lastOn, goroutine)
	if goroutine == handlerGoroutine {
		return marks.lastOn[goroutine] && !marks.isTakenByBranch
	}
	if !marks.lastOn[goroutine] && marks.lastOn[handlerGoroutine] {
		marks.isTakenByBranch = true
		return true
	}
	return marks.lastOn[goroutine]
}

// followsUndo reports whether an Undo may be meant for this step. Call it once for each step, also in a replay.
func (c *call) followsUndo() bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	marks := c.mu.undos
	if c.isInStep || (!marks.isFresh && !marks.isInBranch) {
		return false
	}
	if !c.isInOrder() {
		return true
	}
	c.mu.undos.isFresh = false
	return marks.isFresh
}

// shield returns the context of a step that a cancel of ctx does not end at once. The caller must call end when the step has returned.
func (t *try) shield(ctx context.Context) (_ context.Context, end func()) {
	scope, release := client.WhileLeased(ctx)
	scope, stopTimer := t.withTimeouts(scope)
	if !t.retry.RunToEnd {
		var cut context.CancelCauseFunc
		scope, cut = context.WithCancelCause(scope)
		go cutAfterGrace(ctx, scope, t.queue.config.DrainTimeout, cut)
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.mu.shielded == nil {
		t.mu.shielded = map[*try]<-chan struct{}{}
	}
	t.mu.shielded[t] = scope.Done()
	return context.WithValue(scope, shieldKey{}, scope), func() {
		stopTimer()
		release()
		t.mu.Lock()
		defer t.mu.Unlock()
		delete(t.mu.shielded, t)
	}
}

// cutAfterGrace passes the end of ctx on to the context of a step, after a delay. It returns when the step's context has ended.
func cutAfterGrace(ctx, step context.Context, grace time.Duration, cut context.CancelCauseFunc) {
	select {
	case <-step.Done():
	case <-ctx.Done():
		if chans.Sleep(step, grace) {
			cut(context.Cause(ctx))
		}
	}
}

// shieldKey marks the context of a shielded step. Its value is that context.
type shieldKey struct{}

// isShielded reports whether ctx belongs to a shielded step whose own context has not ended.
func isShielded(ctx context.Context) bool {
	step, ok := ctx.Value(shieldKey{}).(context.Context)
	return ok && step.Err() == nil
}

// ignoresLostLease reports whether a call inside a shielded step must ignore err, and continue without its note. The queue refuses all
// notes of a job that is cancelled or replaced, and that error would end the step.
func ignoresLostLease(ctx context.Context, err error) bool {
	return errors.Is(err, stream.ErrLeaseLost) && isShielded(ctx)
}

// awaitShieldedSteps waits for the shielded steps that are running. That keeps the job's lease if the handler has returned or panicked
// without waiting for its goroutines. Nothing may ever cancel such a step, so only one with Retry.RunToEnd gets more than DrainTimeout.
func (a *attempt) awaitShieldedSteps() {
	a.mu.Lock()
	running := maps.Clone(a.mu.shielded)
	a.mu.Unlock()
	if len(running) == 0 {
		return
	}
	grace, cancel := context.WithTimeout(context.Background(), a.queue.config.DrainTimeout)
	defer cancel()
	for step, done := range running {
		if step.retry.RunToEnd {
			<-done
		} else {
			_ = chans.Await(grace, done) // after that, it is left behind like any other step
		}
	}
}

// warnIfUndosFollow logs a step that has been cut short, if its job has undos and has been cancelled or replaced. why is the error with
// which the queue has refused the step's note, or the cause of the end of its context.
func (c *call) warnIfUndosFollow(why error) {
	c.mu.Lock()
	hasUndos := c.mu.undos.hasAny
	c.mu.Unlock()
	// The queue refuses the notes of a replaced job like those of a lost lease, but only the latter cancels the handler's context.
	isReplaced := errors.Is(why, stream.ErrLeaseLost) && !client.IsInterrupted(c.ctx)
	if hasUndos && (isReplaced || errors.Is(why, stream.ErrJobCancelled)) {
		c.queue.logger.Warn(client.WarnUndoAfterCut, c.logAttrs("step", c.name, "cause", why)...)
	}
}
