package cluster

import (
	"context"
	"errors"
	"math"
	"slices"

	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/storage/batch"
)

// splitter writes a batch in pieces. It does so if the batch is too large for a slow link, and if the broker has refused it for its
// size or for some of its records, as when the topic's limits have just changed or the client may not read them. The pieces are sent
// one by one, in order. The first piece gets the sequence of the batch.
//
// A batch that has timed out may be in the log, or may still arrive. The broker accepts each sequence once, so it writes either the
// batch or its first piece. If it finds the piece out of sequence, the splitter repeats the whole batch, which the broker recognizes
// and answers with its offset.
type splitter struct {
	delivery *delivery
	rest     []splitRecord // without an outcome
	most     int           // records in the next piece
	bytes    int           // the size of the next piece, unless its first record is larger
	inDoubt  []int         // the numbers of records in the larger pieces that may have taken the present sequence
}

// splitRecord is a record of the batch, whose memory it aliases.
type splitRecord struct {
	batch.Record
	entry int // its index in the batch's entries
}

// split resends the batch in smaller pieces, after d has failed with errTooLargeForLink or an error that isUnwritable. If the broker
// refuses a single record, only that record fails. The returned error applies to the records that are neither written nor refused.
func (d *delivery) split(ctx context.Context, refusal error) error {
	b := d.batch
	s := splitter{delivery: d, most: math.MaxInt32, bytes: math.MaxInt32}
	s.rest = make([]splitRecord, 0, b.builder.Count())
	it := b.builder.Seal(batch.NoProducer()).Iter()
	for i := range b.entries {
		r := splitRecord{entry: i}
		if _, dropped := b.dropped[i]; !dropped && it.Next(&r.Record) {
			s.rest = append(s.rest, r)
		}
	}

	// Later records are checked against the present limits, if those can be read.
	if isUnwritable(refusal) {
		if t, err := d.producer.client.topicAfter(ctx, b.topicPartition().Topic, d.topic); err == nil {
			d.topic = t
		}
	}
	for err := refusal; ; err = d.run(ctx) {
		if isOutOfSequence(err) && len(s.inDoubt) > 0 {
			s.cut(s.inDoubt[0], math.MaxInt32)
			s.inDoubt = s.inDoubt[1:]
			d.staysWhole = true
			continue
		}
		if err = s.settle(err); err != nil || len(s.rest) == 0 {
			return err
		}
		s.cut(s.most, min(s.bytes, s.linkBytes()))
	}
}

// settle applies the outcome of the piece that was sent last. It returns the error that ends the delivery, if any.
func (s *splitter) settle(err error) error {
	d := s.delivery
	n := d.records.Count()
	invalid := slices.DeleteFunc(d.invalid, func(i int32) bool { return i < 0 || int(i) >= n })
	switch {
	case err == nil:
		for i, r := range s.rest[:n] {
			d.markWritten(r.entry, i)
		}
		d.advance()
		s.rest = s.rest[n:]
		s.most = max(s.most, 2*n)
		s.inDoubt = nil
	case errors.Is(err, errTooLargeForLink):
		if d.uncertain {
			s.inDoubt = append(s.inDoubt, n)
		}
	case !isUnwritable(err), d.isCanceled, n == 1 && d.uncertain:
		return err
	case n == 1:
		s.refuse([]int32{0}, err)
	case errors.Is(err, kafka.ErrRecordTooLarge):
		s.bytes = d.records.Len() / 2
		d.topic.lowerBatchBytes(s.bytes)
	case len(invalid) > 0 && !d.uncertain:
		s.refuse(invalid, err)
	default:
		s.most = n / 2
	}
	return nil
}

// refuse fails some records of the last piece.
func (s *splitter) refuse(indexes []int32, err error) {
	b := s.delivery.batch
	b.refusal = err
	for _, i := range indexes {
		b.dropped[s.rest[i].entry] = err
	}
	s.rest = slices.DeleteFunc(s.rest, func(r splitRecord) bool { return b.dropped[r.entry] != nil })
}

// linkBytes returns the size of a piece that suits the link, if it compresses nearly as well as the last.
func (s *splitter) linkBytes() int {
	d := s.delivery
	limit := d.producer.client.links.to(d.leader).up.Limit()
	ratio := max(0.9*float64(d.records.Len())/float64(len(d.data)), 1)
	return int(min(ratio*float64(limit), math.MaxInt32))
}

// cut gives the delivery its next piece. Each has memory of its own, because a request may still refer to the last.
func (s *splitter) cut(maxRecords, maxBytes int) {
	piece := new(batch.Builder)
	piece.Reset(nil)
	for _, r := range s.rest[:min(maxRecords, len(s.rest))] {
		headers := r.AppendHeaders(nil)
		if piece.Count() > 0 && piece.Len()+piece.SizeOf(r.Timestamp, r.Key, r.Value, headers) > maxBytes {
			break
		}
		piece.Append(r.Timestamp, r.Key, r.Value, headers)
	}

	d := s.delivery
	d.records = piece
	d.data = nil
	d.staysWhole = false
	d.recut = d.uncertain
	d.topic = nil // the next attempt is no retry, so it need not reload the topic
}
