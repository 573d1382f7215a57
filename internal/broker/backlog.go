package broker

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math"
	"slices"
	"sync/atomic"
	"time"

	"github.com/runnelmq/runnel/internal/bound"
	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/storage/batch"
	"github.com/runnelmq/runnel/internal/storage/meta"
	"github.com/runnelmq/runnel/log"
)

// This file keeps a topic's bound, runnel.max.backlog.bytes. Package bound has the waiting and the refusals.

// backlogHoldsFor is how long a measured backlog and a list of readers are used. A commit or a deleted offset takes effect at once. This
// is the delay for all else: a reader that comes, leaves or goes back, and records that retention removes.
const backlogHoldsFor = 500 * time.Millisecond

// topicBound is what the partitions of a topic share of its bound.
type topicBound struct {
	readers atomic.Pointer[readerList] // nil: it is to be read again
	filled  atomic.Pointer[bound.Set]  // see Topic.Fill
	dropped atomic.Int64               // see Topic.CountDropped
}

// readerList is the groups of Topic.Readers at one moment. Finding them takes a look at the offsets in every partition.
type readerList struct {
	groups []string
	at     time.Time
}

// MaxBacklogBytes returns the topic's bound, or 0.
func (t *Topic) MaxBacklogBytes() int64 { return max(t.config.Load().MaxBacklogBytes, 0) }

// Gates returns the gates that a record for the partition must pass, or nil if no bound applies. It takes no lock.
func (p *Partition) Gates() *bound.Set {
	if filled := p.t.bound.filled.Load(); filled != nil {
		return filled
	}
	if p.t.config.Load().MaxBacklogBytes <= 0 {
		return p.b.queues.GatesOf(p.tp.Topic)
	}
	if p.gates.Load() == nil {
		gate := bound.NewGate(bound.Config{Measure: p.measureRoom, Logger: p.b.o.Logger})
		p.gates.CompareAndSwap(nil, bound.NewSet(gate))
	}
	return p.gates.Load()
}

// QueueGates returns the gates of the queues that work on a topic, or nil. On Kafka, the broker has the queue but not the topic.
func (b *Broker) QueueGates(topic string) *bound.Set {
	if t, err := b.Catalog.Topic(topic); err == nil {
		return cmp.Or(t.bound.filled.Load(), b.queues.GatesOf(topic))
	}
	return b.queues.GatesOf(topic)
}

// gate returns the gate of the partition's own bound, or nil if no record has met that.
func (p *Partition) gate() *bound.Gate {
	if gates := p.gates.Load().Gates(); len(gates) > 0 {
		return gates[0]
	}
	return nil
}

// noteRoom says that the backlog may have shrunk. It may be called under any lock.
func (p *Partition) noteRoom() {
	if gate := p.gate(); gate != nil {
		gate.Changed()
	}
}

// measureRoom returns how many bytes the backlog may still grow by. It implements bound.Config.Measure.
func (p *Partition) measureRoom(context.Context) (bound.Reading, error) {
	limit := p.t.config.Load().MaxBacklogBytes
	if p.t.Deleted() {
		return bound.Reading{}, p.DeletedError()
	}

	// Each side checks for the other, but a queue and a bound can arrive at the same moment. A queue never commits an offset.
	if limit <= 0 || len(p.b.queues.QueuesOf(p.tp.Topic)) > 0 {
		return bound.NoBound(), nil
	}
	backlog, err := p.Backlog()
	return bound.Reading{
		Room:     limit - backlog.Bytes,
		Full:     kafka.FullError{Bound: kafka.MaxBacklogBytes, Limit: limit, Topic: p.tp.Topic, Partition: p.tp.Partition, Reader: backlog.Group},
		HoldsFor: backlogHoldsFor,
	}, err
}

// Backlog is what the slowest group of a partition has not committed.
type Backlog struct {
	Bytes int64
	// Group is "" if the topic has no reader.
	Group string
	// Offset is where the backlog begins; -1 stands for the log start. IsCommitted says that the group has committed it. See groupStart for
	// a group without an offset.
	Offset      int64
	IsCommitted bool
}

