package stream

import (
	"context"
	"fmt"
	"math/rand/v2"
	"slices"
	"sync/atomic"

	"github.com/runnelmq/runnel/internal/bound"
	"github.com/runnelmq/runnel/internal/broker"
	"github.com/runnelmq/runnel/internal/client"
	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/queue/intake"
)

// topicProducer holds one producer's state for one topic.
type topicProducer struct {
	t          *broker.Topic
	partitions atomic.Pointer[partitionSlots]
	sticky     stickyPartition // for records without a key
}

// partitionSlots has an entry for each partition of a topic, which is nil until the producer uses that partition.
// Entries are set with producer.topicsMu held.
type partitionSlots []atomic.Pointer[partitionProducer]

// used yields the entries that are set.
func (slots partitionSlots) used(yield func(*partitionProducer) bool) {
	for i := range slots {
		if pp := slots[i].Load(); pp != nil && !yield(pp) {
			return
		}
	}
}

// partitionFor chooses a record's partition, passes its bounds, and adds it to the open transaction, if there is one. call and ticket are
// those of passBounds. After an error, the ticket is settled.
func (p *producer) partitionFor(ctx context.Context, r *Record, call *bound.Scope, ticket *bound.Ticket) (*partitionProducer, error) {
	if p.closed.Load() {
		return nil, kafka.ErrClosed
	}
	if r == nil {
		return nil, fmt.Errorf("%w: it is nil", kafka.ErrInvalidRecord)
	}

	// Most records go to the topic of the previous record, which saves the lookup.
	topic := p.lastTopic.Load()
	if topic == nil || topic.t.Name() != r.Topic || topic.t.Deleted() {
		var err error
		if topic, err = p.topicFor(r.Topic); err != nil {
			p.markTopicMissing(r, err)
			return nil, err
		}
		p.lastTopic.Store(topic)
	}
	pps := *topic.partitions.Load()
	if topic.t.PartitionCount() != len(pps) {
		pps = p.growPartitions(topic)
	}

	var n int32
	switch {
	case p.manual:
		n = r.Partition
	case p.sticky && len(pps) == 1: // no need to hash the key
	case p.sticky && r.Key == nil:
		n = topic.chooseSticky(r, p.c.BatchSize, pps)
	default:
		n = p.c.Partitioner.Partition(r, len(pps))
	}
	if n < 0 || int(n) >= len(pps) {
		err := fmt.Errorf("%w: %s-%d, the topic has %d partitions", kafka.ErrUnknownTopic, r.Topic, n, len(pps))
		p.markUnplaced(r, n, err)
		return nil, err
	}
	if client.IgnoresPartition(r.Partition, n) {
		p.warnOfIgnoredPartition(r, n)
	}

	pp := pps[n].Load()
	if pp == nil {
		pp = p.usePartition(topic, n)
	}
	if r.Sequence > 0 && p.unplaced.hasAny.Load() {
		if err := p.checkUnplaced(pp, r); err != nil {
			return nil, err
		}
	}
	if gates := pp.p.Gates(); gates != nil && !p.usesReserve(gates, pp, r, call) {
		var err error
		if *ticket, err = p.passBounds(ctx, gates, pp, r, call); err != nil {
			return nil, err
		}
	}
	if len(r.Headers) > 0 {
		p.throttleForQueues(ctx, pp, r)
	}
	if tx := p.txn.Load(); tx != nil {
		if err := tx.addPartition(ctx, pp.p); err != nil {
			ticket.Settle()
			return nil, err
		}
	}
	return pp, nil
}

// warnOfIgnoredPartition may log a warning that the partitioner has overruled Record.Partition. It is a separate function to keep
// partitionFor small, since every record passes through partitionFor.
func (p *producer) warnOfIgnoredPartition(r *Record, chosen int32) {
	p.partitionWarning.Consider(p.e.o.Logger, client.Rerouted{
		Topic: r.Topic, Requested: r.Partition, Chosen: chosen,
		Offset: r.Offset, LeaderEpoch: r.LeaderEpoch, Timestamp: r.Timestamp,
	})
}

// lookupPartition returns the partitionProducer for bp.
func (p *producer) lookupPartition(bp *broker.Partition) (*partitionProducer, error) {
	topic, err := p.topicFor(bp.TopicPartition().Topic)
	if err != nil {
		return nil, err
	}
	n := bp.TopicPartition().Partition
	if int(n) >= len(p.growPartitions(topic)) {
		return nil, bp.DeletedError() // and a smaller topic has taken its name
	}
	return p.usePartition(topic, n), nil
}

