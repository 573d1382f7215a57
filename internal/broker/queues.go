package broker

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math"
	"slices"

	"github.com/runnelmq/runnel/group"
	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/queue"
	"github.com/runnelmq/runnel/internal/queue/deadletter"
	"github.com/runnelmq/runnel/internal/queue/ledger"
	"github.com/runnelmq/runnel/internal/storage/batch"
	"github.com/runnelmq/runnel/internal/storage/meta"
	"github.com/runnelmq/runnel/log"
)

// Calls of a queue do not hold Broker.lifecycle: they open logs, which takes it. Close stops the queues first instead.

// QueueAdmin finds queues by name, and keeps their names apart from those of consumer groups.
type QueueAdmin struct{ b *Broker }

// openQueues creates the coordinator of the queues that meta keeps. It starts no goroutine.
func (qa *QueueAdmin) openQueues() error {
	dueEpoch, err := qa.b.meta.DueEpoch()
	if err != nil {
		return err
	}
	var fence ledger.Fence
	if qa.b.Remote.Syncs() {
		fence = qa.b.Remote
	}
	var host queue.Host = queueHost{qa.b}
	historyGrew := qa.b.noteHistoryGrowth
	if hosting := qa.b.o.Hosting; hosting != nil {
		hosting.Store = qa.b.meta
		host = hosting.Host
		historyGrew = hosting.HistoryGrew
		dueEpoch = math.MinInt32 // the cluster's epochs say nothing about releases
	}
	qa.b.queues, err = queue.New(queue.Options{
		Store: qa.b.meta, Host: host, Wheel: qa.b.wheel, Disk: qa.b.disk, Logger: qa.b.o.Logger, Now: qa.b.clock.millis,
		ReadOnly: qa.b.o.ReadOnly, NowIsSteady: qa.b.Injection.clockIsSteady, Removed: qa.b.o.Events.QueueRecordsRemoved,
		DueEpoch: dueEpoch, Fence: fence, HistoryGrew: historyGrew, CheckTopics: qa.b.Catalog.checkUnbounded, Asleep: qa.b.clock.timeAsleep,
	})
	return err
}

// dropStrayQueueState removes the state of queues in deleted topics, once the topics are loaded.
func (qa *QueueAdmin) dropStrayQueueState() {
	if err := qa.b.meta.DropStrayQueueState(func(id meta.TopicID) bool { return qa.b.Catalog.TopicByID(id) != nil }); err != nil {
		qa.b.o.Logger.Warn("cannot remove the queue state of deleted topics", "error", err)
	}
}

// Queues returns the coordinator of the queues.
func (b *Broker) Queues() *queue.Coordinator { return b.queues }

// Queue returns a queue. Errors: kafka.ErrUnknownGroup, ErrInconsistentProtocol, ErrLocked, ErrCorrupt, ErrClosed.
func (qa *QueueAdmin) Queue(name string) (*queue.Queue, error) {
	q, _, err := qa.QueueOrGroup(name)
	if q != nil {
		return q, nil
	}
	if err == nil {
		return nil, kafka.NotAQueue(name)
	}
	if lost := qa.b.meta.CheckQueue(name); lost != nil {
		return nil, lost
	}
	if errors.Is(err, kafka.ErrUnknownGroup) {
		return nil, kafka.UnknownQueue(name)
	}
	return nil, err
}

// QueueOrGroup returns the queue of that name, or else the result of DescribeGroup.
func (qa *QueueAdmin) QueueOrGroup(name string) (*queue.Queue, DescribedGroup, error) {
	if q := qa.b.queues.Queue(name); q != nil {
		return q, DescribedGroup{}, nil
	}
	d, err := qa.b.GroupAdmin.DescribeGroup(name)
	if q := qa.b.queues.Queue(name); q != nil { // it has been created meanwhile
		return q, DescribedGroup{}, nil
	}
	return nil, d, err
}

// CheckNotQueue returns kafka.ErrInconsistentProtocol if the name is a queue's. It may be called under any lock.
func (qa *QueueAdmin) CheckNotQueue(name string) error {
	if qa.b.queues.Has(name) {
		return kafka.NotAGroup(name)
	}
	return nil
}

// clampQueues durably lowers the positions of queues that are past the end of a log that is being opened. See clampOffsets for the
// reason.
func (p *Partition) clampQueues(end int64) error {
	reached, err := p.b.meta.ClampQueues(p.id, end)
	for name, offset := range reached {
		p.b.Offsets.ReportClamped(name, p.tp, offset, end)
	}
	return asDefiniteFailure(err)
}

// queueHost implements queue.Host.
type queueHost struct{ b *Broker }

func (h queueHost) Topic(name string) (meta.TopicID, int) {
	t, err := h.b.Catalog.Topic(name)
	if err != nil {
		return meta.TopicID{}, 0
	}
	return t.ID(), t.PartitionCount()
}

func (h queueHost) Log(id meta.PartitionID, wake func()) ledger.Log {
	p := h.b.Catalog.partition(id)
	if p == nil {
		return nil
	}
	return &queueLog{partition: p, waiter: Waiter{notify: wake}}
}