// slower returns the backlog that begins earlier.
func slower(a, b Backlog) Backlog {
	if cmp.Or(cmp.Compare(a.Offset, b.Offset), cmp.Compare(a.Group, b.Group)) <= 0 {
		return a
	}
	return b
}

// Backlog measures the partition's backlog, and opens its log for that. The caller holds no lock.
func (p *Partition) Backlog() (Backlog, error) {
	f, err := p.Log() // first, since opening may lower offsets
	if err != nil {
		return Backlog{}, err
	}
	backlog, err := p.slowestGroup(f)
	if err == nil {
		backlog.Bytes = f.BacklogBytes(backlog.Offset)
	}
	return backlog, err
}

// BacklogBytes returns the size of the batches from an offset on; see log.Log.BacklogBytes. If the batch at the offset cannot be read, it
// returns an estimate, so that damage does not stop the producers too.
func (f *LogHandle) BacklogBytes(from int64) int64 {
	bytes, err := f.l.BacklogBytes(from)
	if err != nil {
		return f.l.EstimateBacklogBytes(from)
	}
	return bytes
}

// slowestGroup returns a Backlog without its Bytes.
func (p *Partition) slowestGroup(f *LogHandle) (Backlog, error) {
	groups, err := p.t.recentGroups()
	if err != nil {
		return Backlog{}, err
	}
	withoutOffset := make(map[string]bool, len(groups))
	for _, name := range groups {
		withoutOffset[name] = true
	}
	if err := p.b.beginCall(); err != nil {
		return Backlog{}, err
	}
	defer p.b.endCall()
	slowest := Backlog{Offset: math.MaxInt64}
	logStart := f.l.StartOffset()
	err = p.b.meta.OffsetsIn(p.id, func(group string, o meta.Offset) error {
		if o.Offset < logStart { // the group's reset policy decides where it continues
			withoutOffset[group] = true
			return nil
		}
		delete(withoutOffset, group)
		slowest = slower(slowest, Backlog{Group: group, Offset: o.Offset, IsCommitted: true})
		return nil
	})
	if err := ignoreDamage(err); err != nil {
		return Backlog{}, err
	}

	slowest = slower(slowest, p.starts.slowest(withoutOffset, slowest.Offset, f.EndOffset()))
	if slowest.Group == "" {
		slowest.Offset = -1
	}
	return slowest, nil
}

// recentGroups returns the groups that read the topic, as of at most backlogHoldsFor ago. A damaged store may have lost some.
func (t *Topic) recentGroups() ([]string, error) {
	if list := t.bound.readers.Load(); list != nil && time.Since(list.at) < backlogHoldsFor {
		return list.groups, nil
	}
	list := &readerList{at: time.Now()}
	readers, err := t.Readers()
	if ignoreDamage(err) != nil && !errors.Is(err, errReadersLost) {
		return nil, err
	}
	for name := range readers.committed {
		list.groups = append(list.groups, name)
	}
	t.bound.readers.Store(list)
	return list.groups, nil
}

// noteOffsetChange implements meta.Options.OffsetChanged.
func (b *Broker) noteOffsetChange(id meta.PartitionID, isDeleted bool) {
	t := b.Catalog.TopicByID(id.Topic)
	switch {
	case t == nil || t.config.Load().MaxBacklogBytes <= 0:
	case isDeleted: // the group may have left the topic, and so also the partitions in which it had no offset
		t.outdateBound()
	default:
		if p := t.loadedPartition(id.Partition); p != nil {
			p.noteRoom()
		}
	}
}

// outdateBound has the next record of each partition measure its backlog anew. It may be called under any lock.
func (t *Topic) outdateBound() {
	t.bound.readers.Store(nil)
	for _, p := range t.loadedPartitions() {
		if gate := p.gate(); gate != nil {
			gate.Outdate()
		}
	}
}

