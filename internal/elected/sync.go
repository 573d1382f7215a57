package elected

import (
	"context"
	"time"

	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/stream"
)

// turn is a lock that may be held during a request. Its capacity is 1.
type turn chan struct{}

func (t turn) take(ctx context.Context) error {
	select {
	case t <- struct{}{}:
		return nil
	case <-ctx.Done():
		return kafka.ContextError(ctx)
	}
}

func (t turn) release() { <-t }

// signal wakes the goroutine that reads c, which has room for one value.
func signal(c chan struct{}) {
	select {
	case c <- struct{}{}:
	default:
	}
}

// pause waits until d, which is positive, has passed, or until wake is ready. It reports whether ctx goes on.
func pause(ctx context.Context, d time.Duration, wake <-chan struct{}) bool {
	select {
	case <-time.After(d):
	case <-wake:
	case <-ctx.Done():
	}
	return ctx.Err() == nil
}

func isClosed(c <-chan struct{}) bool {
	select {
	case <-c:
		return true
	default:
		return false
	}
}

// within returns a context that also ends with another.
func within(ctx, other context.Context) (context.Context, context.CancelFunc) {
	ctx, cancel := context.WithCancel(ctx)
	detach := context.AfterFunc(other, cancel)
	return ctx, func() {
		detach()
		cancel()
	}
}

// farewellTime limits a request that only saves the others from waiting for a timeout.
const farewellTime = time.Second

func farewell() (context.Context, context.CancelFunc) {
	return context.WithTimeout(context.Background(), farewellTime)
}

// closeProducer is for a producer on whose last records nothing depends.
func closeProducer(p stream.Producer) {
	ctx, cancel := farewell()
	defer cancel()
	_ = p.Close(ctx)
}
