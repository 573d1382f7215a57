package diskwatch

import (
	"context"
	"sync"
	"time"

	"github.com/runnelmq/runnel/internal/base/chans"
	"github.com/runnelmq/runnel/internal/kafka"
)

// A system call cannot be interrupted, and neither can the wait for a mutex that is held across one. So a caller that must be able to
// return leaves the work to another goroutine, which ends when the disk answers.

// Detach returns the result of change, or kafka.ErrOutcomeUnknown once ctx has ended and the disk is silent. On a working disk it waits,
// since the outcome is about to be known. Otherwise change continues in the background, so it must not use memory that the caller owns.
func (w *Watch) Detach(ctx context.Context, change func() error) error {
	_, err := Result(ctx, w, func() (struct{}, error) { return struct{}{}, change() }, nil)
	return err
}

// Result is like Watch.Detach, for a change that returns a value. If it succeeds after the caller has left, discard gets the value, unless
// discard is nil.
func Result[T any](ctx context.Context, w *Watch, change func() (T, error), discard func(T)) (T, error) {
	if w == nil || ctx.Done() == nil {
		return change()
	}
	var value T
	var err error
	done := make(chan struct{})
	go func() {
		defer close(done)
		value, err = change()
	}()
	left := w.await(ctx, done)
	if left == nil {
		return value, err
	}
	if discard != nil {
		go func() {
			<-done
			if err == nil {
				discard(value)
			}
		}()
	}
	return *new(T), left
}

// await returns nil once done is closed, or kafka.ErrOutcomeUnknown once ctx has ended and the disk is silent.
func (w *Watch) await(ctx context.Context, done <-chan struct{}) error {
	if chans.Await(ctx, done) == nil || w.AwaitUnlessSilent(context.Background(), done, 0) {
		return nil
	}
	return kafka.OutcomeUnknown(kafka.ContextError(ctx))
}

// Line is for waits that end in the order in which they begin, such as those for the syncs of one file. One goroutine makes all of them,
// since one for each would cost many callers a tenth of their rate. The zero value is ready.
type Line struct {
	mu    sync.Mutex
	waits []func() // the first is running
}

// Detach is like Watch.Detach, but calls wait after the earlier waits of the line.
func (l *Line) Detach(ctx context.Context, w *Watch, wait func() error) error {
	if w == nil || ctx.Done() == nil {
		return wait()
	}
	var err error
	done := make(chan struct{})
	l.mu.Lock()
	l.waits = append(l.waits, func() {
		err = wait()
		close(done)
	})
	if len(l.waits) == 1 {
		go l.run(l.waits[0])
	}
	l.mu.Unlock()
	if left := w.await(ctx, done); left != nil {
		return left
	}
	return err
}

func (l *Line) run(wait func()) {
	for ; wait != nil; wait = l.next() {
		wait()
	}
}

// next removes the first wait, and returns the next one or nil.
func (l *Line) next() func() {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.waits[0] = nil
	l.waits = l.waits[1:]
	if len(l.waits) == 0 {
		return nil
	}
	return l.waits[0]
}

// AwaitUnlessSilent reports whether done is closed before ctx ends, and before the disk has been silent for the given time.
func (w *Watch) AwaitUnlessSilent(ctx context.Context, done <-chan struct{}, patience time.Duration) bool {
	for !chans.IsClosed(done) && w.silence() <= patience && chans.SleepUnless(ctx, checkInterval, done) {
	}
	return chans.IsClosed(done)
}

// answerPatience is the silence from which Ask gives up. It is longer than the syncs of a disk that is merely busy.
const answerPatience = time.Second

// Ask returns the result of read. If the disk is silent and read seems to wait for it, Ask returns the zero value and false. read then
// continues in the background, so it must change nothing that the caller uses.
func Ask[T any](w *Watch, read func() T) (_ T, hasAnswered bool) {
	if w == nil {
		return read(), true
	}
	var value T
	done := make(chan struct{})
	go func() {
		defer close(done)
		value = read()
	}()
	chans.SleepUnless(context.Background(), checkInterval, done) // it may need no disk
	if w.AwaitUnlessSilent(context.Background(), done, answerPatience) {
		return value, true
	}
	return *new(T), false
}
