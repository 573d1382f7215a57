package queue

import (
	"context"
	"slices"

	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/queue/history"
)

// The engine tells its queues what has happened to topics, logs, the fence and the disk.

// TopicChanged tells its queues that a topic was created, has grown or was deleted. It may be called under any lock.
func (c *Coordinator) TopicChanged(topic string) {
	for _, q := range c.QueuesOf(topic) {
		q.post(func(in *inbox) bool {
			in.topicsChanged = true
			return in.running || in.isWatching // any other queue applies its inbox at the next call
		})
	}
}

// LogChanged tells the queues that records have left a log: at its start, or below compacted if that is not 0. It may
// be called under any lock.
func (c *Coordinator) LogChanged(tp kafka.TopicPartition, compacted int64) {
	for _, q := range c.QueuesOf(tp.Topic) {
		q.post(func(in *inbox) bool {
			in.removals = append(in.removals, removal{tp, compacted})
			return true
		})
	}
}

// DropBatches drops the cached batches of a partition, so that the queues read its records from the log again.
func (c *Coordinator) DropBatches(tp kafka.TopicPartition) {
	for _, q := range c.QueuesOf(tp.Topic) {
		q.ledger.Mu.Lock()
		if p := q.partition(tp); p != nil {
			p.Records.Drop()
		}
		q.ledger.Mu.Unlock()
	}
}

// FenceChanged says that the result of ledger.Fence.CheckAssurance has changed. It may be called under any lock.
func (c *Coordinator) FenceChanged() {
	for _, q := range c.Queues() {
		q.post(func(in *inbox) bool { return in.running })
	}
}

// Throttle blocks a producer while an open queue of the topic is too far behind, or until ctx ends. Call it for records with an id or a
// due time that are produced to the topic, or that a transaction has just committed there.
func (c *Coordinator) Throttle(ctx context.Context, topic string, records int64) {
	for _, q := range c.QueuesOf(topic) {
		q.throttle.Take(ctx, records)
	}
}

// History returns the histories that can be read now, also those of queues that are not open.
func (c *Coordinator) History() *history.All {
	var histories []*history.History
	for _, q := range c.Queues() {
		histories = append(histories, q.history)
	}
	return history.Survey(c.options.Store, histories)
}

// AwaitingRoom returns the queues that wait for GrantRoom.
func (c *Coordinator) AwaitingRoom() []*Queue {
	return slices.DeleteFunc(c.Queues(), func(q *Queue) bool {
		q.ledger.Mu.Lock()
		defer q.ledger.Mu.Unlock()
		return !q.history.NeedsGrant()
	})
}

// GrantRoom lets a queue start jobs again, after the host has freed what disk space it could; see history.History.GrantRoom.
func (q *Queue) GrantRoom() {
	if q.ledger.Lock() != nil {
		return
	}
	defer q.ledger.UnlockAndSave()
	q.history.GrantRoom()
	for _, p := range q.partitions() {
		p.activate()
	}
	q.wake()
}
