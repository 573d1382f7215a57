package queue

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/runnelmq/runnel/internal/base/chans"
	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/queue/unwind"
)

// The holder of a numbered lease is absent while it is no member, as after a restart of this process. Its job may be running.

var errAbsentHolder = errors.New("a worker that is not connected may still run a job of the queue")

// absencePause is the time between two looks at the leases of absent holders.
const absencePause = 250 * time.Millisecond

// changeWhenIdle is change, which it repeats while fn returns errAbsentHolder. A refusal would not do: each new process
// restarts the leases of a dead worker, so a command that opens the queue for one call would never succeed.
func (c *Coordinator) changeWhenIdle(ctx context.Context, name string, fn func() error) error {
	err := c.change(ctx, fn)
	if err == errAbsentHolder {
		c.options.Logger.Warn("waiting for the leases of workers that are not connected", "queue", name)
	}
	for err == errAbsentHolder {
		if !chans.Sleep(ctx, absencePause) {
			return fmt.Errorf("%w: %w", kafka.ContextError(ctx), err)
		}
		err = c.change(ctx, fn)
	}
	return err
}

// AwaitAbsent does the waiting of SetOffsets and RemoveTopics, for a caller that keeps holders from joining during those.
func (q *Queue) AwaitAbsent(ctx context.Context, topics []string) error {
	return q.coordinator.changeWhenIdle(ctx, q.ledger.Name, func() error {
		if err := q.ledger.Lock(); err != nil {
			return err
		}
		defer q.ledger.UnlockAndSave()
		if q.members.CheckNotOpenOn(topics) != nil {
			return nil // the change itself says so
		}
		return q.checkNoHolder(topics)
	})
}

// checkDeletable takes the lock.
func (q *Queue) checkDeletable() error {
	if err := q.ledger.Lock(); err != nil {
		return err
	}
	defer q.ledger.UnlockAndSave()
	return q.checkIdle()
}

// warnOfForgottenUndos logs the undos that go with a queue which is about to be deleted. It takes the lock.
func (q *Queue) warnOfForgottenUndos() {
	if q.ledger.Lock() != nil {
		return
	}
	defer q.ledger.Unlock()
	q.loadAllTables()
	for _, p := range q.ledger.Partitions() {
		unwind.WarnOfForgottenUndos(p)
	}
}

// checkIdle returns an error while the queue is open, or an absent holder has a lease.
func (q *Queue) checkIdle() error {
	if q.members.Count() > 0 {
		return kafka.QueueIsOpen(q.ledger.Name)
	}
	return q.checkNoHolder(q.ledger.Settings.Topics)
}

// checkNoHolder returns errAbsentHolder if a numbered lease holds in one of the topics, on which no member works.
func (q *Queue) checkNoHolder(topics []string) error {
	if q.leases.HasNumberedIn(topics) {
		return errAbsentHolder
	}
	return nil
}
