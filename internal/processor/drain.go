package processor

import (
	"context"

	"github.com/runnelmq/runnel/internal/processor/fault"
	"github.com/runnelmq/runnel/internal/processor/form"
	"github.com/runnelmq/runnel/internal/processor/owner"
	"github.com/runnelmq/runnel/internal/processor/status"
	"github.com/runnelmq/runnel/internal/processor/watermark"
)

// Drain is state.Processor.Drain.
func (p *Processor) Drain(ctx context.Context) error {
	if err := p.host.checkWriter(ctx, "Drain"); err != nil {
		return err
	}
	return p.withReason(ctx, p.drain(ctx))
}

// awaitHandlers returns nil if this instance is the owner, and can drain.
func (p *Processor) awaitHandlers(ctx context.Context) error {
	hasHandlers, err := p.writer.AwaitTerm(ctx)
	if err == nil && !hasHandlers {
		return fault.Invalid("Drain needs the instance that has the handlers")
	}
	return err
}

func (p *Processor) drain(ctx context.Context) error {
	if err := p.awaitHandlers(ctx); err != nil {
		return err
	}
	// Catching up first also covers partitions that the owner has not noticed yet.
	defer p.writer.RequestDrain(watermark.Complete)()
	if err := p.host.catchUp(ctx, true); err != nil { // another owner would wait for MaxDelay
		return err
	}
	defer p.writer.RequestDrain(watermark.CaughtUp)()

	var last status.Status
	err := p.host.Monitor.Await(ctx, func(s *status.Status) bool {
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
		return p.host.NotOwner()
	case last.Checkpoint.Clock.Drain == form.DrainEndless:
		return owner.ErrEndlessDrain
	}
	return nil
}
