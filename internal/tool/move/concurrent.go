package move

import (
	"cmp"
	"context"
	"fmt"
	"runtime/debug"
	"sync"
	"sync/atomic"
)

// workers is how many partitions are copied at once. Each takes one of the inspect socket's connections.
const workers = 4

// future is a call on another goroutine.
type future[T any] struct {
	done   chan struct{}
	result T
	err    error
}

// start calls fn on a new goroutine. The caller must wait for it.
func start[T any](ctx context.Context, fn func(context.Context) (T, error)) *future[T] {
	f := &future[T]{done: make(chan struct{})}
	go func() {
		defer close(f.done)
		f.err = recovering(func() (err error) {
			f.result, err = fn(ctx)
			return err
		})
	}()
	return f
}

// wait waits for the call and returns its result. A nil future returns the zero value.
func (f *future[T]) wait() (zero T, _ error) {
	if f == nil {
		return zero, nil
	}
	<-f.done
	return f.result, f.err
}

// recovering calls fn, and turns a panic into an error. The host program could not recover a panic on one of the move's goroutines.
func recovering(fn func() error) (err error) {
	defer func() {
		if v := recover(); v != nil {
			err = fmt.Errorf("panic during a move: %v\n%s", v, debug.Stack())
		}
	}()
	return fn()
}

// forEach calls fn for 0 to n-1, concurrently. The first error or panic cancels the other calls, and is returned.
func forEach(parent context.Context, n int, fn func(ctx context.Context, i int) error) error {
	ctx, cancel := context.WithCancelCause(parent)
	defer cancel(nil)
	var next atomic.Int64
	var wg sync.WaitGroup
	for range min(n, workers) {
		wg.Go(func() {
			for ctx.Err() == nil {
				i := int(next.Add(1)) - 1
				if i >= n {
					return
				}
				if err := recovering(func() error { return fn(ctx, i) }); err != nil {
					cancel(err)
				}
			}
		})
	}
	wg.Wait()
	return cmp.Or(parent.Err(), context.Cause(ctx))
}