// topicFor returns the topicProducer for a topic name. There is exactly one per topic id: a second would restart the
// batch sequences.
func (p *producer) topicFor(name string) (*topicProducer, error) {
	if v, ok := p.topics.Load(name); ok && !v.(*topicProducer).t.Deleted() {
		return v.(*topicProducer), nil
	}
	for {
		t, err := p.e.topic(name)
		if err != nil {
			return nil, err
		}
		if topic := p.addTopic(t); topic != nil {
			return topic, nil
		}
	}
}

// addTopic finds or creates the topicProducer for t. It returns nil if t has been deleted meanwhile.
func (p *producer) addTopic(t *broker.Topic) *topicProducer {
	p.topicsMu.Lock()
	defer p.topicsMu.Unlock()
	if v, ok := p.topics.Load(t.Name()); ok && !v.(*topicProducer).t.Deleted() {
		return v.(*topicProducer)
	}
	if t.Deleted() {
		return nil
	}
	topic := &topicProducer{t: t}
	topic.sticky.state.Store(rand.Uint64N(uint64(t.PartitionCount())) << stickyBits)
	topic.partitions.Store(&partitionSlots{})
	if old, ok := p.topics.Swap(t.Name(), topic); ok {
		p.retireTopic(old.(*topicProducer))
	}
	return topic
}

// growPartitions adds slots for the topic's new partitions and returns all slots.
func (p *producer) growPartitions(topic *topicProducer) partitionSlots {
	p.topicsMu.Lock()
	defer p.topicsMu.Unlock()
	old, count := *topic.partitions.Load(), topic.t.PartitionCount()
	if len(old) == count {
		return old
	}
	slots := make(partitionSlots, count)
	for i := range old {
		slots[i].Store(old[i].Load())
	}
	topic.partitions.Store(&slots)
	return slots
}

// usePartition returns the partitionProducer in slot n, and creates it if needed.
func (p *producer) usePartition(topic *topicProducer, n int32) *partitionProducer {
	p.topicsMu.Lock()
	defer p.topicsMu.Unlock()
	slot := &(*topic.partitions.Load())[n]
	if slot.Load() == nil {
		slot.Store(&partitionProducer{p: topic.t.Partition(n)})
		p.many.used.Add(1)
	}
	return slot.Load()
}

// retireTopic fails the buffered batches of a deleted topic. The topic stays in p.retired until its other batches have
// been acknowledged. topicsMu is held.
func (p *producer) retireTopic(topic *topicProducer) {
	p.many.forgetTopic(topic)
	for pp := range topic.partitions.Load().used {
		pp.mu.Lock()
		if pp.mu.acc != nil {
			p.failBuffered(pp, func(*producerBatch) bool { return true }, func(*producerBatch) error {
				return pp.p.DeletedError()
			})
		}
		pp.mu.Unlock()
	}
	p.retired = slices.DeleteFunc(append(p.retired, topic), func(topic *topicProducer) bool {
		if !topic.idle() {
			return false
		}
		topic.addMetrics(&p.retiredMetrics)
		return true
	})
}

// idle reports whether the topic has no unacknowledged batches.
func (topic *topicProducer) idle() bool {
	for pp := range topic.partitions.Load().used {
		pp.mu.Lock()
		a := pp.mu.acc
		busy := a != nil && (!a.idle() || a.inflight.len() > 0)
		pp.mu.Unlock()
		if busy {
			return false
		}
	}
	return true
}

// eachPartition calls fn for every existing partitionProducer, including those of retired topics.
func (p *producer) eachPartition(fn func(pp *partitionProducer)) {
	p.topicsMu.Lock()
	all := slices.Clone(p.retired)
	p.topicsMu.Unlock()
	p.topics.Range(func(_, v any) bool {
		all = append(all, v.(*topicProducer))
		return true
	})
	for _, topic := range all {
		for pp := range topic.partitions.Load().used {
			fn(pp)
		}
	}
}

// throttleForQueues throttles the producer: it waits if the record has an id or a due time, and an open queue of its topic is
// behind with such records. A transaction waits after its commit instead, since no queue reads its records earlier. A producer
// does not wait if its MaxBlock is shorter than the longest such wait.
func (p *producer) throttleForQueues(ctx context.Context, pp *partitionProducer, r *Record) {
	if !slices.ContainsFunc(r.Headers, func(h Header) bool { return h.Key == HeaderJobID || h.Key == HeaderDue }) {
		return
	}
	pp.p.NoteJobs()
	if tx := p.txn.Load(); tx != nil {
		tx.countJob(r.Topic)
		return
	}
	if p.c.MaxBlock >= intake.MaxThrottleWait {
		p.e.b.Queues().Throttle(ctx, r.Topic, 1)
	}
}
