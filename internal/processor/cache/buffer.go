package cache

import (
	"slices"
	"strings"
)

// maxMergeBytes bounds the time that one merge adds to Apply.
const maxMergeBytes = 4 << 20

// buffer has the changes that pebble does not have yet, from the newest run to the oldest. It is replaced, and never changed.
//
// It takes the place of pebble's memtable, which keeps each value that a key has had. There a busy key would fill the memory, and
// slow down each scan that passes it.
type buffer []*run

// with returns the buffer with a further run. It merges runs of similar size, so that there are few.
func (b buffer) with(newest *run) buffer {
	for len(b) > 0 && b[0].size() <= 2*newest.size() && b[0].size()+newest.size() <= maxMergeBytes {
		newest = mergeRuns(newest, b[0])
		b = b[1:]
	}
	return slices.Concat(buffer{newest}, b)
}

// size returns the bytes of all changes, and those of the deletions among them.
func (b buffer) size() (all, deletions int) {
	for _, r := range b {
		all += r.size()
		deletions += r.deletedBytes
	}
	return all, deletions
}

// get returns a copy of a key's value, which is nil after a deletion, and whether the buffer has a change of the key.
func (b buffer) get(key string) (value []byte, isChanged bool) {
	for _, r := range b {
		i := r.search(key)
		if i == len(r.places) || r.key(i) != key {
			continue
		}
		if c := r.change(i); !c.isDeletion {
			value = []byte(c.value)
		}
		return value, true
	}
	return nil, false
}

// cursor visits the latest change of each key that a buffer has in a span.
type cursor struct {
	change       // the present one
	isValid bool // false at the end

	span  Span
	step  int    // 1, or -1 for a span that goes backward
	heads []head // of the runs that have more keys in the span, from the newest on
}

// head is the next change of a run.
type head struct {
	run   *run
	index int
	key   string
}

// seek moves the cursor to the first change in a span of a buffer.
func (c *cursor) seek(b buffer, span Span) {
	c.span = span
	c.step = 1
	if span.IsBackward {
		c.step = -1
	}
	c.heads = c.heads[:0]
	for _, r := range b {
		h := head{run: r}
		if span.IsBackward {
			h.index = r.search(span.To) - 1
		} else {
			h.index = r.search(span.From)
		}
		if h.load() && span.Contains(h.key) {
			c.heads = append(c.heads, h)
		}
	}
	c.next()
}

// load reads the key at the head's index. It reports false if the run has ended.
func (h *head) load() bool {
	if h.index < 0 || h.index >= len(h.run.places) {
		return false
	}
	h.key = h.run.key(h.index)
	return true
}

func (c *cursor) next() {
	if len(c.heads) == 0 {
		c.isValid = false
		return
	}
	first := 0
	for i := 1; i < len(c.heads); i++ {
		order := c.step * strings.Compare(c.heads[i].key, c.heads[first].key)
		if order < 0 {
			first = i
		} else if order == 0 && !c.advance(i) { // a newer run has replaced this change
			i--
		}
	}
	c.change = c.heads[first].run.change(c.heads[first].index)
	c.isValid = c.span.Contains(c.key)
	c.advance(first)
}

// advance moves a head on. At the end of its run, it removes the head and reports false.
func (c *cursor) advance(i int) bool {
	c.heads[i].index += c.step
	if c.heads[i].load() {
		return true
	}
	c.heads = slices.Delete(c.heads, i, i+1)
	return false
}