func (h queueHost) Reserve(name, fromGroup string, settings meta.Queue, register func()) error {
	b := h.b
	if err := b.beginWriteCall(); err != nil {
		return err
	}
	defer b.endCall()

	batch := b.meta.NewBatch()
	if fromGroup != "" {
		b.QueueAdmin.startQueueAtLogStarts(batch, name, settings.Topics) // the group's offsets then replace these
	}
	if fromGroup != "" && fromGroup != name {
		err := b.groups.WithLock(fromGroup, func(d group.Description) (removed bool, err error) {
			_, err = b.QueueAdmin.copyOffsetsToQueue(batch, fromGroup, d, name)
			return false, err
		})
		if err != nil {
			return err
		}
	}

	return b.groups.WithLock(name, func(d group.Description) (removed bool, err error) {
		if fromGroup == name {
			err = b.QueueAdmin.replaceGroup(batch, name, d)
		} else {
			err = b.QueueAdmin.checkNoGroup(name, d)
		}
		if err == nil && fromGroup != "" {
			batch.SetQueue(name, settings)
			err = batch.Commit(true)
		}
		if err != nil {
			return false, err
		}
		register()
		return fromGroup == name, nil
	})
}

// startQueueAtLogStarts adds to the batch a floor for the queue at the log start of each partition of the topics that has been trimmed
// or compacted.
func (qa *QueueAdmin) startQueueAtLogStarts(batch *meta.Batch, queue string, topics []string) {
	for _, name := range topics {
		t, err := qa.b.Catalog.Topic(name)
		if err != nil {
			continue // the queue waits for it
		}
		for _, p := range t.UsedPartitions() {
			known, _ := qa.b.meta.Partition(p.id) // it only refines the count of removed records
			if known.LogStart > 0 || known.Cleaned > 0 {
				batch.SetQueueFloor(p.id, queue, meta.QueueFloor{Offset: known.LogStart, Cleaned: known.Cleaned})
			}
		}
	}
}

// checkNoGroup returns an error if a consumer group uses the name. The caller holds the group's lock.
func (qa *QueueAdmin) checkNoGroup(name string, d group.Description) error {
	_, used, err := qa.b.meta.Group(name)
	if err != nil {
		return err
	}
	used = used || qa.b.Transactions.coordinator.HasPending(name) // check first: a commit turns pending offsets into stored ones
	offsets, err := qa.b.GroupAdmin.offsetsOf(name)
	if err != nil {
		return err
	}
	if used || len(offsets) > 0 || len(d.Members) > 0 {
		return fmt.Errorf("%w; QueueConfig.FromGroup turns it into one", kafka.NotAQueue(name))
	}
	return nil
}

// copyOffsetsToQueue adds the committed offsets of a group to the batch, as the floors of a queue. The caller holds the group's lock.
func (qa *QueueAdmin) copyOffsetsToQueue(
	batch *meta.Batch, name string, d group.Description, queue string,
) ([]GroupOffset, error) {
	if len(d.Members) > 0 || qa.b.Transactions.coordinator.HasPending(name) {
		return nil, fmt.Errorf("%w: %s still has consumers or an open transaction, so a queue cannot start at its offsets", kafka.ErrGroupNotEmpty,
			kafka.Printable(name))
	}
	if err := cmp.Or(qa.CheckNotQueue(name), qa.b.GroupAdmin.checkOffsets(name)); err != nil {
		return nil, err
	}
	offsets, err := qa.b.GroupAdmin.offsetsOf(name)
	for _, o := range offsets {
		known, _ := qa.b.meta.Partition(o.Partition.id) // it only refines the count of removed records
		batch.SetQueueFloor(o.Partition.id, queue, meta.QueueFloor{Offset: o.Offset.Offset, Cleaned: known.Cleaned})
	}
	return offsets, err
}

// replaceGroup adds to the batch the changes that turn a group into a queue of the same name: it copies the group's offsets to the
// queue, and deletes the group.
func (qa *QueueAdmin) replaceGroup(batch *meta.Batch, name string, d group.Description) error {
	offsets, err := qa.copyOffsetsToQueue(batch, name, d, name)
	for _, o := range offsets {
		batch.DeleteOffset(o.Partition.id, name)
	}
	batch.DeleteGroup(name)
	return err
}

// SetQueueOffsets sets a queue's positions, after checking the offsets and making the logs durable up to them; see
// queue.Queue.SetOffsets.
func (qa *QueueAdmin) SetQueueOffsets(ctx context.Context, q *queue.Queue, commits []Commit) error {
	if qa.b.o.ReadOnly {
		return kafka.ErrReadOnly
	}
	offsets := map[kafka.TopicPartition]queue.Start{}
	for _, c := range commits {
		handle, err := c.Partition.Log()
		if err != nil {
			return err
		}
		start, end, _ := handle.Bounds()
		if c.Offset < 0 || c.Offset > end {
			return fmt.Errorf("%w: %d in %s, which ends at %d", kafka.ErrOffsetOutOfRange, c.Offset, c.Partition.tp, end)
		}
		if err := handle.WaitDurable(ctx, c.Offset); err != nil {
			return err
		}
		offsets[c.Partition.tp] = queue.Start{Topic: c.Partition.id.Topic, Offset: max(c.Offset, start)}
	}
	err := q.SetOffsets(ctx, offsets)
	for _, c := range commits {
		c.Partition.AdmitReader()
	}
	return err
}

func (h queueHost) Copy(topic string, cs []deadletter.Copy) []error {
	t, err := h.b.Catalog.Topic(topic)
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
func (h queueHost) appendCopy(t *Topic, c deadletter.Copy) (*LogHandle, error) {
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
	_, err = f.AppendWith(b.Seal(batch.NoProducer()), log.AppendOptions{Awaited: true})
	return f, err
}
