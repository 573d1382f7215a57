package elected

import (
	"context"
	"time"

	"github.com/runnelmq/runnel/stream"
)

// within returns a context that also ends with another.
func within(ctx, other context.Context) (context.Context, context.CancelFunc) {
	ctx, cancel := context.WithCancel(ctx)
	detach := context.AfterFunc(other, cancel)
	return ctx, func() {
		detach()
		cancel()
	}
}

// leaveTimeout limits a request whose only purpose is to save other instances from waiting for a timeout.
const leaveTimeout = time.Second

func leaveContext() (context.Context, context.CancelFunc) {
	return context.WithTimeout(context.Background(), leaveTimeout)
}

// closeProducer closes a producer within leaveTimeout, and ignores errors. Nothing may depend on the producer's last records.
func closeProducer(p stream.Producer) {
	ctx, cancel := leaveContext()
	defer cancel()
	_ = p.Close(ctx)
}
