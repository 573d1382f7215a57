package group

import (
	"github.com/runnelmq/runnel/internal/kafka"
)

// Leave removes any member from its group at once (LeaveGroup). Given an instance id and no member id, it removes that
// static member. The other members share its partitions in the next generation.
//
// Errors: kafka.ErrUnknownMember, ErrFencedInstance, ErrClosed.
func (c *Coordinator) Leave(group, memberID, instanceID string) error {
	g, err := c.lockGroup(group, false)
	if err != nil {
		return err
	}
	if g == nil {
		return unknownMember(memberID)
	}
	defer g.unlock()

	if g.forgetPending(memberID) {
		g.tryCompleteJoin()
		g.evictIfEmpty()
		return nil
	}

	m := g.byID(memberID)
	if static := g.byInstance(instanceID); static != nil {
		if memberID != "" && static.id != memberID {
			return fencedInstance(instanceID)
		}
		m = static
	}
	if m == nil || !m.matchesInstance(instanceID) {
		return unknownMember(memberID)
	}
	g.removeAndRebalance(m, kafka.ErrUnknownMember)
	return nil
}
