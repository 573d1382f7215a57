package log

import (
	"testing"

	"github.com/runnelmq/runnel/internal/test/kit"
)

// A set made of ranges that overlap, touch, are empty or reach past its start agrees with a table of the offsets.
func TestNeededAsATable(t *testing.T) {
	const offsets = 24
	r := kit.Rand(t)
	draw := func() (Needed, [offsets]bool) {
		var table [offsets]bool
		var ranges []Range
		from := r.Int64N(offsets + 1)
		for range r.IntN(6) {
			first := r.Int64N(offsets)
			ranges = append(ranges, Range{first, first + r.Int64N(6)})
		}
		for o := range int64(offsets) {
			table[o] = o >= from
			for _, x := range ranges {
				table[o] = table[o] || x.From <= o && o < x.To
			}
		}
		return NewNeeded(from, ranges), table
	}
	for range kit.Rounds(2000, 200_000) {
		a, inA := draw()
		b, inB := draw()
		from, to := r.Int64N(offsets), r.Int64N(offsets+1)
		count, covers := int64(0), true
		for o := from; o < to; o++ {
			if inA[o] {
				count++
			}
			covers = covers && (inA[o] || !inB[o])
		}
		if a.Count(from, to) != count || a.Covers(b, from, to) != covers {
			t.Fatalf("%v and %v in [%d, %d): want the count %d, and covers %v", a, b, from, to, count, covers)
		}
	}
}
