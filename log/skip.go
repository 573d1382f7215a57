package log

import (
	"cmp"
	"slices"
)

// Range is a range of offsets, To exclusive.
type Range struct{ From, To int64 }

// Skip lets readers silently skip damage within r. Intact batches in r are still read.
func (l *Log) Skip(r Range) {
	l.mu.Lock()
	defer l.mu.Unlock()
	rs := append(slices.Clone(*l.skips.Load()), r)
	l.setSkips(rs)
}

// setSkips stores the ranges in order, and merges those that touch.
func (l *Log) setSkips(rs []Range) {
	slices.SortFunc(rs, func(a, b Range) int { return cmp.Compare(a.From, b.From) })
	var out []Range
	for _, r := range rs {
		if n := len(out); n > 0 && r.From <= out[n-1].To {
			out[n-1].To = max(out[n-1].To, r.To)
		} else {
			out = append(out, r)
		}
	}
	l.skips.Store(&out)
}

// Skipped reports whether readers skip damage in [from, to).
func (l *Log) Skipped(from, to int64) bool {
	for _, r := range *l.skips.Load() {
		if r.From <= from && to <= r.To {
			return true
		}
	}
	return false
}
