package log

import (
	"cmp"
	"math"
	"slices"
	"sort"
)

// Needed is a set of offsets that a GC run must keep: every offset from a given one on, plus ranges below it. The zero value contains
// all offsets.
type Needed struct {
	from   int64
	ranges []Range // ascending, apart from each other, and below from
}

// NewNeeded returns the set of all offsets at or above from, plus the offsets in ranges. The ranges may be in any order and may
// overlap. The result takes ownership of the slice.
func NewNeeded(from int64, ranges []Range) Needed {
	slices.SortFunc(ranges, func(a, b Range) int { return cmp.Compare(a.From, b.From) })
	joined := ranges[:0]
	for _, r := range ranges {
		r.To = min(r.To, from)
		switch last := len(joined) - 1; {
		case r.From >= r.To:
		case last >= 0 && r.From <= joined[last].To:
			joined[last].To = max(joined[last].To, r.To)
		default:
			joined = append(joined, r)
		}
	}
	return Needed{from, joined}
}

// From returns the offset from which on all are needed.
func (n Needed) From() int64 { return n.from }

// Count returns how many of the offsets [from, to) are needed.
func (n Needed) Count(from, to int64) int64 {
	count := max(to-max(from, n.from), 0)
	for _, r := range n.overlapping(from, to) {
		count += min(r.To, to) - max(r.From, from)
	}
	return count
}

// Covers reports whether n has all offsets in [from, to) that other has.
func (n Needed) Covers(other Needed, from, to int64) bool {
	lacks := func(r Range) bool {
		first, end := max(r.From, from), min(r.To, to)
		return first < end && n.Count(first, end) < end-first
	}
	return !lacks(Range{other.from, math.MaxInt64}) && !slices.ContainsFunc(other.overlapping(from, to), lacks)
}

func (n Needed) has(offset int64) bool { return n.Count(offset, offset+1) > 0 }

// overlapping returns the ranges that have offsets in [from, to).
func (n Needed) overlapping(from, to int64) []Range {
	if from >= to {
		return nil
	}
	rest := n.ranges[sort.Search(len(n.ranges), func(i int) bool { return n.ranges[i].To > from }):]
	return rest[:sort.Search(len(rest), func(i int) bool { return rest[i].From >= to })]
}
