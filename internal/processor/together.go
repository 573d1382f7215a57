package processor

import (
	"context"
	"sync"

	"github.com/runnelmq/runnel/internal/processor/task"
)

// untilFirstError is context.WithCancelCause, but only first returns the cause. A client may return the cause of its context, and a
// shard must not take the error of another for its own.
func untilFirstError(outer context.Context) (_ context.Context, stop func(error), first func() error) {
	ctx, cancel := context.WithCancel(outer)
	failed, fail := context.WithCancelCause(context.Background())
	stop = func(err error) {
		fail(err)
		cancel()
	}
	return ctx, stop, func() error { return context.Cause(failed) }
}

// together calls fn for some shards at once. The first error ends the other calls.
func together(outer context.Context, tasks []*task.Task, fn func(*task.Task, context.Context) error) error {
	ctx, stop, first := untilFirstError(outer)
	defer stop(nil)
	var calls sync.WaitGroup
	for _, t := range tasks {
		calls.Go(func() {
			if err := fn(t, ctx); err != nil {
				stop(t.Host.About(err))
			}
		})
	}
	calls.Wait()
	return first()
}
