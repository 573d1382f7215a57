package group

import "slices"

// This file lets a test disturb the members that run in other processes. Package stream does the same for its own consumers.

// RevokeAll makes each external member of a group give up all its partitions, and then take its share again. It returns the number of
// those members.
func (c *Coordinator) RevokeAll(group string) (members int) {
	g, _ := c.lockGroup(group, false) // a closed coordinator has no members
	if g == nil {
		return 0
	}
	defer g.unlock()

	for _, m := range g.members {
		if m.kind == kindLocal || m.away {
			continue
		}
		members++
		if !g.incremental {
			m.mustRevoke = true
			continue
		}
		for _, h := range m.owned {
			h.revoking = true
		}
		m.mustBeTold = true
		g.markChanged(m)
		g.compareWithTarget(m)
	}

	switch {
	case members == 0:
	case g.incremental:
		g.outdateTarget()
	default:
		g.rebalance()
	}
	return members
}

// withholdIfRevoking empties the new assignment of a classic member that RevokeAll has marked, if the member is cooperative and has kept
// partitions through the rebalance. Such a member revokes what it has lost, and then joins again by itself.
func (g *group) withholdIfRevoking(m *member) {
	if !m.mustRevoke {
		return
	}
	m.mustRevoke = false
	subscription, _ := subscriptionOf(g.protocolType, m.protocols) // what cannot be read owns nothing
	if g.protocol == CooperativeSticky().Name() && len(subscription.Owned) > 0 {
		m.assignment = AppendAssignment(nil, nil)
	}
}

// Evict removes external members from a group, as if their sessions had timed out: those with these ids, or all if there are none. It
// returns their number.
func (c *Coordinator) Evict(group string, ids []string) (members int) {
	d, _ := c.Describe(group) // a closed coordinator has no members
	for _, m := range d.Members {
		isChosen := len(ids) == 0 || slices.Contains(ids, m.ID)
		if isChosen && !m.Local && c.Leave(group, m.ID, "") == nil {
			members++
		}
	}
	return members
}
