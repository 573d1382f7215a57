package stream

import (
	"context"
	"slices"

	"github.com/runnelmq/runnel/internal/broker"
)

// beginBody notes that a body of Records or Batches is about to run; c.mu is held.
func (c *consumer) beginBody() {
	c.mu.inBody = true
	c.armCommitTimer()
	if pc := c.mu.activity.lastPartition; pc != nil && c.inHand.Load() != &pc.tp {
		c.inHand.Store(&pc.tp)
	}
	if c.hasSurplus.Load() {
		go c.revokeIdle()
	}
}

// beginTransform notes that a transaction of Process is about to handle the records between from and to. It counts as a loop
// body, which lasts until rewind is called.
func (c *consumer) beginTransform(from map[TopicPartition]int64, to Offsets) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for tp, offset := range from {
		if pc := c.mu.byTP[tp]; pc != nil {
			pc.processing, pc.covered = offset, to[tp].Offset
		}
	}
	c.beginBody()
}

// revokeIdle gives up surplus partitions while a loop body runs, so that a rebalance need not wait for the next poll. It keeps
// the partitions whose records the body is handling, and the next poll revokes those. To the application it looks like a
// revocation just before the body began.
//
// It is used only if the revocation needs no application code, and the consumer's commits say exactly which records are done.
// That is true of automatic commits and of the commits of Process.
func (c *consumer) revokeIdle() {
	for c.beginRevokeIdle() {
		c.revokeIdleOnce()
		c.mu.Lock()
		c.mu.revokingIdle = false
		c.polling.Unlock()
		c.mu.Unlock()
	}
}

// beginRevokeIdle acquires c.polling if there is work for revokeIdle.
func (c *consumer) beginRevokeIdle() bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	if !c.mu.inBody || c.mu.closing || !c.hasSurplus.Load() || !c.polling.TryLock() {
		return false
	}
	c.hasSurplus.Store(false)
	c.mu.revokingIdle = true
	return true
}

func (c *consumer) revokeIdleOnce() {
	c.mu.Lock()
	id := c.identity()
	c.mu.Unlock()
	tps := c.e.b.Groups().GiveUp(id, nil)
	if len(tps) == 0 {
		return
	}
	c.initStartPositions()
	if c.autoCommit(context.Background()) != nil {
		return
	}
	c.mu.Lock()
	tps = slices.DeleteFunc(tps, func(tp TopicPartition) bool {
		pc := c.mu.byTP[tp]
		if pc == nil || pc.processing >= 0 || pc.pinned || !c.mu.inBody {
			return true
		}
		return c.autoCommitEnabled() && c.needsAutoCommit(pc)
	})
	m := &c.mu.member
	if m.givenUp == nil {
		m.givenUp = map[TopicPartition]int64{}
	}
	for _, tp := range tps {
		m.givenUp[tp] = c.mu.byTP[tp].position
	}
	c.setAssignment(c.assignmentWithout(tps))
	c.mu.Unlock()
	c.e.b.Groups().GiveUp(id, tps)
}

// withoutGivenUp returns cs without the offsets that revokeIdle has committed before it gave their partitions up.
func (c *consumer) withoutGivenUp(cs []broker.Commit) []broker.Commit {
	c.mu.Lock()
	defer c.mu.Unlock()
	return slices.DeleteFunc(slices.Clone(cs), func(o broker.Commit) bool {
		at, ok := c.mu.member.givenUp[o.Partition.TopicPartition()]
		return ok && at == o.Offset && o.Metadata == ""
	})
}
