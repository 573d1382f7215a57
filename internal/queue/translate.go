package queue

import (
	"context"

	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/meta"
)

// A queue that is not open can be carried over to copies of its topics. Only this engine knows when the records have arrived,
// so the queue first reads them all here. It goes on as if a lookup had made it do so.

// Settle has the queue read all records, do the work that is due, try the dead letters that it owes, and store the result.
func (q *Queue) Settle(ctx context.Context) error {
	partitions, err := q.partitionsOf(ctx, &Filter{})
	if err != nil {
		return err
	}
	for _, p := range partitions {
		if err := p.beginCatchUp(ctx, allTasks).finish(ctx); err != nil {
			return partitionError(p, err)
		}
	}
	for q.hasUntriedCopies() {
		if err := kafka.ContextError(ctx); err != nil {
			return err
		}
		q.letCopierCatchUp(ctx)
	}
	return kafka.Certain(q.Drain(ctx))
}

// hasUntriedCopies reports whether the copier is at work, and has met no failure. It takes mu.
func (q *Queue) hasUntriedCopies() bool {
	q.mu.Lock()
	defer q.mu.Unlock()
	for _, p := range q.partitions() {
		if p.isRecovered && p.copiesOwed() > 0 && p.copyFailure.err == nil {
			return q.copyStepDone != nil
		}
	}
	return false
}

// Translate settles the queue, and writes it to another store; see meta.Store.TranslateQueue.
func (q *Queue) Translate(ctx context.Context, dst *meta.Store, copies map[meta.TopicID]meta.TopicCopy) error {
	if err := q.Settle(ctx); err != nil {
		return err
	}
	return q.store.TranslateQueue(ctx, dst, q.name, copies)
}

// Edits returns a number that grows when a worker or another caller changes a job. It leaves out what a translated queue
// does by itself too, such as making a job ready whose time has come.
func (q *Queue) Edits() int64 {
	q.mu.Lock()
	defer q.mu.Unlock()
	return q.edits
}

// isEdit reports whether the event counts for Edits. A release does not, since a lease that runs out ends with one.
func (k eventKind) isEdit() bool {
	switch k {
	case started, accepted, rejected, snoozed, suspended, rescheduled, ranNow, cancelled:
		return true
	}
	return false
}
