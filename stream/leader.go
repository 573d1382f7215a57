package stream

import (
	"fmt"
	"slices"

	"github.com/runnelmq/runnel/group"
	"github.com/runnelmq/runnel/internal/kafka"
)

// makeAssignment is the leader's work.
func (c *consumer) makeAssignment(j *group.Joined) (assignments map[string][]byte, counts map[string]int32, err error) {
	i := slices.IndexFunc(c.assignors, func(a Assignor) bool { return a.Name() == j.Protocol })
	if i < 0 {
		return nil, nil, fmt.Errorf("%w: %s", kafka.ErrInconsistentProtocol, j.Protocol)
	}
	var members []GroupMember
	counts = map[string]int32{}
	for _, m := range j.Members {
		s, err := group.ParseSubscription(m.Metadata)
		if err != nil {
			c.e.o.Logger.Warn("member is given nothing", "group", c.c.Group, "member", m.ID, "error", err)
		}
		members = append(members, GroupMember{
			ID: m.ID, InstanceID: m.InstanceID, Topics: s.Topics, UserData: s.UserData, Owned: s.Owned, Generation: s.Generation,
		})
		for _, t := range s.Topics {
			counts[t] = c.partitionsOf(t)
		}
	}
	there := map[string]int32{}
	for t, n := range counts {
		if n > 0 {
			there[t] = n
		}
	}
	defer func() {
		if v := recover(); v != nil {
			err = fmt.Errorf("%w: assignor %s panicked: %v", kafka.ErrInconsistentProtocol, j.Protocol, v)
		}
	}()
	assignments = map[string][]byte{}
	for id, tps := range group.Assign(c.assignors[i], members, there) {
		assignments[id] = group.AppendAssignment(nil, tps)
	}
	return assignments, counts, nil
}

// countsIn is how many partitions each topic that a member subscribes to has in an assignment that stands.
func countsIn(members []group.JoinedMember) map[string]int32 {
	counts := map[string]int32{}
	for _, m := range members {
		s, _ := group.ParseSubscription(m.Metadata) // whoever made the assignment has met the error
		for _, t := range s.Topics {
			counts[t] = max(counts[t], 0)
		}
		tps, _ := group.ParseAssignment(m.Assignment)
		for _, tp := range tps {
			counts[tp.Topic] = max(counts[tp.Topic], tp.Partition+1)
		}
	}
	return counts
}

// countsDiffer reports whether topics do not have the partitions any more that they have in the assignment; c.mu is
// held.
func (c *consumer) countsDiffer() bool {
	for t, n := range c.mu.member.counts {
		if c.partitionsOf(t) != n {
			return true
		}
	}
	return false
}

// partitionsOf is how many partitions a topic has; 0: it is not there.
func (c *consumer) partitionsOf(topic string) int32 {
	t, err := c.e.b.Topic(topic)
	if err != nil {
		return 0
	}
	return int32(len(t.Partitions()))
}
