package task

import (
	"context"

	"github.com/runnelmq/runnel/internal/processor/fault"
	"github.com/runnelmq/runnel/internal/processor/form"
	"github.com/runnelmq/runnel/internal/processor/owner"
	"github.com/runnelmq/runnel/internal/processor/status"
	"github.com/runnelmq/runnel/internal/processor/watermark"
)

// Drain handles all input, closes all windows and fires all timers, after which the state is final.
func (t *Task) Drain(ctx context.Context) error {
	if err := t.Host.CheckCaller(ctx, "Drain"); err != nil {
		return err
	}
	return t.WithReason(ctx, t.drain(ctx))
}

// AwaitHandlers returns nil if this instance is the owner, and can drain.
func (t *Task) AwaitHandlers(ctx context.Context) error {
	hasHandlers, err := t.Writer.AwaitTerm(ctx)
	if err == nil && !hasHandlers {
		return fault.Invalid("Drain needs the instance that has the handlers")
	}
	return err
}

func (t *Task) drain(ctx context.Context) error {
	if err := t.AwaitHandlers(ctx); err != nil {
		return err
	}
	// Catching up first also covers partitions that the owner has not noticed yet.
	defer t.Writer.RequestDrain(watermark.Complete)()
	if err := t.AwaitInputsAsOwner(ctx); err != nil { // another owner would wait for MaxDelay
		return err
	}
	defer t.Writer.RequestDrain(watermark.CaughtUp)()

	var last status.Status
	err := t.Host.Monitor.Await(ctx, func(s *status.Status) bool {
		last = *s
		return s.IsDrained() || len(s.Unhandled) > 0 || s.KnowsOtherOwner()
	})
	switch {
	case err != nil:
		return err
	case len(last.Unhandled) > 0:
		return fault.Invalid("Drain cannot finish the windows or timers %q, which have no handler; call Handle for them before Run, "+
			"and drain again", last.Unhandled)
	case !last.IsDrained():
		return t.Host.NotOwner()
	case last.Checkpoint.Clock.Drain == form.DrainEndless:
		return owner.ErrEndlessDrain
	}
	return nil
}
