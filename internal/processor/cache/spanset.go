package cache

import (
	"strings"

	"github.com/google/btree"
)

// SpanSet is a set of keys that is made of spans. The zero value is empty. It is not safe for concurrent use.
type SpanSet struct {
	tree  *btree.BTreeG[Span] // sorted by From; no two spans overlap or touch
	bytes int
}

// Bytes returns about how much memory the set takes.
func (s *SpanSet) Bytes() int { return s.bytes }

// clone takes constant time. Another goroutine may use the result.
func (s *SpanSet) clone() SpanSet {
	if s.bytes == 0 {
		return SpanSet{}
	}
	return SpanSet{s.tree.Clone(), s.bytes}
}

// Lead returns the longest first part of a span, in its direction, that is either all inside the set or all outside.
func (s *SpanSet) Lead(span Span) (part Span, isInside bool) {
	part = span
	if span.IsBackward {
		last := s.lastBelow(span.To)
		if last.To >= span.To {
			part.From = max(span.From, last.From)
			return part, true
		}
		part.From = max(span.From, last.To)
		return part, false
	}

	if around := s.lastUpTo(span.From); around.To > span.From {
		part.To = min(span.To, around.To)
		return part, true
	}
	if next := s.firstFrom(span.From); !next.IsEmpty() {
		part.To = min(span.To, next.From)
	}
	return part, false
}

// Add adds the keys of a span.
func (s *SpanSet) Add(span Span) {
	if span.IsEmpty() {
		return
	}
	for {
		other := s.lastUpTo(span.To)
		if other.IsEmpty() || other.To < span.From {
			break
		}
		s.delete(other)
		span = Span{From: min(span.From, other.From), To: max(span.To, other.To)}
	}
	s.insert(span)
}

// cut removes the keys from first to last, which must be inside one span of the set.
func (s *SpanSet) cut(first, last string) {
	around := s.lastUpTo(first)
	s.delete(around)
	s.insert(Span{From: around.From, To: strings.Clone(first)})
	s.insert(Span{From: last + "\x00", To: around.To})
}

func spanSize(span Span) int { return PairSize(span.From, nil) + len(span.To) }

func (s *SpanSet) insert(span Span) {
	if span.IsEmpty() {
		return
	}
	if s.tree == nil {
		const degree = 16
		s.tree = btree.NewG(degree, func(a, b Span) bool { return a.From < b.From })
	}
	s.tree.ReplaceOrInsert(span)
	s.bytes += spanSize(span)
}

func (s *SpanSet) delete(span Span) {
	s.tree.Delete(span)
	s.bytes -= spanSize(span)
}

// lastUpTo returns the last span that begins at a key or below, or an empty one.
func (s *SpanSet) lastUpTo(key string) (found Span) {
	if s.tree != nil {
		s.tree.DescendLessOrEqual(Span{From: key}, func(span Span) bool {
			found = span
			return false
		})
	}
	return found
}

// lastBelow returns the last span that begins below a key, or an empty one.
func (s *SpanSet) lastBelow(key string) (found Span) {
	if s.tree != nil {
		s.tree.DescendLessOrEqual(Span{From: key}, func(span Span) bool {
			if span.From < key {
				found = span
			}
			return found.IsEmpty()
		})
	}
	return found
}

// firstFrom returns the first span that begins at a key or above, or an empty one.
func (s *SpanSet) firstFrom(key string) (found Span) {
	if s.tree != nil {
		s.tree.AscendGreaterOrEqual(Span{From: key}, func(span Span) bool {
			found = span
			return false
		})
	}
	return found
}
