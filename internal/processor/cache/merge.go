package cache

import (
	"cmp"
	"slices"
	"strings"
)

// Merge scans several readers as one. It yields a key once for each reader that has it. It is for one goroutine at a time.
type Merge struct {
	readers []Reader
	// rest is what the last Scan has left. A Scan of that span continues with what was read ahead.
	rest  Span
	heads []*mergeHead // in the order in which they yield
}

// mergeHead is what one reader has still to yield.
type mergeHead struct {
	reader int
	pairs  []Pair
	unread Span
}

// Merged is a pair with the index of its reader.
type Merged struct {
	Pair
	Reader int
}

// NewMerge returns the merge of readers that do not change.
func NewMerge(readers []Reader) *Merge { return &Merge{readers: readers} }

// Scan is Reader.Scan, but passes limit rather than stop between the pairs of one key.
func (m *Merge) Scan(span Span, limit int) (pairs []Merged, rest Span, _ error) {
	limitEach := limit/len(m.readers) + 1
	isContinued := span == m.rest && !span.IsEmpty()
	m.rest = Span{}
	if !isContinued {
		m.heads = nil
		for i := range m.readers {
			if err := m.insert(&mergeHead{reader: i, unread: span}, limitEach, span.IsBackward); err != nil {
				return nil, rest, err
			}
		}
	}

	for size, last := 0, ""; len(m.heads) > 0; {
		head := m.heads[0]
		next := head.pairs[0]
		if (len(pairs) >= limit || size >= ScanBytes) && next.Key != last {
			m.rest = span.After(last)
			break
		}
		pairs = append(pairs, Merged{next, head.reader})
		size += len(next.Key) + len(next.Value)
		last = next.Key

		head.pairs = head.pairs[1:]
		m.heads = slices.Delete(m.heads, 0, 1)
		if err := m.insert(head, limitEach, span.IsBackward); err != nil {
			return nil, rest, err
		}
	}
	return pairs, m.rest, nil
}

// insert puts a head in its place, unless its reader has no further pair.
func (m *Merge) insert(head *mergeHead, limit int, isBackward bool) (err error) {
	for len(head.pairs) == 0 {
		if head.unread.IsEmpty() {
			return nil
		}
		if head.pairs, head.unread, err = m.readers[head.reader].Scan(head.unread, limit); err != nil {
			return err
		}
	}
	place, _ := slices.BinarySearchFunc(m.heads, head, func(a, b *mergeHead) int {
		if isBackward {
			a, b = b, a
		}
		return cmp.Or(strings.Compare(a.pairs[0].Key, b.pairs[0].Key), a.reader-b.reader)
	})
	m.heads = slices.Insert(m.heads, place, head)
	return nil
}
