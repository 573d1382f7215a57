package cache

import (
	"slices"
	"strings"
)

const (
	// leastGapSteps is how many steps between two values make a scan note a gap.
	leastGapSteps = 16
	// stepsPerJump is what a jump over a gap counts for, so that gaps with only deleted keys between them become one.
	stepsPerJump = 4
	// maxInnerGaps is how many parts of a gap are kept between the values that it gets at once.
	maxInnerGaps = 32
	// maxGapBytes bounds the gaps. Beyond it they are forgotten, and scans find those again that still matter.
	maxGapBytes = 2 << 20
)

// gaps are spans in which no key has a value. A deleted key stays until a compaction, and a scan must step over it. So a scan that
// has passed many notes the gap, and later scans jump over it.
type gaps struct{ SpanSet }

func (g *gaps) add(span Span) {
	g.forgetIfLarge()
	g.Add(span)
}

func (g *gaps) forgetIfLarge() {
	if g.Bytes() > maxGapBytes {
		*g = gaps{}
	}
}

// fill takes the keys out of the gaps to which a span of a buffer gives values.
func (g *gaps) fill(b buffer, span Span) {
	g.forgetIfLarge()
	if g.Bytes() == 0 {
		return
	}
	span.IsBackward = false
	var changes cursor
	for changes.seek(b, span); changes.isValid; {
		if changes.isDeletion {
			changes.next()
			continue
		}
		part, isGap := g.Lead(Span{From: changes.key, To: span.To})
		var keys []string
		for ; changes.isValid && changes.key < part.To; changes.next() {
			if isGap && !changes.isDeletion {
				keys = append(keys, changes.key)
			}
		}
		if isGap {
			g.split(keys)
		}
	}
}

// split takes sorted keys out of one gap. Between them it keeps the widest parts, which most likely have the deleted keys.
func (g *gaps) split(keys []string) {
	type inner struct{ next, sharedBytes int } // the part before keys[next]
	var parts []inner
	for i := 1; i < len(keys); i++ {
		parts = append(parts, inner{i, sharedBytes(keys[i-1], keys[i])})
	}
	slices.SortFunc(parts, func(a, b inner) int { return a.sharedBytes - b.sharedBytes })

	g.cut(keys[0], keys[len(keys)-1])
	for _, part := range parts[:min(len(parts), maxInnerGaps)] {
		g.insert(Span{From: keys[part.next-1] + "\x00", To: strings.Clone(keys[part.next])})
	}
}

// sharedBytes returns the length of the prefix that two keys have in common.
func sharedBytes(a, b string) (n int) {
	for n < min(len(a), len(b)) && a[n] == b[n] {
		n++
	}
	return n
}

// noteGap lets this snapshot and later ones jump over a span in which it has found no value.
func (s *snapshot) noteGap(span Span) {
	s.gaps.add(span)
	c := s.cache
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.mu.flushes == s.flushes { // so all that has changed since the snapshot is still in the buffer
		c.mu.gaps.add(span)
		c.mu.gaps.fill(c.mu.buffer, span)
	}
}
