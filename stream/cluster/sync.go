package cluster

import (
	"context"
	"time"

	"github.com/runnelmq/runnel/internal/kafka"
)

// semaphore is a lock that may be held during a request. Its capacity is 1.
type semaphore chan struct{}

func (s semaphore) tryAcquire() bool {
	select {
	case s <- struct{}{}:
		return true
	default:
		return false
	}
}

// acquire takes a free semaphore even if ctx has ended, so that cleaning up after a cancellation works.
func (s semaphore) acquire(ctx context.Context) error {
	if s.tryAcquire() {
		return nil
	}
	select {
	case s <- struct{}{}:
		return nil
	case <-ctx.Done():
		return kafka.ContextError(ctx)
	}
}

func (s semaphore) release() { <-s }

// signal wakes the goroutines that wait for a change. The lock of the state that changes guards it.
type signal struct{ waiters chan struct{} }

// next returns a channel that the next broadcast closes. Call it before releasing the lock, or a change can be missed.
func (s *signal) next() <-chan struct{} {
	if s.waiters == nil {
		s.waiters = make(chan struct{})
	}
	return s.waiters
}

func (s *signal) broadcast() {
	if s.waiters != nil {
		close(s.waiters)
		s.waiters = nil
	}
}

// await waits until done is closed or ctx ends. If both hold, done wins.
func await(ctx context.Context, done <-chan struct{}) error {
	select {
	case <-done:
	case <-ctx.Done():
	}
	select {
	case <-done:
		return nil
	default:
		return kafka.ContextError(ctx)
	}
}

// awaitFor waits until done is closed, ctx ends or d passes.
func awaitFor(ctx context.Context, done <-chan struct{}, d time.Duration) {
	if d <= 0 { // under synctest, a timer that is already due can crash the race detector
		return
	}
	select {
	case <-done:
	case <-ctx.Done():
	case <-time.After(d):
	}
}

// sleep waits until d passes or ctx ends.
func sleep(ctx context.Context, d time.Duration) { awaitFor(ctx, nil, d) }
