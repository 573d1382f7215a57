package queue

import (
	"context"

	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/queue/query"
	"github.com/runnelmq/runnel/internal/storage/meta"
)

// A queue that is not open can be carried over to copies of its topics. Only this engine knows when the records arrived, so the queue
// first reads them all here. The effect on the queue is the same as if a lookup had made it read them.

// Settle has the queue read all records, do the work that is due, try the dead letters that it owes, and store the result.
func (q *Queue) Settle(ctx context.Context) error {
	partitions, err := q.Reader.PartitionsOf(ctx, &query.Filter{})
	if err != nil {
		return err
	}
	for _, p := range partitions {
		if err := q.Reader.BeginCatchUp(ctx, p, query.AllTasks).Finish(ctx); err != nil {
			return p.WrapError(err)
		}
	}
	for q.copier.HasUntriedCopies() {
		if err := kafka.ContextError(ctx); err != nil {
			return err
		}
		q.copier.CatchUp(ctx)
	}
	return kafka.Certain(q.Drain(ctx))
}

// Translate settles the queue, and writes it to another store; see meta.Store.TranslateQueue.
func (q *Queue) Translate(ctx context.Context, dst *meta.Store, copies map[meta.TopicID]meta.TopicCopy) error {
	if err := q.Settle(ctx); err != nil {
		return err
	}
	return q.ledger.Store.TranslateQueue(ctx, dst, q.ledger.Name, copies)
}

// Edits returns a counter that grows when a worker or another caller changes a job. It does not count changes that a translated queue
// would also make by itself, such as making a job ready when it is due.
func (q *Queue) Edits() int64 {
	q.ledger.Mu.Lock()
	defer q.ledger.Mu.Unlock()
	return q.ledger.Edits
}
