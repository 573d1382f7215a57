package job

import (
	"context"
	"strings"

	"github.com/runnelmq/runnel/internal/base/usercode"
	"github.com/runnelmq/runnel/internal/queue/callnote"
)

// Step is Try without a memory of failures: if fn fails, Step returns that error and saves nothing, and the name may be used again.
// fn then runs again in the next attempt, and after each wait.
//
// Deprecated: Use Try, which finds the values that Step has saved. If a handler acts on the failure of a Step, the step can succeed in a
// replay, and the job then takes both paths: it pays from the wallet, and then by card.
func Step[T any](ctx context.Context, name string, fn func(ctx context.Context) (T, error)) (value T, err error) {
	c, err := begin(ctx, callnote.Step, name)
	if err != nil {
		return value, err
	}
	defer c.end(&err)
	if c.saved != nil {
		return valueOf[T](c)
	}
	defer c.leaveStep()
	if err := c.enterStep(); err != nil {
		return value, err
	}

	var result T
	if err = ctx.Err(); err == nil {
		err = c.callStep(ctx, func(ctx context.Context) (err error) {
			result, err = fn(ctx)
			if err != nil && ctx.Err() != nil {
				c.warnIfUndosFollow(context.Cause(ctx))
			}
			if hasTimedOut(ctx, usercode.SafeError(err)) {
				return c.nameHeldBackCall(err)
			}
			return err
		})
	}
	if err != nil {
		c.noteFailedStep()
		return value, c.describe(err)
	}
	if err := c.save(ctx, &result); err != nil {
		return value, err
	}
	return valueOf[T](c)
}

func (c *call) noteFailedStep() {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.mu.notes[c.note] = false
	c.mu.failedStep = c.note
}

// warnIfStepFailed warns, once for a kind, if the handler continues after a failed Step without repeating it. next is the note of the
// handler's next call, or "" if the handler has succeeded.
func (a *attempt) warnIfStepFailed(next string) {
	a.mu.Lock()
	failed := a.mu.failedStep
	a.mu.failedStep = ""
	a.mu.Unlock()
	if failed != "" && failed != next && a.queue.isFirstWarning(a.kind, "step") {
		a.queue.logger.Warn("handler continues after a failed job.Step, which runs again in a replay and may then succeed; use job.Try",
			a.logAttrs("step", strings.TrimPrefix(failed, callnote.Name(callnote.Step, "")))...)
	}
}
