package stream

import (
	"context"
	"slices"
)

// releasesInBackground reports whether the consumer can give up partitions while a loop body runs. That takes no code
// of the application, and the automatic commit says exactly what is done. To the application it looks like a
// revocation just before that body.
func (c *consumer) releasesInBackground() bool {
	return c.autoCommitEnabled() && c.c.Listener == nil && len(c.c.Interceptors) == 0
}

// beginBody notes that a body of Records or Batches is about to run; c.mu is held.
func (c *consumer) beginBody() {
	c.mu.inBody = true
	if pc := c.mu.activity.lastPartition; pc != nil && c.inHand.Load() != &pc.tp {
		c.inHand.Store(&pc.tp)
	}
	if c.hasSurplus.Load() {
		go c.releaseIdle()
	}
}

// releaseIdle gives up the surplus partitions that the running loop body has no record of. It stands in for the next
// poll, which does whatever is left.
func (c *consumer) releaseIdle() {
	for c.beginRelease() {
		c.releaseIdleOnce()
		c.mu.Lock()
		c.mu.releasing = false
		<-c.polling
		c.mu.Unlock()
	}
}

// beginRelease acquires c.polling if there is work for releaseIdle.
func (c *consumer) beginRelease() bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	if !c.mu.inBody || c.mu.closing || !c.hasSurplus.Load() {
		return false
	}
	select {
	case c.polling <- struct{}{}:
		c.hasSurplus.Store(false)
		c.mu.releasing = true
	default:
		return false
	}
	return true
}

func (c *consumer) releaseIdleOnce() {
	c.mu.Lock()
	id := c.identity()
	c.mu.Unlock()
	tps := c.e.b.Groups().GiveUp(id, nil)
	if len(tps) == 0 {
		return
	}
	c.initLatestPositions()
	if c.autoCommit(context.Background()) != nil {
		return
	}
	c.mu.Lock()
	tps = slices.DeleteFunc(tps, func(tp TopicPartition) bool {
		pc := c.mu.byTP[tp]
		if pc == nil || pc.processing >= 0 || !c.mu.inBody {
			return true
		}
		_, uncommitted, err := c.autoCommitOffset(pc)
		return uncommitted || err != nil
	})
	c.setAssignment(c.assignmentWithout(tps))
	c.mu.Unlock()
	c.e.b.Groups().GiveUp(id, tps)
}
