package stream

import (
	"context"
	"time"
)

// pollInLoop polls for Records, Batches and Process. These loops have no use for an empty result, so after one MaxWait without
// records pollInLoop sleeps until something happens. c.polling is held.
func (c *consumer) pollInLoop(ctx context.Context, dst *pollBuffer) (int, error) {
	n, err := c.poll(ctx, dst, c.loopWait())
	if n > 0 || err != nil || c.e.o.ReadOnly { // another engine's appends send no notification
		return n, err
	}
	if c.forProcess {
		c.commitPastMarkers()
	}
	return c.sleepWhileIdle(ctx, dst)
}

// sleepWhileIdle blocks until the waiter is woken. Like waitForRecords, it first registers and reads once more.
func (c *consumer) sleepWhileIdle(ctx context.Context, dst *pollBuffer) (int, error) {
	defer c.unwatchPartitions(c.watchPartitions())
	if n, err := c.pollOnce(ctx, dst, true); n > 0 || err != nil || !c.beginSleep() {
		return n, err
	}
	defer c.endSleep()
	select {
	case <-c.waiter.C:
		return 0, nil
	case <-ctx.Done():
		return 0, ctx.Err()
	}
}

// beginSleep reports whether the poll may sleep. If so, it closes the cursors and stops the poll timer. A timer then runs only
// for a pending automatic commit.
func (c *consumer) beginSleep() bool {
	if c.changing.Load() > 0 || c.queuedPolls.Load() > 0 {
		return false
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	uncommitted := false
	for _, pc := range c.mu.partitions {
		if pc.fetchable() && pc.position < 0 { // the lookup of its offset has to be retried
			return false
		}
		if c.autoCommitEnabled() && !uncommitted && c.mu.background.ended == nil { // a running commit wakes the poll at its end
			uncommitted = c.needsAutoCommit(pc)
		}
		pc.closeCursor() // retention, recovery or the file budget may need the segment meanwhile
		pc.closeBorrowed()
	}
	if uncommitted {
		c.e.b.Wheel().Schedule(&c.waitTimer, c.c.CommitInterval-time.Since(c.mu.lastCommit))
	}
	c.e.b.Wheel().Cancel(&c.pollTimer)
	return true
}

// endSleep enforces MaxPollInterval again.
func (c *consumer) endSleep() {
	c.e.b.Wheel().Cancel(&c.waitTimer)
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.mu.activity.on {
		c.e.b.Wheel().Schedule(&c.pollTimer, c.c.MaxPollInterval/checksPerPollInterval)
	}
}
