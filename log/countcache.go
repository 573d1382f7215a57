package log

import "sync"

// countInterval is about how many offsets one cached count covers.
const countInterval = 1024

// A cachedCount is the number of records in a range of one segment. The range begins with a batch that holds a multiple of
// countInterval, and ends before the next such batch. Backlog remembers these counts, so that a lag which is asked for
// again and again reads only its two ends. A count cannot go stale: transactions are counted once they are decided, and
// compaction makes new segments.
type cachedCount struct {
	next    int64 // base offset of the next range
	records int64
}

type countKey struct {
	base      int64
	committed bool // aborted records are left out
}

// countCache holds the cached counts of a segment.
type countCache struct {
	mu      sync.Mutex
	counted map[countKey]cachedCount
}

// beginsCount reports whether the batch with these offsets is the first of a cachedCount's range.
func beginsCount(base, last int64) bool {
	return base%countInterval == 0 || base/countInterval != last/countInterval
}

func (c *countCache) add(k countKey, counted cachedCount) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.counted == nil {
		c.counted = map[countKey]cachedCount{}
	}
	c.counted[k] = counted
}

// from joins the counts whose ranges follow each other from k on, as far as they end at or before limit.
func (c *countCache) from(k countKey, limit int64) cachedCount {
	c.mu.Lock()
	defer c.mu.Unlock()
	joined := cachedCount{next: k.base}
	for {
		counted, ok := c.counted[countKey{joined.next, k.committed}]
		if !ok || counted.next > limit {
			return joined
		}
		joined = cachedCount{counted.next, joined.records + counted.records}
	}
}

// countWalk follows one call of Backlog through the ranges, and fills the caches.
type countWalk struct {
	segment *segment // of the range that is being counted; nil: none is
	key     countKey
	before  int64 // the records that the call had counted at the range's start
}

// reach ends the current range and begins the one at base in s. records is the call's count so far.
func (w *countWalk) reach(s *segment, base, records int64) {
	if w.segment == s {
		s.counts.add(w.key, cachedCount{base, records - w.before})
	}
	w.segment = s
	w.key.base = base
	w.before = records
}
