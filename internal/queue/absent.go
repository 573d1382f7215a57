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

// absencePause is how long changeWhenIdle sleeps before it checks the leases of absent holders again.
const absencePause = 250 * time.Millisecond

// changeWhenIdle calls change, and retries for as long as fn returns errAbsentHolder. It waits instead of failing because each new
// process restarts the leases of a dead worker, so a command that opens the queue for one call would never succeed.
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

// AwaitAbsent waits until no absent holder has a lease in the topics. SetOffsets and RemoveTopics wait for the same thing, but a caller
// that keeps holders from joining during those calls has to wait beforehand.
func (q *Queue) AwaitAbsent(ctx context.Context, topics []string) error {
	return q.coordinator.changeWhenIdle(ctx, q.ledger.Name, func() error {
		if err := q.ledger.Lock(); err != nil {
			return err
		}
		defer q.ledger.UnlockAndSave()
		if q.members.CheckNotOpenOn(topics) != nil {
			return nil // SetOffsets or RemoveTopics will return this error
		}
		return q.checkNoHolder(topics)
	})
}

// checkDeletable returns an error if the queue has stopped, is open, or has a lease of an absent holder. It takes the lock.
func (q *Queue) checkDeletable() error {
	if err := q.ledger.Lock(); err != nil {
		return err
	}
	defer q.ledger.UnlockAndSave()
	return q.checkIdle()
}

// warnOfForgottenUndos warns that the undos of a queue will not run, because the queue is about to be deleted. It takes the lock.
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

// checkNoHolder returns errAbsentHolder if a numbered lease is still valid in one of the topics. The caller has checked that no member
// works on them.
func (q *Queue) checkNoHolder(topics []string) error {
	if q.leases.HasNumberedIn(topics) {
		return errAbsentHolder
	}
	return nil
}
