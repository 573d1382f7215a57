package log

import "sync"

// stretchOffsets is about the length of a stretch.
const stretchOffsets = 1024

// A stretch is the batches of one segment from one that holds a multiple of stretchOffsets up to the next such batch.
// Backlog remembers how many records it has counted in each, so that a lag which is asked for again and again reads only
// its two ends. A count cannot go stale: transactions are counted once they are decided, and compaction makes new
// segments.
type stretch struct {
	next    int64 // base offset of the next stretch
	records int64
}

type stretchKey struct {
	base      int64
	committed bool // aborted records are left out
}

// stretches holds the counted stretches of a segment.
type stretches struct {
	mu      sync.Mutex
	counted map[stretchKey]stretch
}

// beginsStretch reports whether the batch with these offsets is the first of a stretch.
func beginsStretch(base, last int64) bool {
	return base%stretchOffsets == 0 || base/stretchOffsets != last/stretchOffsets
}

func (s *stretches) add(k stretchKey, counted stretch) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.counted == nil {
		s.counted = map[stretchKey]stretch{}
	}
	s.counted[k] = counted
}

// from joins the counted stretches that follow each other from k on, as far as they end at or before limit.
func (s *stretches) from(k stretchKey, limit int64) stretch {
	s.mu.Lock()
	defer s.mu.Unlock()
	joined := stretch{next: k.base}
	for {
		counted, ok := s.counted[stretchKey{joined.next, k.committed}]
		if !ok || counted.next > limit {
			return joined
		}
		joined = stretch{counted.next, joined.records + counted.records}
	}
}

// stretchWalk follows one call of Backlog through the stretches.
type stretchWalk struct {
	segment *segment // of the stretch that is being counted; nil: none is
	key     stretchKey
	before  int64 // the records that the call had counted at its start
}

// reach ends the current stretch and begins the one at base in s. records is the call's count so far.
func (w *stretchWalk) reach(s *segment, base, records int64) {
	if w.segment == s {
		s.stretches.add(w.key, stretch{base, records - w.before})
	}
	w.segment = s
	w.key.base = base
	w.before = records
}
