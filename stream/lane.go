package stream

import (
	"cmp"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"sync"
	"sync/atomic"

	"github.com/runnelmq/runnel/log"

	"github.com/runnelmq/runnel/internal/batch"
	"github.com/runnelmq/runnel/internal/broker"
	"github.com/runnelmq/runnel/internal/kafka"
)

// topicProducer holds one producer's state for one topic.
type topicProducer struct {
	t          *broker.Topic
	partitions atomic.Pointer[[]*partitionProducer]
	sticky     stickyPartition // for records without a key
}

// partitionProducer buffers one producer's records for one partition and appends them to the log. Only one goroutine
// appends at a time, which keeps batches, sequences and callbacks in order: the holder of mu if nothing is buffered,
// otherwise the goroutine that set accumulator.draining.
type partitionProducer struct {
	p       *broker.Partition
	waiting atomic.Int32 // batches that are closed but not acknowledged
	mu      struct {
		sync.Mutex
		acc    *accumulator // nil until a record is buffered
		buf    []byte       // reused by appendDirect
		missed missedSequences
		stats  partitionStats
		// Owned by the appending goroutine.
		log         *broker.LogHandle          // the log that the fields below refer to
		sequence    int32                      // of the next batch
		state       *broker.NamedProducerState // of a named producer
		unsynced    []sequenceRange            // a named producer's records that a partition failure may lose
		headers     []Header
		sequenceBuf [8]byte
	}
}

// missedSequences lists a named producer's unwritten records in one partition, lowest sequence first. Later sequences
// fail with the same error until the missed ones are sent again or the caller calls LastSequence. Otherwise, if 5
// failed and 6 were written, a retry of 5 would be dropped as a duplicate.
type missedSequences []missedSequence

type missedSequence struct {
	sequence int64
	err      error
}

// maxMissed bounds the list if a caller keeps producing and never resends.
const maxMissed = 1 << 16

// record notes the outcome of a record that has a sequence. A record that can never be written leaves a gap and blocks
// nothing.
func (m *missedSequences) record(sequence int64, err error) {
	switch {
	case sequence == 0 || errors.Is(err, kafka.ErrRecordTooLarge) || errors.Is(err, kafka.ErrInvalidRecord):
		return
	case err == nil && len(*m) == 0:
		return
	}
	i, found := slices.BinarySearchFunc(*m, sequence, func(a missedSequence, s int64) int {
		return cmp.Compare(a.sequence, s)
	})
	switch {
	case err == nil && found:
		*m = slices.Delete(*m, 0, i+1)
	case err == nil:
		*m = slices.Delete(*m, 0, i)
	case !found && len(*m) < maxMissed:
		*m = slices.Insert(*m, i, missedSequence{sequence, err})
	}
}

// checkOrder returns an error if a missed record lies between last, the previous accepted sequence, and sequence.
func (m missedSequences) checkOrder(sequence, last int64) error {
	for _, e := range m {
		if sequence <= e.sequence {
			return nil
		}
		if last < e.sequence {
			return fmt.Errorf("sequence %d before it was not written: %w", e.sequence, e.err)
		}
	}
	return nil
}

// partitionFor chooses a record's partition and adds it to the open transaction, if there is one.
func (p *producer) partitionFor(ctx context.Context, r *Record) (*partitionProducer, error) {
	pp, err := p.choosePartition(r)
	if tx := p.txn.Load(); tx != nil && err == nil {
		err = tx.addPartition(ctx, pp.p)
	}
	return pp, err
}

