package poll

import (
	"context"
	"sync"

	"github.com/runnelmq/runnel/internal/processor/fault"
)

// Interrupter lets other goroutines end the wait of one goroutine. An interrupt between two waits ends the second. The zero value
// is ready.
type Interrupter struct {
	mu        sync.Mutex
	isPending bool
	cancel    context.CancelFunc // of the running wait
}

// Interrupt ends the running wait, or else the next.
func (i *Interrupter) Interrupt() {
	i.mu.Lock()
	defer i.mu.Unlock()
	i.isPending = true
	if i.cancel != nil {
		i.cancel()
	}
}

// During calls wait with a context that Interrupt ends. An interrupted wait returns nil.
func (i *Interrupter) During(ctx context.Context, wait func(context.Context) error) error {
	inner, cancel := context.WithCancel(ctx)
	defer cancel()
	i.mu.Lock()
	i.cancel = cancel
	if i.isPending {
		cancel()
	}
	i.mu.Unlock()

	err := wait(inner)

	i.mu.Lock()
	defer i.mu.Unlock()
	i.cancel = nil
	i.isPending = false
	if ctx.Err() == nil && fault.IsAny(err, context.Canceled, context.DeadlineExceeded) { // the wait's own deadline may have come first
		return nil
	}
	return err
}

// EndingWith returns a child of ctx that also ends when other does, with the same cause.
func EndingWith(ctx, other context.Context) (context.Context, func()) {
	child, cancel := context.WithCancelCause(ctx)
	stop := context.AfterFunc(other, func() { cancel(context.Cause(other)) })
	return child, func() {
		stop()
		cancel(nil)
	}
}
