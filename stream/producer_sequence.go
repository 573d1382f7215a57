package stream

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/runnelmq/runnel/internal/base/usercode"
	"github.com/runnelmq/runnel/internal/broker"
	"github.com/runnelmq/runnel/internal/kafka"
)

func (p *producer) LastSequence(ctx context.Context, tp TopicPartition) (int64, error) {
	ctx = usercode.OrBackground(ctx)
	if p.closed.Load() {
		return 0, kafka.ErrClosed
	}
	if p.named == nil {
		return 0, fmt.Errorf("LastSequence of a producer without a name: %w", kafka.ErrUnsupported)
	}
	bp, err := p.e.b.Catalog.Partition(tp)
	if err != nil {
		return 0, err
	}
	pp, err := p.lookupPartition(bp)
	if err != nil {
		return 0, err
	}
	var c syncCall
	p.flushPartition(pp, &c)
	if err := c.wait(ctx); err != nil {
		return 0, err
	}
	last, err := p.unblockSequences(pp)
	if err == nil {
		err = kafka.Certain(p.e.b.Remote.Await(ctx)) // the caller will not send those records again
	}
	if err != nil {
		return 0, err
	}
	return last, nil
}

// unblockSequences forgets the missed records of a partition, and returns its last sequence.
func (p *producer) unblockSequences(pp *partitionProducer) (int64, error) {
	pp.mu.Lock()
	defer pp.mu.Unlock()
	if err := p.beginAppend(pp); err != nil {
		return 0, err
	}
	defer p.endAppend(pp)
	pp.mu.missed = nil
	p.unplaced.forget(pp.p.TopicPartition())
	return pp.mu.state.LastSequence(), nil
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
	if sequence == 0 || (err == nil && len(*m) == 0) {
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
	case errors.Is(err, kafka.ErrRecordTooLarge) || errors.Is(err, kafka.ErrInvalidRecord):
		if found {
			*m = slices.Delete(*m, i, i+1)
		}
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

// noteAccepted notes that a sequence follows last in the buffer or in the log. pp.mu is held.
func (pp *partitionProducer) noteAccepted(last, sequence int64) {
	pp.mu.passedOver.Accept(last, sequence, pp.p.Topic().PartitionCount())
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

// withoutSequence removes sequence headers that a forwarded record carries from another producer.
func (pp *partitionProducer) withoutSequence(headers []Header) []Header {
	isSequence := func(h Header) bool { return h.Key == broker.SequenceHeader }
	if !slices.ContainsFunc(headers, isSequence) {
		return headers
	}
	return slices.DeleteFunc(slices.Clone(headers), isSequence)
}

// markMissed records that r is not sent, and fails the buffered sequences after it. pp.mu is held.
func (p *producer) markMissed(pp *partitionProducer, r *Record, err error) {
	pp.mu.missed.record(r.Sequence, err)
	p.dropMissed(pp)
}

// dropMissed fails a named producer's buffered records that come after a missed sequence, and recomputes accepted.
func (p *producer) dropMissed(pp *partitionProducer) {
	if len(pp.mu.missed) == 0 {
		return
	}
	a := pp.mu.acc
	a.accepted = 0
	if pp.mu.state != nil {
		a.accepted = pp.mu.state.LastSequence()
	}
	a.eachBuffered(func(b *producerBatch) { a.accepted = b.dropMissed(p, a.accepted) })
}

// dropMissed fails a named producer's records that come after a missed sequence, and duplicates of lost records. last is the
// sequence before the batch. It returns the highest remaining sequence.
func (b *producerBatch) dropMissed(p *producer, last int64) int64 {
	for i := range b.entries {
		e := &b.entries[i]
		if e.sequence == 0 {
			continue
		}
		err := b.pp.mu.missed.checkOrder(e.sequence, last)
		if err == nil && !e.encoded && e.sequence > last {
			err = fmt.Errorf("%s: %w: the original of duplicate sequence %d was lost",
				b.pp.p.TopicPartition(), kafka.ErrPartitionFailed, e.sequence)
		}
		if err != nil {
			b.dropEntry(p, i, err)
			continue
		}
		last = max(last, e.sequence)
	}
	return last
}

// dropAsMissed is dropEntry, and also marks the record's sequence as missed.
func (b *producerBatch) dropAsMissed(p *producer, i int, err error) {
	b.expand()
	if e := &b.entries[i]; e.encoded && !e.dropped {
		b.pp.mu.missed.record(e.sequence, err)
	}
	b.dropEntry(p, i, err)
}

// sequences returns the first and last Record.Sequence that will be appended, or 0 if there is none.
func (b *producerBatch) sequences() (first, last int64) {
	for i := range b.entries {
		e := &b.entries[i]
		if e.sequence == 0 || !e.encoded || e.dropped {
			continue
		}
		if first == 0 {
			first = e.sequence
		}
		last = e.sequence
	}
	return first, last
}

// recordSequences notes the batch's outcome in m for each record that has a sequence.
func (b *producerBatch) recordSequences(m *missedSequences) {
	for i := range b.entries {
		if e := &b.entries[i]; !e.dropped && e.encoded {
			m.record(e.sequence, b.err)
		}
	}
}
