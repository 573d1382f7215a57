package broker

import (
	"context"
	"fmt"
	"slices"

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
	if err := b.meta.DropStrayQueueState(func(id meta.TopicID) bool { return b.TopicByID(id) != nil }); err != nil {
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
		p.b.ReportClamped(name, p.tp, offset, end)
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
	return t.ID(), t.PartitionCount()
}

func (h queueHost) Log(id meta.PartitionID, wake func()) queue.Log {
	p := h.b.partition(id)
	if p == nil {
		return nil
	}
	return &queueLog{partition: p, waiter: Waiter{notify: wake}}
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
		used = used || b.txns.HasPending(name) // before the offsets, which these turn into
		offsets, err := b.offsetsOf(name)
		if err != nil {
			return false, err
		}
		if used || len(offsets) > 0 || len(d.Members) > 0 {
			return false, NotAQueue(name)
		}
		register()
		return false, nil
	})
}

func (h queueHost) Copy(topic string, cs []queue.Copy) []error {
	t, err := h.b.Topic(topic)
	if err != nil {
		return slices.Repeat([]error{err}, len(cs))
	}

	// All are appended before the first wait, so that those of one partition share a sync.
	errs := make([]error, len(cs))
	logs := make([]*LogHandle, len(cs))
	ends := map[*LogHandle]int64{}
	for i, c := range cs {
		logs[i], errs[i] = h.appendCopy(t, c)
		if errs[i] == nil {
			ends[logs[i]] = logs[i].EndOffset()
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
	f, err := t.Partition(c.Partition % int32(t.PartitionCount())).Log()
	if err != nil {
		return nil, err
	}
	b.Append(now, c.Key, c.Value, append(c.Headers, c.Errors...))
	_, err = f.Append(b.Seal(batch.NoProducer()))
	return f, err
}
