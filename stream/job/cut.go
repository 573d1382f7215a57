package job

import (
	"context"
	"errors"
	"maps"
	"slices"

	"github.com/runnelmq/runnel/internal/client"
	"github.com/runnelmq/runnel/stream"
)

// Cancelling a step's context does not take back a request that the step has sent. If the job's undos then run, they may find nothing to
// undo, and the request takes effect after them. This file implements Retry.RunToEnd, which prevents that, and the warning for the cases
// in which it is not prevented.
//
// The queue needs to know nothing of such a step. Undos begin only when the lease of their job has ended, and a cancelled job keeps its
// lease until the handler returns.

// withoutCancel returns the context of a step that runs to its end. The caller must call end when the step has returned.
func (c *call) withoutCancel(ctx context.Context) (_ context.Context, end func()) {
	ctx, cancel := client.WhileLeased(ctx)
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.mu.runningToEnd == nil {
		c.mu.runningToEnd = map[*call]<-chan struct{}{}
	}
	c.mu.runningToEnd[c] = ctx.Done()
	return context.WithValue(ctx, toEndKey{}, ctx), func() {
		cancel()
		c.mu.Lock()
		defer c.mu.Unlock()
		delete(c.mu.runningToEnd, c)
	}
}

// toEndKey marks the context of a step that runs to its end. Its value is that context.
type toEndKey struct{}

// isRunningToEnd reports whether ctx belongs to a step with Retry.RunToEnd whose own context has not ended.
func isRunningToEnd(ctx context.Context) bool {
	step, ok := ctx.Value(toEndKey{}).(context.Context)
	return ok && step.Err() == nil
}

// ignoresLostLease reports whether a call inside a step with Retry.RunToEnd must ignore err, and continue without its note. The queue
// refuses all notes of a job that is cancelled or replaced, and that error would end the step.
func ignoresLostLease(ctx context.Context, err error) bool {
	return errors.Is(err, stream.ErrLeaseLost) && isRunningToEnd(ctx)
}

// awaitStepsThatRunToEnd waits for the running steps with Retry.RunToEnd. That keeps the job's lease if the handler has returned or
// panicked without waiting for its goroutines.
func (a *attempt) awaitStepsThatRunToEnd() {
	a.mu.Lock()
	var running []<-chan struct{}
	if len(a.mu.runningToEnd) > 0 {
		running = slices.Collect(maps.Values(a.mu.runningToEnd))
	}
	a.mu.Unlock()
	for _, done := range running {
		<-done
	}
}

// warnIfUndosFollow logs a step that has been cut short, if its job has undos and has been cancelled or replaced. why is the error with
// which the queue has refused the step's note, or the cause of the end of its context.
func (c *call) warnIfUndosFollow(why error) {
	c.mu.Lock()
	hasUndos := c.mu.hasUndos
	c.mu.Unlock()
	// The queue refuses the notes of a replaced job like those of a lost lease, but only the latter cancels the handler's context.
	isReplaced := errors.Is(why, stream.ErrLeaseLost) && c.ctx.Err() != context.Canceled
	if hasUndos && (isReplaced || errors.Is(why, stream.ErrJobCancelled)) {
		c.queue.logger.Warn(client.WarnUndoAfterCut, c.logAttrs("step", c.name, "cause", why)...)
	}
}
