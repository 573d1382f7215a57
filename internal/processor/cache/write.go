package cache

import (
	"context"
	"slices"

	"github.com/runnelmq/runnel/internal/base/chans"
)

const (
	// flushBytes is how many bytes of changes are applied between two flushes. It bounds the buffer, and also what a crash loses, which
	// the next start reads from the log.
	flushBytes = 12 << 20
	// Deletions are flushed sooner if they take more than leastDeletedBytes, and more than the state. So a small state takes little
	// memory, however many keys come and go.
	leastDeletedBytes = 512 << 10
)

func (c *pebbleCache) Apply(changes *Batch) error {
	return c.use(func() error {
		if len(changes.places) == 0 {
			return nil
		}
		isFull := c.addToBuffer(changes.run())
		c.flusher.set(c.flushDelay)
		c.shrinker.set(c.shrinkDelay)
		if isFull {
			return c.startFlush()
		}
		return nil
	})
}

// addToBuffer shows a run to later reads. It reports whether a flush is due.
func (c *pebbleCache) addToBuffer(r *run) (isFull bool) {
	c.open.Lock()
	defer c.open.Unlock()
	c.open.buffer = c.open.buffer.with(r)
	c.open.applied += r.size()

	c.mu.Lock()
	defer c.mu.Unlock()
	frozen := c.mu.buffer[len(c.mu.buffer)-c.mu.frozen:]
	c.mu.buffer = slices.Concat(c.open.buffer, frozen)
	c.mu.gaps.fill(buffer{r}, allKeys)

	all, deletions := c.open.buffer.size()
	stateBytes := c.mu.storedBytes + int64(all-deletions)
	return c.open.applied >= c.Budget().Share(flushBytes) || int64(deletions) > max(leastDeletedBytes, stateBytes/2)
}

func (c *pebbleCache) Flush() error { return c.use(c.flush) }

// flush writes the buffer to a file.
func (c *pebbleCache) flush() error {
	if err := c.freeze(); err != nil {
		return err
	}
	defer c.flushing.Unlock()
	if err := c.writeFrozen(); err != nil {
		return err
	}

	// The memtable is empty. But until it has been flushed, pebble keeps the write-ahead log of each Open, and copies an empty manifest.
	flushed, err := c.db.AsyncFlush()
	if err != nil {
		return err
	}
	_ = chans.Await(c.ctx, flushed) // the cause says more
	return context.Cause(c.ctx)
}

// startFlush writes the buffer in the background. It waits for the flush before.
func (c *pebbleCache) startFlush() error {
	if err := c.freeze(); err != nil {
		return err
	}
	go func() {
		defer c.flushing.Unlock()
		_ = c.use(c.writeFrozen) // an error ends the cache
	}()
	return nil
}

// freeze takes c.flushing, and keeps the present runs from being merged with later ones.
func (c *pebbleCache) freeze() error {
	if err := c.flushing.LockWithin(c.ctx); err != nil {
		return err
	}
	c.open.Lock()
	defer c.open.Unlock()
	c.open.buffer = nil
	c.open.applied = 0

	c.mu.Lock()
	defer c.mu.Unlock()
	c.mu.frozen = len(c.mu.buffer)
	return nil
}

// writeFrozen gives the frozen runs to pebble. The caller holds c.flushing.
func (c *pebbleCache) writeFrozen() error {
	c.mu.Lock()
	frozen := c.mu.buffer[len(c.mu.buffer)-c.mu.frozen:]
	c.mu.Unlock()
	if err := c.countDead(frozen); err != nil {
		return err
	}
	if err := c.ingest(frozen); err != nil {
		return err
	}
	c.weighFlushes()
	c.compactions.GrantWaiting()
	storedBytes := Size(c.fs, c.dir)

	c.mu.Lock()
	c.mu.buffer = slices.Concat(c.mu.buffer[:len(c.mu.buffer)-c.mu.frozen]) // a copy, which lets go of the frozen runs
	c.mu.frozen = 0
	c.mu.flushes++
	c.mu.storedBytes = storedBytes
	c.mu.Unlock()
	return context.Cause(c.ctx)
}
