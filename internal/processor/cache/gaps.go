package cache

const (
	// leastGapSteps is how many steps between two values make a scan note a gap.
	leastGapSteps = 16
	// stepsPerJump is what a jump over a gap counts for, so that gaps with only deleted keys between them become one.
	stepsPerJump = 4
	// A gap that gets maxCuts values at once is not split at each. It keeps only what is before the first and after the last.
	maxCuts = 16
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
		keys := make([]string, 0, maxCuts) // the first that get values in part
		last := ""
		for ; changes.isValid && changes.key < part.To; changes.next() {
			if isGap && !changes.isDeletion {
				last = changes.key
				if len(keys) < maxCuts {
					keys = append(keys, last)
				}
			}
		}
		if len(keys) == maxCuts {
			g.cut(keys[0], last)
			continue
		}
		for _, key := range keys {
			g.cut(key, key)
		}
	}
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
