// Package chans has the ways in which goroutines wait for each other and for time. All are made of channels, so a context can end
// them, and virtual time advances meanwhile.
package chans

import (
	"context"
	"time"

	"github.com/runnelmq/runnel/internal/kafka"
)

// Signal wakes the goroutine that reads c, which has room for one value. It never blocks.
func Signal(c chan<- struct{}) {
	select {
	case c <- struct{}{}:
	default:
	}
}

// IsClosed reports whether done, on which nothing is sent, has been closed.
func IsClosed(done <-chan struct{}) bool {
	select {
	case <-done:
		return true
	default:
		return false
	}
}

// Await waits until done is closed, or returns the error of ctx. If both have happened, done wins.
func Await(ctx context.Context, done <-chan struct{}) error {
	select {
	case <-done:
	case <-ctx.Done():
		if !IsClosed(done) {
			return kafka.ContextError(ctx)
		}
	}
	return nil
}

// Sleep waits until d has passed or ctx ends. It returns false if ctx has ended.
func Sleep(ctx context.Context, d time.Duration) bool { return SleepUnless(ctx, d, nil) }

// SleepUnless is a Sleep that also ends when wake is signalled or closed.
func SleepUnless(ctx context.Context, d time.Duration, wake <-chan struct{}) bool {
	if d > 0 { // a timer that is already due can crash the race detector; see "Timers in virtual time" in docs/dev/testing.md
		timer := time.NewTimer(d)
		defer timer.Stop()
		select {
		case <-timer.C:
		case <-wake:
		case <-ctx.Done():
		}
	}
	return ctx.Err() == nil
}

// WithGrace returns a context that ends with a cause, some time after ctx has ended. The function releases it.
func WithGrace(ctx context.Context, grace time.Duration, cause error) (context.Context, func()) {
	longer, cancel := context.WithCancelCause(context.WithoutCancel(ctx))
	stop := context.AfterFunc(ctx, func() {
		if Sleep(longer, grace) {
			cancel(cause)
		}
	})
	return longer, func() {
		stop()
		cancel(nil)
	}
}

// Mutex is a lock that may be held during a sync or a request. Make it with a capacity of 1.
type Mutex chan struct{}

// Lock waits for the lock without a limit.
func (m Mutex) Lock() { m <- struct{}{} }

// Unlock frees the lock.
func (m Mutex) Unlock() { <-m }

// TryLock takes the lock if it is free, and reports whether it was.
func (m Mutex) TryLock() bool {
	select {
	case m <- struct{}{}:
		return true
	default:
		return false
	}
}

// LockWithin waits for the lock, or returns the error of ctx. It takes a free lock even if ctx has ended, so that cleaning up
// after a cancellation works.
func (m Mutex) LockWithin(ctx context.Context) error {
	if m.TryLock() {
		return nil
	}
	select {
	case m <- struct{}{}:
		return nil
	case <-ctx.Done():
		return kafka.ContextError(ctx)
	}
}

// Change wakes all goroutines that wait for some state to change, like a sync.Cond with channels. Its methods must be called
// under the lock of that state. The zero value is ready.
type Change struct{ waiters chan struct{} }

// Next returns a channel that the next Broadcast closes. Call it before releasing the lock, or a change can be missed.
func (c *Change) Next() <-chan struct{} {
	if c.waiters == nil {
		c.waiters = make(chan struct{})
	}
	return c.waiters
}

// Broadcast says that the state has changed.
func (c *Change) Broadcast() {
	if c.waiters != nil {
		close(c.waiters)
		c.waiters = nil
	}
}
