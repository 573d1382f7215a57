package stream

import (
	"slices"
	"time"

	"github.com/runnelmq/runnel/internal/broker"
)

// assignedEnd is a partition's visible end when it was subscribed to or assigned, which is where ResetLatest starts.
type assignedEnd struct {
	handle *broker.LogHandle // the log that offset refers to; nil: there is no such end
	offset int64
}

// subscribedEnds holds the ends that a member's partitions had when it subscribed. It gets them only later if it has a
// listener, or must wait for their owner, and the records in between must not be missed.
//
// The ends expire once that wait must be over. A group that never commits would otherwise go back to them at a rebalance
// days later.
type subscribedEnds struct {
	topics  map[*broker.Topic]bool            // their partitions that are not in ends were empty
	ends    map[*broker.Partition]assignedEnd // zero: it is unknown, or has been taken
	expires time.Time                         // zero until the group has heard of the subscription
}

// expireAfter starts the time limit, unless it is running.
func (s *subscribedEnds) expireAfter(limit time.Duration) {
	if s.expires.IsZero() {
		s.expires = time.Now().Add(limit)
	}
}

func (s *subscribedEnds) dropIfExpired() {
	if !s.expires.IsZero() && time.Now().After(s.expires) {
		s.topics, s.ends = nil, nil
	}
}

// take returns a partition's end, once.
func (s *subscribedEnds) take(p *broker.Partition) (assignedEnd, bool) {
	s.dropIfExpired()
	if !s.topics[p.Topic()] {
		return assignedEnd{}, false
	}
	end, known := s.ends[p]
	if !known {
		end.handle, _ = p.Log() // a poll reports the error
	}
	s.ends[p] = assignedEnd{}
	return end, end.handle != nil
}

// markSubscribedEnds records the ends in the member's topics, except for those that it subscribed to earlier; c.mu is
// held.
func (c *consumer) markSubscribedEnds(earlier []string) {
	if c.c.Reset != ResetLatest {
		return
	}
	s := &c.mu.subscribedEnds
	s.dropIfExpired()
	s.expires = time.Time{}
	if s.ends == nil {
		s.topics, s.ends = map[*broker.Topic]bool{}, map[*broker.Partition]assignedEnd{}
	}
	for _, name := range c.mu.member.topics {
		_, known := slices.BinarySearch(earlier, name)
		topic, err := c.e.b.Catalog.Topic(name)
		if known || err != nil { // a topic that is created later is read from its start
			continue
		}
		s.topics[topic] = true
		for _, p := range topic.UsedPartitions() {
			s.ends[p] = assignedEnd{}
			if handle, err := p.Log(); err == nil {
				s.ends[p] = assignedEnd{handle, c.visibleEndOf(handle)}
			}
		}
	}
}

// markAssignedEnd records the end of a newly assigned partition; c.mu is held. If the log cannot be opened, a poll
// reports that, and ResetLatest counts from the first poll that can read it.
func (c *consumer) markAssignedEnd(pc *partitionConsumer) {
	if c.c.Reset != ResetLatest {
		return
	}
	if end, ok := c.mu.member.unreadEnds[pc.p]; ok {
		pc.assignedEnd = end
	} else if end, ok := c.mu.subscribedEnds.take(pc.p); ok {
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