// choosePartition looks up the record's topic and applies the partitioner.
func (p *producer) choosePartition(r *Record) (*partitionProducer, error) {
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
	if r.Key == nil && p.sticky {
		n = topic.chooseSticky(r, p.c.BatchSize, pps)
	} else {
		n = p.c.Partitioner.Partition(r, len(pps))
	}
	if n < 0 || int(n) >= len(pps) {
		return nil, fmt.Errorf("%w: %s-%d, the topic has %d partitions", kafka.ErrUnknownTopic, r.Topic, n, len(pps))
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

// beginAppend must succeed before a batch is appended, and endAppend must follow. It attaches to the partition's
// current log and locks a named producer's state. Only the appending goroutine calls it.
func (p *producer) beginAppend(pp *partitionProducer) error {
	handle, err := pp.p.Log()
	if err != nil {
		return err
	}
	if handle != pp.mu.log {
		if err := p.attachLog(pp, handle); err != nil {
			return err
		}
	}
	if p.named == nil {
		return nil
	}
	if err := pp.mu.log.Err(); err != nil {
		return err // the state in memory may be ahead of the disk
	}
	pp.mu.state.Lock()
	if _, err := p.named.CheckEpoch(p.identity().Epoch); err != nil {
		pp.mu.state.Unlock()
		return err
	}
	return nil
}

// attachLog loads the producer's sequences from the log. A log that was reopened after a failure may have lost records
// that were appended earlier.
func (p *producer) attachLog(pp *partitionProducer, handle *broker.LogHandle) error {
	var st *broker.NamedProducerState
	if p.named != nil {
		var err error
		if st, err = p.named.State(pp.p, p.identity().Epoch); err != nil {
			return err
		}
		handle = st.Log()
	}
	if st != nil {
		st.Lock()
		last := st.LastSequence()
		st.Unlock()
		pp.markLost(last)
	}
	pp.mu.log, pp.mu.state = handle, st
	pp.mu.sequence = handle.NextSequence(p.identity().ID, p.identity().Epoch)
	return nil
}

// sequenceRange covers batches of a named producer that have no sequence gap between them.
type sequenceRange struct {
	first, last int64 // sequences
	upto        int64 // offset after the last record
}

// trackUnsynced notes a batch that is in the log but may not be durable.
func (pp *partitionProducer) trackUnsynced(first, last, upto int64) {
	u := pp.mu.unsynced
	durable := pp.mu.log.DurableEnd()
	n := 0
	for n < len(u) && u[n].upto <= durable {
		n++
	}
	u = slices.Delete(u, 0, n)
	if k := len(u) - 1; k >= 0 && u[k].last+1 == first {
		u[k].last, u[k].upto = last, upto
	} else {
		u = append(u, sequenceRange{first, last, upto})
	}
	pp.mu.unsynced = u
}

// markLost marks the appended records that a reopened log has lost as missed. last is the highest sequence that the log
// still has.
func (pp *partitionProducer) markLost(last int64) {
	err := fmt.Errorf("%s: %w", pp.p.TopicPartition(), kafka.ErrPartitionFailed)
	if st := pp.mu.state; st != nil {
		st.Lock()
		if st.LastSequence() > last { // includes known records of an earlier instance
			pp.mu.missed.record(st.LastSequence(), err)
		}
		st.Unlock()
	}
	for _, s := range pp.mu.unsynced {
		if s.last > last { // only the ends of the range are known
			pp.mu.missed.record(max(s.first, last+1), err)
			pp.mu.missed.record(s.last, err)
		}
	}
	pp.mu.unsynced = nil
}

// endAppend releases the lock that beginAppend took.
func (p *producer) endAppend(pp *partitionProducer) {
	if p.named != nil {
		pp.mu.state.Unlock()
	}
}

// errDuplicate means that a named producer's record is already appended or buffered.
var errDuplicate = errors.New("duplicate")

// validateRecord checks a record's fields and sequence, and returns the headers to encode. last is the previous
// accepted sequence. pp.mu is held, and the headers may alias pp's scratch space.
func (p *producer) validateRecord(pp *partitionProducer, r *Record, last int64) ([]Header, error) {
	switch {
	case !r.Timestamp.IsZero() && r.Timestamp.UnixMilli() < 0:
		return nil, fmt.Errorf("%w: timestamp %v is before 1970", kafka.ErrInvalidRecord, r.Timestamp)
	case r.Acks < AcksDefault || r.Acks > AcksSynced:
		return nil, fmt.Errorf("%w: Acks is %v", kafka.ErrInvalidRecord, r.Acks)
	case r.Key == nil && pp.p.Topic().Compacted():
		return nil, fmt.Errorf("%w: a compacted topic requires a key", kafka.ErrInvalidRecord)
	case r.Sequence != 0 && (p.named == nil || r.Sequence < 0):
		return nil, fmt.Errorf("%w: Sequence %d: must be positive and needs a named producer",
			kafka.ErrInvalidRecord, r.Sequence)
	case p.named == nil:
		return r.Headers, nil
	}
	headers := pp.withoutSequence(r.Headers)
	if r.Sequence == 0 {
		return headers, nil
	}
	if r.Sequence <= last {
		return nil, errDuplicate
	}
	if err := pp.mu.missed.checkOrder(r.Sequence, last); err != nil {
		return nil, err
	}
	binary.BigEndian.PutUint64(pp.mu.sequenceBuf[:], uint64(r.Sequence))
	pp.mu.headers = append(append(pp.mu.headers[:0], headers...),
		Header{Key: broker.SequenceHeader, Value: pp.mu.sequenceBuf[:]})
	return pp.mu.headers, nil
}

// checkSize returns an upper bound on the record's encoded size, or kafka.ErrRecordTooLarge if it does not fit in a
// batch of its own.
func (p *producer) checkSize(pp *partitionProducer, r *Record, headers []Header) (int, error) {
	size := batch.SizeBound(r.Key, r.Value, headers)
	limit := min(p.maxRecordBytes, pp.p.Topic().MaxMessageBytes())
	if batch.HeaderSize+size <= limit {
		return size, nil
	}
	var own batch.Builder
	if exact := batch.HeaderSize + own.SizeOf(0, r.Key, r.Value, headers); exact > limit {
		return 0, fmt.Errorf("%w: %d bytes in a batch of its own, the limit is %d", kafka.ErrRecordTooLarge, exact, limit)
	}
	return size, nil
}

// withoutSequence removes sequence headers that a forwarded record carries from another producer.
func (pp *partitionProducer) withoutSequence(headers []Header) []Header {
	isSequence := func(h Header) bool { return h.Key == broker.SequenceHeader }
	if !slices.ContainsFunc(headers, isSequence) {
		return headers
	}
	return slices.DeleteFunc(slices.Clone(headers), isSequence)
}

// appendResult describes a batch in the log.
type appendResult struct {
	base  int64
	epoch int32
	bytes int64
	time  int64 // log append time in ms; 0 if the records keep their timestamps
}

// sealAndAppend seals, compresses and appends a batch, between beginAppend and endAppend. first and last are the lowest
// and highest Record.Sequence in it, or 0.
func (p *producer) sealAndAppend(pp *partitionProducer, records *batch.Builder, first, last int64) (appendResult, error) {
	m := &pp.mu
	count := int32(records.Count())
	id := p.identity()
	b := records.Seal(batch.Stamp{
		ProducerID: id.ID, ProducerEpoch: id.Epoch, BaseSequence: m.sequence, Attributes: p.attributes(),
	})
	if p.c.Compression != CompressionNone {
		comp := p.compressors.Get().(*compressor)
		defer p.compressors.Put(comp)
		var err error
		if b, err = comp.compress(b); err != nil {
			return appendResult{}, err
		}
	}
	a, err := p.appendToLog(pp, b, last)
	if err != nil {
		return appendResult{}, err
	}
	if a.Duplicate {
		return appendResult{}, fmt.Errorf("%w: the log has a batch with sequence %d already",
			kafka.ErrOutOfOrderSequence, m.sequence)
	}
	// A batch that failed used no sequence.
	m.sequence = (m.sequence + count) & (1<<31 - 1)
	if last != 0 {
		pp.trackUnsynced(first, last, a.Last+1)
	}
	return appendResult{a.Base, a.LeaderEpoch, int64(len(b)), a.Time}, nil
}

// compressor compresses batches into a reusable buffer.
type compressor struct {
	c   *batch.Compressor
	buf []byte
}

// compress returns b compressed, valid until the next call, or b itself if it does not shrink.
func (comp *compressor) compress(b batch.Batch) (batch.Batch, error) {
	compressed, err := comp.c.Compress(comp.buf, b)
	if err != nil {
		return nil, err
	}
	if cap(compressed) <= maxKept {
		comp.buf = compressed[:0]
	}
	if len(compressed) >= len(b) {
		return b, nil
	}
	return compressed, nil
}

// appendToLog appends a sealed batch to the partition's log.
func (p *producer) appendToLog(pp *partitionProducer, b batch.Batch, sequence int64) (log.Appended, error) {
	if p.named == nil {
		a, err := pp.mu.log.Append(b)
		return a, p.explainTxnError(pp, err)
	}
	return p.named.Append(pp.mu.state, p.identity().Epoch, b, sequence)
}
