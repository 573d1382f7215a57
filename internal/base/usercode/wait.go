package usercode

import (
	"context"
	"time"
)

// Patience is how long the library waits for a callback when the caller has no time left, or has stated no limit for
// that wait.
const Patience = time.Second

// OrBackground returns ctx, or context.Background if it is nil. Each public call starts with it, because a nil context
// would otherwise panic wherever it is first used, perhaps under a lock.
func OrBackground(ctx context.Context) context.Context {
	if ctx == nil {
		return context.Background()
	}
	return ctx
}

// Await waits until done is closed, for at most Patience after ctx has ended, and reports whether done was closed. The extra time
// lets callbacks hear of what the end of ctx has caused.
func Await(ctx context.Context, done <-chan struct{}) bool {
	select {
	case <-done:
		return true
	case <-ctx.Done():
		return AwaitFor(Patience, done)
	}
}

// AwaitFor reports whether done is closed within limit.
func AwaitFor(limit time.Duration, done <-chan struct{}) bool {
	timer := time.NewTimer(limit)
	defer timer.Stop()
	select {
	case <-done:
		return true
	case <-timer.C:
		return false
	}
}

// Go runs fn on a new goroutine. The channel is closed when fn has returned or called runtime.Goexit.
func Go(fn func()) <-chan struct{} {
	done := make(chan struct{})
	go func() {
		defer close(done)
		fn()
	}()
	return done
}
