package move

import (
	"testing"

	"github.com/runnelmq/runnel/internal/storage/jobtable"
	"github.com/runnelmq/runnel/internal/test/kit"
)

// The map finds the copy of each record, also in chunks with many gaps, and gives no other offset one.
func TestOffsetMap(t *testing.T) {
	rand := kit.Rand(t)
	var p partitionState
	copies := map[int64]int64{}
	var offset int64
	for range 10 {
		b := spanBuilder{From: offset}
		for range rand.IntN(3) * 10 * indexedRuns {
			if rand.IntN(2) == 0 {
				copies[offset] = p.checkedOffset + b.Count
				b.add(offset)
			}
			offset++
		}
		b.closeRun()
		b.Next = offset
		p.chunks = append(p.chunks, placedSpan{Span: b.Span, base: p.checkedOffset})
		p.checkedOffset += b.Count + rand.Int64N(2) // a marker
		offset += rand.Int64N(2)
	}

	offsets := p.offsetMap()
	for source := range offset + 2 {
		want, ok := copies[source]
		if !ok {
			want = jobtable.NoRecord + source
		}
		kit.Eq(t, "the job's offset", offsets.Of(source), want)
		kit.Eq(t, "the next record's", offsets.AtOrAfter(source), p.translate(source))
	}
}
