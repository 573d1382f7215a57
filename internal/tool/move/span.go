package move

import (
	"encoding/binary"
	"hash/crc32"
	"iter"

	"github.com/runnelmq/runnel/internal/storage/batch"
)

// Span describes the committed records at the source offsets [From, Next).
type Span struct {
	From  int64 `json:"from"`
	Next  int64 `json:"next"`
	Count int64 `json:"count,omitzero"`
	// Runs holds pairs of uvarints: a number of offsets without a record, then a number of consecutive records.
	Runs []byte `json:"runs,omitzero"`
	Sum  uint32 `json:"sum,omitzero"`  // checksum of all records; in the journal, of their copies
	Last uint32 `json:"last,omitzero"` // checksum of the last record, as the source has it
}

// runs yields the ranges [from, to) of offsets that have records. It stops at malformed data.
func (s *Span) runs() iter.Seq2[int64, int64] {
	return func(yield func(from, to int64) bool) {
		for rest := *s; ; {
			from, to, ok := rest.cutRun()
			if !ok || !yield(from, to) {
				return
			}
		}
	}
}

// offsets yields the offset of each record.
func (s *Span) offsets() iter.Seq[int64] {
	return func(yield func(int64) bool) {
		for from, to := range s.runs() {
			for offset := from; offset < to; offset++ {
				if !yield(offset) {
					return
				}
			}
		}
	}
}

// cutRun returns the first run, and moves From and Runs beyond it.
func (s *Span) cutRun() (from, to int64, ok bool) {
	var edges [2]int64
	for i := range edges {
		v, n := binary.Uvarint(s.Runs)
		if n <= 0 || v > uint64(s.Next-s.From) {
			return 0, 0, false
		}
		s.Runs = s.Runs[n:]
		s.From += int64(v)
		edges[i] = s.From
	}
	return edges[0], edges[1], true
}

// countBefore returns the number of records below a source offset.
func (s *Span) countBefore(offset int64) (n int64) {
	for from, to := range s.runs() {
		n += max(from, min(to, offset)) - from
	}
	return n
}

// lastOffset returns the offset of the last record, or 0 if there is none.
func (s *Span) lastOffset() (last int64) {
	for _, to := range s.runs() {
		last = to - 1
	}
	return last
}

// valid reports whether the offsets, the runs and the count agree.
func (s *Span) valid() bool {
	return 0 <= s.From && s.From <= s.Next && s.countBefore(s.Next) == s.Count
}

// spanBuilder builds a Span from records in offset order.
type spanBuilder struct {
	Span
	encoded  int64 // the offset that Runs reaches, less From
	from, to int64 // the open run
}

func (b *spanBuilder) add(offset int64) {
	if offset != b.to {
		b.closeRun()
		b.from = offset
	}
	b.to = offset + 1
	b.Count++
}

// closeRun appends the open run to Runs.
func (b *spanBuilder) closeRun() {
	if b.to > b.from {
		b.Runs = binary.AppendUvarint(b.Runs, uint64(b.from-b.From-b.encoded))
		b.Runs = binary.AppendUvarint(b.Runs, uint64(b.to-b.from))
		b.encoded = b.to - b.From
	}
}

// finish returns the span, which ends before next. records is a batch that begins with those that were added.
func (b *spanBuilder) finish(next int64, records batch.Batch) Span {
	b.closeRun()
	var r batch.Record
	it := records.Iter()
	for range b.Count - 1 {
		it.Skip()
	}
	b.Next = next
	if it.Next(&r) {
		var last batch.Builder
		last.Reset(nil)
		last.AppendRecord(&r, 0)
		b.Sum = checksum(records)
		b.Last = checksum(last.Seal(batch.NoProducer()))
	}
	return b.Span
}

var castagnoli = crc32.MakeTable(crc32.Castagnoli)

// checksum returns a CRC-32C of an uncompressed batch's timestamps, keys, values and headers. It is derived from the batch's own checksum.
func checksum(b batch.Batch) uint32 {
	base := binary.BigEndian.AppendUint64(nil, uint64(b.BaseTimestamp()))
	return crc32.Update(b.RecordsCRC(), castagnoli, base)
}
