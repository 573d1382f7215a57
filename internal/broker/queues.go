package broker

import (
	"context"
	"fmt"

	"github.com/runnelmq/runnel/group"
	"github.com/runnelmq/runnel/internal/batch"
	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/meta"
	"github.com/runnelmq/runnel/internal/queue"
)

// Calls of a queue do not hold Broker.lifecycle: they open logs, which takes it. Close stops the queues first instead.

// openQueues creates the coordinator of the queues that meta keeps. It starts no goroutine.
func (b *Broker) openQueues() (err error) {
	b.queues, err = queue.New(queue.Options{
		Store: b.meta, Host: queueHost{b}, Wheel: b.wheel, Logger: b.o.Logger, Now: b.clock.millis,
		ReadOnly: b.o.ReadOnly, Removed: b.o.Events.QueueRecordsRemoved,
	})
	return err
}

// dropStrayQueueState removes the state of queues in deleted topics, once the topics are loaded.
func (b *Broker) dropStrayQueueState() {
	if err := b.meta.DropStrayQueueState(func(id meta.TopicID) bool { return b.topicByID(id) != nil }); err != nil {
		b.o.Logger.Warn("cannot remove the queue state of deleted topics", "error", err)
	}
}

// Queues returns the coordinator of the queues.
func (b *Broker) Queues() *queue.Coordinator { return b.queues }

// Queue returns a queue. Errors: kafka.ErrUnknownGroup, ErrInconsistentProtocol, ErrLocked, ErrCorrupt, ErrClosed.
func (b *Broker) Queue(name string) (*queue.Queue, error) {
	if q := b.queues.Queue(name); q != nil {
		return q, nil
	}
	_, err := b.DescribeGroup(name)
	if err == nil {
		return nil, NotAQueue(name)
	}
	if lost := b.meta.CheckQueue(name); lost != nil {
		return nil, lost
	}
	return nil, err
}

// NotAQueue is the error for a consumer group's name that is used as a queue's.
func NotAQueue(name string) error {
	return fmt.Errorf("%w: %q is a consumer group, not a queue", kafka.ErrInconsistentProtocol, name)
}

// CheckNotQueue returns kafka.ErrInconsistentProtocol if the name is a queue's. It may be called under any lock.
func (b *Broker) CheckNotQueue(name string) error {
	if b.queues.Has(name) {
		return fmt.Errorf("%w: %q is a queue, not a consumer group", kafka.ErrInconsistentProtocol, name)
	}
	return nil
}

// clampQueues is clampOffsets for queues.
func (p *Partition) clampQueues(end int64) error {
	reached, err := p.b.meta.ClampQueues(p.id, end)
	for name, offset := range reached {
		p.b.Clamped(name, p.tp, offset, end)
	}
	return asDefiniteFailure(err)
}

// queueHost implements queue.Host.
type queueHost struct{ b *Broker }

func (h queueHost) Topic(name string) (meta.TopicID, int) {
	t, err := h.b.Topic(name)
	if err != nil {
		return meta.TopicID{}, 0
	}
	return t.ID(), len(t.Partitions())
}

func (h queueHost) Log(id meta.PartitionID, wake func()) queue.Log {
	p := h.b.partition(id)
	if p == nil {
		return nil
	}
	return &queueLog{p: p, waiter: Waiter{notify: wake}}
}

func (h queueHost) Claim(name string, register func()) error {
	b := h.b
	if err := b.beginWriteCall(); err != nil {
		return err
	}
	defer b.endCall()
	return b.groups.Hold(name, func(d group.Description) (removed bool, err error) {
		_, used, err := b.meta.Group(name)
		if err != nil {
			return false, err
		}
		for _, t := range b.sortedTopics() { // before the offsets, which these turn into
			for _, p := range t.Partitions() {
				used = used || b.PendingOffsetTxn(name, p) != ""
			}
		}
		if err := b.meta.Offsets(func(id meta.PartitionID, g string, _ meta.Offset) error {
			used = used || g == name && b.partition(id) != nil
			return nil
		}); err != nil {
			return false, err
		}
		if used || len(d.Members) > 0 {
			return false, NotAQueue(name)
		}
		register()
		return false, nil
	})
}

func (h queueHost) Copy(topic string, cs []queue.Copy) []error {
	t, err := h.b.Topic(topic)
	errs, logs := make([]error, len(cs)), make([]*LogHandle, len(cs))
	ends := map[*LogHandle]int64{}
	for i, c := range cs {
		if errs[i] = err; err == nil {
			if logs[i], errs[i] = h.appendCopy(t, c); errs[i] == nil {
				ends[logs[i]] = logs[i].EndOffset()
			}
		}
	}
	for i, f := range logs {
		if errs[i] == nil {
			errs[i] = f.WaitDurable(context.Background(), ends[f])
		}
	}
	return errs
}

// appendCopy appends c to the partition with the original's number, modulo the number of partitions.
func (h queueHost) appendCopy(t *Topic, c queue.Copy) (*LogHandle, error) {
	var b batch.Builder
	b.Reset(nil)
	now := max(h.b.clock.millis(), 0)
	// The added headers do not count. So every record fits into a topic with the same limit as its own.
	if n, limit := b.Len()+b.SizeOf(now, c.Key, c.Value, c.Headers), t.MaxMessageBytes(); n > limit {
		return nil, fmt.Errorf("%w: %d bytes, max.message.bytes is %d", kafka.ErrRecordTooLarge, n, limit)
	}
	if c.Key == nil && t.Compacted() {
		return nil, fmt.Errorf("%w: the topic is compacted, and the record has no key", kafka.ErrInvalidRecord)
	}
	ps := t.Partitions()
	f, err := ps[int(c.Partition)%len(ps)].Log()
	if err != nil {
		return nil, err
	}
	b.Append(now, c.Key, c.Value, append(c.Headers, c.Errors...))
	_, err = f.Append(b.Seal(batch.NoProducer()))
	return f, err
}
