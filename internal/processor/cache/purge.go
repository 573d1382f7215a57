package cache

import (
	"context"
	"slices"
	"strings"
	"time"

	"github.com/runnelmq/runnel/internal/base/chans"
)

// purgeInterval is how often Purge looks at its progress, of which pebble gives no notice.
const purgeInterval = 10 * time.Millisecond

func (c *pebbleCache) Purge() error {
	var tables []string
	err := c.use(func() (err error) {
		if err := c.compactAll(); err != nil {
			return err
		}
		tables, err = c.guard.List(c.dir)
		return err
	})

	// Snapshots keep the files that the compaction has replaced, and pebble deletes them in the background.
	for pause := purgeInterval; err == nil; pause = min(2*pause, time.Second) {
		err = c.use(func() (err error) {
			tables, err = c.withoutLiveTables(tables)
			return err
		})
		if err == nil && len(tables) == 0 {
			break
		}
		chans.Sleep(c.ctx, pause)
	}
	return err
}

// pieceBytes is about how much of the last level compactAll rewrites at a time. The old and the new tables of a piece exist side by side.
const pieceBytes = 32 << 20

// compactAll merges all tables.
func (c *pebbleCache) compactAll() error {
	if err := c.flush(); err != nil {
		return err
	}
	c.forced.Add(1)
	defer c.forced.Add(-1)
	defer c.weighFlushes()
	c.deadBytes.Store(0)
	c.extraLooks.Store(0)
	if err := c.coverFlushes(); err != nil {
		return err
	}
	levels, err := c.db.SSTables()
	if err != nil {
		return err
	}
	var bytes uint64
	for _, table := range levels[len(levels)-1] {
		if bytes >= pieceBytes {
			bytes = 0
			if err := c.compactUpTo(table.Smallest.UserKey); err != nil {
				return err
			}
		}
		bytes += table.Size
	}
	return c.compactUpTo([]byte(allKeys.To))
}

// coverFlushes puts a table without changes above the others of a large cache. A flush may lie right above the last level and span all of
// it, so that it would be merged in one piece. Merging the new table into it first cuts it along the tables below.
func (c *pebbleCache) coverFlushes() error {
	if Size(c.fs, c.dir) < pieceBytes {
		return nil
	}
	if err := c.flushing.LockWithin(c.ctx); err != nil {
		return err
	}
	defer c.flushing.Unlock()
	return c.ingestTable(nil)
}

// compactUpTo merges the tables that have keys up to one. It gives up only when the cache ends, since pebble panics if it later grants
// a cancelled compaction.
func (c *pebbleCache) compactUpTo(key []byte) error {
	done := make(chan error, 1)
	go func() { done <- c.db.Compact(c.ctx, []byte(lowestKey), key, false) }()
	for {
		select {
		case err := <-done:
			if c.ctx.Err() != nil {
				return context.Cause(c.ctx)
			}
			return err
		case <-time.After(purgeInterval):
			c.compactions.GrantWaiting()
		}
	}
}

// withoutLiveTables filters names down to the table files that still exist, and are no longer part of the database.
func (c *pebbleCache) withoutLiveTables(names []string) ([]string, error) {
	levels, err := c.db.SSTables()
	if err != nil {
		return nil, err
	}
	isLive := map[string]bool{}
	for _, table := range slices.Concat(levels...) {
		isLive[table.BackingSSTNum.String()+".sst"] = true
	}
	present, err := c.guard.List(c.dir)
	return slices.DeleteFunc(names, func(name string) bool {
		return !strings.HasSuffix(name, ".sst") || isLive[name] || !slices.Contains(present, name)
	}), err
}