// checkBound returns an error if settings give a bound to a topic that has a queue.
func (ct *Catalog) checkBound(topic string, settings map[string]string) error {
	config, _ := ParseConfig(settings) // the caller checks them
	if queues := ct.b.queues.QueuesOf(topic); config.MaxBacklogBytes > 0 && len(queues) > 0 {
		return errBoundWithQueue(topic, queues[0].Name())
	}
	return nil
}

// checkUnbounded refuses a queue on a topic with MaxBacklogBytes. It implements queue.Options.CheckTopics.
func (ct *Catalog) checkUnbounded(queue string, topics []string) error {
	for _, name := range topics {
		if t, err := ct.Topic(name); err == nil && t.config.Load().MaxBacklogBytes > 0 {
			return errBoundWithQueue(name, queue)
		}
	}
	return nil
}

func errBoundWithQueue(topic, queue string) error {
	return fmt.Errorf("%w: topic %s cannot have both MaxBacklogBytes (%s) and the queue %s; give the queue MaxOpenJobs or MaxWait instead",
		kafka.ErrInvalidConfig, topic, MaxBacklogBytes, kafka.Printable(queue))
}

// BoundCounts says how a topic's bound has acted since the engine was opened.
type BoundCounts struct {
	bound.Counts
	Dropped int64 // see Topic.CountDropped
}

// BoundCounts sums up the topic's partitions.
func (t *Topic) BoundCounts() BoundCounts {
	sum := BoundCounts{Dropped: t.bound.dropped.Load()}
	for _, p := range t.loadedPartitions() {
		counts := p.gate().Counts()
		sum.Refused += counts.Refused
		sum.Waiting += counts.Waiting
	}
	return sum
}

// CountDropped counts records that any bound has refused, and whose producer has asked for no answer.
func (t *Topic) CountDropped(records int64) { t.bound.dropped.Add(records) }

// Fill makes the topic full, whatever it holds, until lift is called. It is for tests of programs. The error names the topic's own bound
// or that of its queue, if there is one. onUse is called when a caller finds it full.
func (t *Topic) Fill(onUse func()) (lift func()) {
	full := kafka.FullError{Bound: kafka.MaxBacklogBytes, Limit: t.Settings().MaxBacklogBytes, Topic: t.Name()}
	if groups, _ := t.recentGroups(); len(groups) > 0 {
		full.Reader = slices.Min(groups)
	}
	if queues := t.b.queues.QueuesOf(t.Name()); len(queues) > 0 {
		full = queues[0].FullError()
	}

	var isLifted atomic.Bool
	gate := bound.NewGate(bound.Config{Logger: t.b.o.Logger, Measure: func(context.Context) (bound.Reading, error) {
		if isLifted.Load() {
			return bound.NoBound(), nil
		}
		onUse()
		return bound.Reading{Full: full, HoldsFor: backlogHoldsFor}, nil
	}})
	filled := bound.NewSet(gate)
	t.bound.filled.Store(filled)
	return func() {
		t.bound.filled.CompareAndSwap(filled, nil)
		isLifted.Store(true)
		gate.Outdate()
	}
}

// IsNext reports whether a batch follows its producer's last one; see log.Log.IsNext.
func (f *LogHandle) IsNext(bt batch.Batch) bool { return f.l.IsNext(bt) }

// HasPassedBounds reports whether a producer's open transaction has records in the topic, or in another topic of its queues.
func (t *Topic) HasPassedBounds(producerID int64) bool {
	for _, q := range t.b.queues.QueuesOf(t.Name()) {
		settings, _ := q.Use()
		for _, name := range settings.Topics {
			if other, err := t.b.Catalog.Topic(name); err == nil && other.hasOpenTxn(producerID) {
				return true
			}
		}
	}
	return t.hasOpenTxn(producerID)
}

func (t *Topic) hasOpenTxn(producerID int64) bool {
	isOwn := func(txn log.OpenTxn) bool { return txn.ProducerID == producerID }
	return slices.ContainsFunc(t.loadedPartitions(), func(p *Partition) bool {
		f := p.handle.Load()
		return f != nil && f.LastStableOffset() < f.EndOffset() && slices.ContainsFunc(f.l.OpenTxns(), isOwn)
	})
}
