package stream

import (
	"context"
	"fmt"
	"math/rand/v2"
	"slices"
	"sync/atomic"

	"github.com/runnelmq/runnel/internal/broker"
	"github.com/runnelmq/runnel/internal/kafka"
)

// topicProducer holds one producer's state for one topic.
type topicProducer struct {
	t          *broker.Topic
	partitions atomic.Pointer[[]*partitionProducer]
	sticky     stickyPartition // for records without a key
}

// partitionFor chooses a record's partition and adds it to the open transaction, if there is one.
func (p *producer) partitionFor(ctx context.Context, r *Record) (*partitionProducer, error) {
	if p.closed.Load() {
		return nil, kafka.ErrClosed
	}
	topic := p.lastTopic.Load()
	if topic == nil || topic.t.Name() != r.Topic || topic.t.Deleted() {
		var err error
		if topic, err = p.topicFor(r.Topic); err != nil {
			return nil, err
		}
		p.lastTopic.Store(topic)
	}
	pps := *topic.partitions.Load()
	if n := len(topic.t.Partitions()); n != len(pps) {
		pps = p.growPartitions(topic)
	}
	var n int32
	switch {
	case p.sticky && len(pps) == 1: // no need to hash the key
	case p.sticky && r.Key == nil:
		n = topic.chooseSticky(r, p.c.BatchSize, pps)
	default:
		n = p.c.Partitioner.Partition(r, len(pps))
	}
	if n < 0 || int(n) >= len(pps) {
		return nil, fmt.Errorf("%w: %s-%d, the topic has %d partitions", kafka.ErrUnknownTopic, r.Topic, n, len(pps))
	}
	if tx := p.txn.Load(); tx != nil {
		return pps[n], tx.addPartition(ctx, pps[n].p)
	}
	return pps[n], nil
}

// lookupPartition returns the partitionProducer for bp.
func (p *producer) lookupPartition(bp *broker.Partition) (*partitionProducer, error) {
	topic, err := p.topicFor(bp.TopicPartition().Topic)
	if err != nil {
		return nil, err
	}
	pps := *topic.partitions.Load()
	if n := bp.TopicPartition().Partition; int(n) >= len(pps) {
		pps = p.growPartitions(topic)
	}
	return pps[bp.TopicPartition().Partition], nil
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
	topic.sticky.state.Store(rand.Uint64N(uint64(len(t.Partitions()))) << stickyBits)
	topic.partitions.Store(&[]*partitionProducer{})
	if old, ok := p.topics.Swap(t.Name(), topic); ok {
		p.retireTopic(old.(*topicProducer))
	}
	return topic
}

// growPartitions creates partitionProducers for the topic's new partitions and returns the full list.
func (p *producer) growPartitions(topic *topicProducer) []*partitionProducer {
	p.topicsMu.Lock()
	defer p.topicsMu.Unlock()
	parts := topic.t.Partitions()
	pps := append([]*partitionProducer(nil), *topic.partitions.Load()...)
	for _, bp := range parts[min(len(pps), len(parts)):] {
		pps = append(pps, &partitionProducer{p: bp})
	}
	topic.partitions.Store(&pps)
	return pps
}

// retireTopic fails the buffered batches of a deleted topic. The topic stays in p.retired until its other batches have
// been acknowledged. topicsMu is held.
func (p *producer) retireTopic(topic *topicProducer) {
	for _, pp := range *topic.partitions.Load() {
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
	return !slices.ContainsFunc(*topic.partitions.Load(), func(pp *partitionProducer) bool {
		pp.mu.Lock()
		defer pp.mu.Unlock()
		a := pp.mu.acc
		return a != nil && (!a.idle() || a.inflight.len() > 0)
	})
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
		for _, pp := range *topic.partitions.Load() {
			fn(pp)
		}
	}
}
