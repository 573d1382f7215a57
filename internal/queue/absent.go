package queue

import (
	"context"
	"errors"
	"fmt"
	"math"
	"slices"
	"time"

	"github.com/runnelmq/runnel/internal/jobtable"
	"github.com/runnelmq/runnel/internal/kafka"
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
		select {
		case <-time.After(absencePause):
		case <-ctx.Done():
			return fmt.Errorf("%w: %w", kafka.ContextError(ctx), err)
		}
		err = c.change(ctx, fn)
	}
	return err
}

// AwaitAbsent does the waiting of SetOffsets and RemoveTopics, for a caller that keeps holders from joining during those.
func (q *Queue) AwaitAbsent(ctx context.Context, topics []string) error {
	return q.coordinator.changeWhenIdle(ctx, q.name, func() error {
		if err := q.lock(); err != nil {
			return err
		}
		defer q.unlockAndSave()
		if q.checkNotOpenOn(topics) != nil {
			return nil // the change itself says so
		}
		return q.checkNoHolder(topics)
	})
}

// checkNotOpenOn returns an error if a member other than a session works on one of the topics.
func (q *Queue) checkNotOpenOn(topics []string) error {
	isNamed := func(name string) bool { return slices.Contains(topics, name) }
	for m := range q.members {
		if i := slices.IndexFunc(m.topicNames, isNamed); i >= 0 && !m.isSession() {
			return kafka.QueueIsOpenOn(q.name, m.topicNames[i])
		}
	}
	return nil
}

// checkIdle returns an error while the queue is open, or an absent holder has a lease.
func (q *Queue) checkIdle() error {
	if q.memberCount() > 0 {
		return kafka.QueueIsOpen(q.name)
	}
	return q.checkNoHolder(q.settings.Topics)
}

// checkNoHolder returns errAbsentHolder if a numbered lease holds in one of the topics, on which no member works.
func (q *Queue) checkNoHolder(topics []string) error {
	for name, t := range q.topics {
		if slices.Contains(topics, name) {
			q.resumeLeasesOf(t)
		}
	}
	for _, l := range q.leases {
		if l.number != 0 && q.now.Before(l.deadline) && !l.partition.deleted && slices.Contains(topics, l.Topic) {
			return errAbsentHolder
		}
	}
	return nil
}

// resumeLeasesOf recovers the partitions that have numbered leases of the last process. It passes over those that cannot be
// read, since a new start is the way out of such damage.
func (q *Queue) resumeLeasesOf(t *topic) {
	for _, p := range q.usedPartitions(t) {
		if p.isRecovered || p.load() != nil {
			continue
		}
		inWork, _ := p.table.Scan(jobtable.InWork.Index(), jobtable.Start, math.MaxInt)
		if slices.ContainsFunc(inWork, func(job jobtable.Job) bool { return job.Is(jobtable.Numbered) }) {
			p.isUsable()
		}
	}
}
