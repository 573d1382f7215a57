package log

import "sync"

// countInterval is about how many offsets one cached count covers.
const countInterval = 1024

// A cachedCount is the number of records in a range of one segment. The range begins with a batch that holds a multiple of
// countInterval, and ends before the next such batch. Backlog caches these counts, so that repeated queries for a consumer's lag read
// only the two ends of the backlog. A count cannot go stale: transactions are counted once they are decided, and compaction makes new
// segments.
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

// from adds up the counts of consecutive ranges, starting at k. It stops at the first range that is not cached or ends after limit.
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

// countWalk tracks the range that one call of Backlog is counting, and caches the count when the range is complete.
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
