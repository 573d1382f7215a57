package move

import (
	"encoding/binary"
	"hash/crc32"
	"iter"

	"github.com/runnelmq/runnel/stream"
)

// Span describes the committed records at the source offsets [From, Next).
type Span struct {
	From  int64 `json:"from"`
	Next  int64 `json:"next"`
	Count int64 `json:"count,omitzero"`
	// Runs holds pairs of uvarints: a number of offsets without a record, then a number of consecutive records.
	Runs []byte `json:"runs,omitzero"`
	Sum  uint32 `json:"sum,omitzero"`  // checksum of all records
	Last uint32 `json:"last,omitzero"` // checksum of the last record
}

// runs yields the ranges [from, to) of offsets that have records. It stops at malformed data.
func (s *Span) runs() iter.Seq2[int64, int64] {
	return func(yield func(from, to int64) bool) {
		for p, at := s.Runs, s.From; len(p) > 0; {
			var edges [2]int64
			for i := range edges {
				v, n := binary.Uvarint(p)
				if n <= 0 || v > uint64(s.Next-at) {
					return
				}
				p, at = p[n:], at+int64(v)
				edges[i] = at
			}
			if !yield(edges[0], edges[1]) {
				return
			}
		}
	}
}

// countBefore returns the number of records below a source offset.
func (s *Span) countBefore(offset int64) (n int64) {
	for from, to := range s.runs() {
		n += max(from, min(to, offset)) - from
	}
	return n
}

func (s *Span) lastOffset() (last int64) {
	for _, to := range s.runs() {
		last = to - 1
	}
	return last
}

func (s *Span) valid() bool {
	return 0 <= s.From && s.From <= s.Next && s.countBefore(s.Next) == s.Count
}

// spanBuilder builds a Span from records in offset order.
type spanBuilder struct {
	Span
	digest   digest
	encoded  int64 // the offset that Runs reaches, less From
	from, to int64 // the open run
}

func (b *spanBuilder) add(r *stream.Record) {
	if r.Offset != b.to {
		b.closeRun()
		b.from = r.Offset
	}
	b.to = r.Offset + 1
	b.Count++
	b.digest.add(r)
}

func (b *spanBuilder) closeRun() {
	if b.to > b.from {
		b.Runs = binary.AppendUvarint(b.Runs, uint64(b.from-b.From-b.encoded))
		b.Runs = binary.AppendUvarint(b.Runs, uint64(b.to-b.from))
		b.encoded = b.to - b.From
	}
}

func (b *spanBuilder) finish(next int64) Span {
	b.closeRun()
	b.Next, b.Sum, b.Last = next, b.digest.sum, crc32.Checksum(b.digest.last, castagnoli)
	return b.Span
}

var castagnoli = crc32.MakeTable(crc32.Castagnoli)

// digest is a CRC-32C of records' timestamps, keys, values and headers. Null and empty differ.
type digest struct {
	sum  uint32
	last []byte // the encoding of the last record
}

func (d *digest) add(r *stream.Record) {
	// franz-go reads timestamps as int64 nanoseconds, which wrap after the year 2262. These wrap the same way.
	p := binary.BigEndian.AppendUint64(d.last[:0], uint64(r.Timestamp.Unix()*1e9+int64(r.Timestamp.Nanosecond())))
	p = appendNullable(appendNullable(p, r.Key), r.Value)
	p = binary.AppendUvarint(p, uint64(len(r.Headers)))
	for _, h := range r.Headers {
		p = append(binary.AppendUvarint(p, uint64(len(h.Key))), h.Key...)
		p = appendNullable(p, h.Value)
	}
	d.sum, d.last = crc32.Update(d.sum, castagnoli, p), p
}

func appendNullable(p, field []byte) []byte {
	if field == nil {
		return append(p, 0)
	}
	return append(binary.AppendUvarint(p, uint64(len(field))+1), field...)
}
