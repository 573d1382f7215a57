package log

import "github.com/google/btree"

// segmentList is an immutable snapshot of the segments, ordered by base offset.
type segmentList struct {
	// tree hides the type that segmentTreeOf returns. For each package, Go compiles all methods of every generic type that the
	// package can reach, even through unexported fields (golang/go#56718), so each package of a user would compile the B-tree.
	tree   any
	active *segment // nil before the first append
}

func segmentTreeOf(r *segmentList) *btree.BTreeG[segmentEntry] {
	return r.tree.(*btree.BTreeG[segmentEntry])
}

// segmentEntry keys a segment by its base offset, so that a lookup need not allocate a segment.
type segmentEntry struct {
	base int64
	s    *segment
}

func newSegmentList() *segmentList {
	less := func(a, b segmentEntry) bool { return a.base < b.base }
	// Lists change too seldom to keep nodes for the next change.
	return &segmentList{tree: btree.NewWithFreeListG(8, less, btree.NewFreeListG[segmentEntry](0))}
}

// with returns a segment list that also has s, as its active segment.
func (r *segmentList) with(s *segment) *segmentList {
	t := segmentTreeOf(r).Clone()
	t.ReplaceOrInsert(segmentEntry{s.base, s})
	return &segmentList{tree: t, active: s}
}

// without returns a segment list that lacks these sealed segments.
func (r *segmentList) without(gone []*segment) *segmentList {
	t := segmentTreeOf(r).Clone()
	for _, s := range gone {
		t.Delete(segmentEntry{base: s.base})
	}
	return &segmentList{tree: t, active: r.active}
}

// swapped returns a segment list in which s replaces these sealed segments.
func (r *segmentList) swapped(old []*segment, s *segment) *segmentList {
	next := r.without(old)
	segmentTreeOf(next).ReplaceOrInsert(segmentEntry{s.base, s})
	return next
}

func (r *segmentList) len() int { return segmentTreeOf(r).Len() }

// each calls fn with the segments, oldest first.
func (r *segmentList) each(fn func(s *segment)) {
	segmentTreeOf(r).Ascend(func(p segmentEntry) bool { fn(p.s); return true })
}

// first returns the oldest segment, or nil.
func (r *segmentList) first() *segment {
	p, _ := segmentTreeOf(r).Min()
	return p.s
}

// at returns the segment with this base offset, or nil.
func (r *segmentList) at(base int64) *segment {
	p, _ := segmentTreeOf(r).Get(segmentEntry{base: base})
	return p.s
}

// has reports whether s itself is in the segment list.
func (r *segmentList) has(s *segment) bool { return r.at(s.base) == s }

// same reports whether o has the same segments.
func (r *segmentList) same(o *segmentList) bool {
	same := r.len() == o.len()
	r.each(func(s *segment) { same = same && o.has(s) })
	return same
}

// find returns the segment that holds offset: the last whose base is not above it.
func (r *segmentList) find(offset int64) (s *segment) {
	if r.active != nil && r.active.base <= offset {
		return r.active
	}
	segmentTreeOf(r).DescendLessOrEqual(segmentEntry{base: offset}, func(p segmentEntry) bool { s = p.s; return false })
	return s
}

// before returns the segment n places before the one with this base offset, or nil.
func (r *segmentList) before(base int64, n int) (s *segment) {
	segmentTreeOf(r).DescendLessOrEqual(segmentEntry{base: base}, func(p segmentEntry) bool {
		if n--; n < 0 {
			s = p.s
		}
		return s == nil
	})
	return s
}

// after returns the segment after the one with this base offset, or nil.
func (r *segmentList) after(base int64) (s *segment) {
	segmentTreeOf(r).AscendGreaterOrEqual(segmentEntry{base: base + 1}, func(p segmentEntry) bool { s = p.s; return false })
	return s
}

// sealed returns the segments before the active one, oldest first.
func (r *segmentList) sealed() []*segment {
	ss := make([]*segment, 0, r.len())
	r.each(func(s *segment) {
		if s != r.active {
			ss = append(ss, s)
		}
	})
	return ss
}
