package river

import (
	"context"

	"github.com/jackc/pgx/v5"
	"github.com/riverqueue/river"

	"github.com/runnelmq/runnel/bench/store"
)

// batching gives River what Runnel's producer does by itself: callers that wait at the same time share a request.
type batching struct {
	store.Queue
	waiting chan insertion
}

type insertion struct {
	job  []byte
	done chan error
}

// newBatching returns q with an Enqueue that goes through the InsertMany of inserter. options may be nil.
func newBatching(ctx context.Context, q store.Queue, inserter *river.Client[pgx.Tx], options *river.InsertOpts, callers int) batching {
	b := batching{q, make(chan insertion, callers)}
	go b.insertBatches(ctx, inserter, options)
	return b
}

func (b batching) Enqueue(job []byte) error {
	done := make(chan error, 1)
	b.waiting <- insertion{job, done}
	return <-done
}

func (b batching) insertBatches(ctx context.Context, inserter *river.Client[pgx.Tx], options *river.InsertOpts) {
	for first := range b.waiting {
		batch := []insertion{first}
		for range len(b.waiting) {
			batch = append(batch, <-b.waiting)
		}
		params := make([]river.InsertManyParams, len(batch))
		for i, in := range batch {
			params[i] = river.InsertManyParams{Args: jobArgs{in.job}, InsertOpts: options}
		}
		results, err := inserter.InsertMany(ctx, params)
		for i, in := range batch {
			if err == nil && results[i].UniqueSkippedAsDuplicate {
				in.done <- store.ErrDuplicate
			} else {
				in.done <- err
			}
		}
	}
}

func (b batching) Close() error {
	close(b.waiting)
	return b.Queue.Close()
}
