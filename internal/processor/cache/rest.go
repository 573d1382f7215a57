package cache

import (
	"errors"
	"slices"
	"sync/atomic"
	"time"

	"github.com/cockroachdb/pebble/v2"
)

// This file keeps the writes of a quiet cache in proportion to its changes. Each flush makes a table that overlaps all others, so any
// compaction rewrites much of the cache, however little has changed.

const (
	// A timer flushes a quiet cache, so that its files do not miss a tombstone, which the state topic keeps for 15 minutes. The delay
	// is a second for each flushRate bytes of the cache, within these limits.
	flushRate       = 25_000
	leastFlushDelay = time.Minute
	mostFlushDelay  = 10 * time.Minute

	// Pebble compacts only as much as new writes demand, so a quiet cache would keep its old values. It is therefore rewritten once
	// they are one part in deadShare. The delay is a second for each shrinkRate bytes, but at least leastShrinkDelay.
	deadShare        = 4
	shrinkRate       = 100_000
	leastShrinkDelay = 10 * time.Minute
	// leastShrinkBytes is the size below which a rewrite gains too little.
	leastShrinkBytes = 256 << 10
	// It is also rewritten once reads have lost about as much time as that takes. A look into one more table takes as long as it
	// takes to rewrite bytesPerLook.
	bytesPerLook = 16
	// deadSamples is about how many old values a flush looks up. Shards flush less at a time, and so share them, down to
	// leastDeadSamples.
	deadSamples      = 256
	leastDeadSamples = 16
)

// alarm calls a function once, some time after the first call of set since it last ran. It is safe for concurrent use.
type alarm struct {
	timer *time.Timer
	isSet atomic.Bool
}

func newAlarm(fn func()) *alarm {
	a := new(alarm)
	a.timer = time.AfterFunc(time.Hour, func() {
		a.isSet.Store(false)
		fn()
	})
	a.timer.Stop()
	return a
}

func (a *alarm) set(delay func() time.Duration) {
	if !a.isSet.Swap(true) {
		a.timer.Reset(delay())
	}
}

// hurry makes the call come in a moment, even if it is set for later.
func (a *alarm) hurry() {
	a.isSet.Store(true)
	a.timer.Reset(time.Millisecond)
}

func (c *pebbleCache) flushDelay() time.Duration {
	return min(max(time.Duration(Size(c.fs, c.dir)/flushRate)*time.Second, leastFlushDelay), mostFlushDelay)
}

func (c *pebbleCache) shrinkDelay() time.Duration {
	return max(time.Duration(Size(c.fs, c.dir)/shrinkRate)*time.Second, leastShrinkDelay)
}

// countDead estimates the stored bytes that a buffer is about to replace or delete.
func (c *pebbleCache) countDead(b buffer) error {
	samples := max(c.Budget().Share(deadSamples), leastDeadSamples)
	for _, r := range b {
		step := max(len(r.places)*len(b)/samples, 1)
		for i := 0; i < len(r.places); i += step {
			key := r.key(i)
			old, closer, err := c.db.Get([]byte(key))
			if errors.Is(err, pebble.ErrNotFound) {
				continue
			}
			if err != nil {
				return err
			}
			c.deadBytes.Add(int64(len(key)+len(old)) * int64(min(step, len(r.places)-i)))
			_ = closer.Close() // it only releases memory
		}
	}
	return nil
}

// weighFlushes lets compactions run unless the tables that wait for one are few, and small beside the rest.
func (c *pebbleCache) weighFlushes() {
	m := c.db.Metrics()
	waiting := m.Levels[0]
	worthwhile := min(m.Total().TablesSize/deadShare, int64(c.Budget().Share(flushBytes))/deadShare)
	isTrickling := waiting.TablesSize < worthwhile && waiting.Sublevels <= maxSmallFiles
	c.isTrickling.Store(isTrickling)
	if !isTrickling {
		waiting.Sublevels = 0 // pebble decides when to merge them
	}
	c.smallTables.Store(int64(waiting.Sublevels))
	c.looksPerRewrite.Store(m.Total().TablesSize / bytesPerLook)
}

// countRead notes that a read has had to look into the small tables of a quiet cache.
func (c *pebbleCache) countRead() {
	tables := c.smallTables.Load()
	if tables == 0 {
		return
	}
	c.shrinker.set(c.shrinkDelay)
	// With more tables than a busy cache has, reads are several times slower. The one that reaches the limit then ends the delay.
	excess := c.extraLooks.Add(tables) - c.looksPerRewrite.Load()
	if tables > maxFlushes && 0 <= excess && excess < tables {
		c.shrinker.hurry()
	}
}

// isMuchDead compares the dead bytes with all keys and values in the tables, both before compression.
func (c *pebbleCache) isMuchDead(size int64) (bool, error) {
	dead := c.deadBytes.Load()
	if size < leastShrinkBytes || dead < size/deadShare {
		return false, nil
	}
	levels, err := c.db.SSTables(pebble.WithProperties())
	var stored uint64
	for _, table := range slices.Concat(levels...) {
		stored += table.Properties.RawKeySize + table.Properties.RawValueSize
	}
	return dead >= int64(stored)/deadShare, err
}

// shrink merges all tables if that is worthwhile. While the disk lacks the room for it, it tries again later.
func (c *pebbleCache) shrink() {
	_ = c.use(func() error { // an error ends the cache
		if err := c.flush(); err != nil {
			return err
		}
		size := Size(c.fs, c.dir)
		isMuchDead, err := c.isMuchDead(size)
		slowsReads := c.smallTables.Load() > 0 && c.extraLooks.Load() >= c.looksPerRewrite.Load()
		switch {
		case err != nil:
			return err
		case !isMuchDead && !slowsReads:
			return nil
		case c.room() < size: // the pieces mostly need far less, but a failure would end the cache
			c.shrinker.set(c.shrinkDelay)
			return nil
		}
		return c.compactAll()
	})
}
