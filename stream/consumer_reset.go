package stream

import "github.com/runnelmq/runnel/internal/broker"

// assignedEnd is a partition's visible end when it was assigned, which is where ResetLatest starts.
type assignedEnd struct {
	handle *broker.LogHandle // the log that offset refers to; nil: there is no such end
	offset int64
}

// markAssignedEnd records the end of a newly assigned partition; c.mu is held. If the log cannot be opened, a poll
// reports that, and ResetLatest counts from the first poll that can read it.
func (c *consumer) markAssignedEnd(pc *partitionConsumer) {
	if c.c.Reset != ResetLatest {
		return
	}
	if end, ok := c.mu.member.unreadEnds[pc.p]; ok {
		pc.assignedEnd = end
	} else if handle, err := pc.p.Log(); err == nil {
		pc.assignedEnd = assignedEnd{handle, c.visibleEndOf(handle)}
	}
}

// keepAssignedEnd saves the end of an unread partition in case the rebalance gives it back; c.mu is held. With
// ManualCommit, no commit carries it over.
func (c *consumer) keepAssignedEnd(pc *partitionConsumer) {
	if pc.position >= 0 || pc.assignedEnd.handle == nil || pc.unsubscribed {
		return
	}
	m := &c.mu.member
	if m.unreadEnds == nil {
		m.unreadEnds = map[*broker.Partition]assignedEnd{}
	}
	m.unreadEnds[pc.p] = pc.assignedEnd
}

// startAtAssignedEnd sets the first position by ResetLatest; c.mu is held. The log may have lost records at either end
// since the assignment.
func (c *consumer) startAtAssignedEnd(pc *partitionConsumer) error {
	handle, err := pc.p.Log()
	if err != nil {
		return err
	}
	offset := pc.assignedEnd.offset
	if handle != pc.assignedEnd.handle {
		offset = min(offset, handle.ValidUpTo(pc.assignedEnd.handle))
	}
	start, _, _ := handle.Bounds()
	pc.moveTo(max(offset, start), -1)
	pc.assignedEnd = assignedEnd{}
	c.resetUncommitted.Store(true)
	return nil
}

// initLatestPositions gives a position to the partitions that no poll has read yet. The commit before a revocation
// then passes it on, and the next owner does not start at a later end.
func (c *consumer) initLatestPositions() {
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, pc := range c.mu.partitions {
		if pc.assignedEnd.handle != nil {
			_ = c.initPosition(pc) // the next poll that reads the partition gets the error
		}
	}
}
