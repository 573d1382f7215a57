package group

import (
	"fmt"

	"github.com/runnelmq/runnel/internal/kafka"
)

// Leave removes a member from its group at once (LeaveGroup). Given an instance id and no member id, it removes that
// static member. The other members share its partitions in the next generation.
//
// Errors: kafka.ErrUnknownMember, ErrFencedInstance, ErrClosed.
func (c *Coordinator) Leave(group, memberID, instanceID string) error {
	g, err := c.lockGroup(group, false)
	if err != nil {
		return err
	}
	if g == nil {
		return fmt.Errorf("%w: %s", kafka.ErrUnknownMember, kafka.Printable(memberID))
	}
	defer g.unlock()
	if a := g.pending[memberID]; a != nil {
		a.cancel()
		delete(g.pending, memberID)
		g.tryCompleteJoin()
		g.evictIfEmpty()
		return nil
	}
	m := g.byID(memberID)
	if s := g.byInstance(instanceID); s != nil {
		if memberID != "" && s.id != memberID {
			return fencedInstance(instanceID)
		}
		m = s
	}
	if m == nil || instanceID != "" && m.instance != instanceID {
		return fmt.Errorf("%w: %s", kafka.ErrUnknownMember, kafka.Printable(memberID))
	}
	if memberID != "" {
		m.notify = nil // the member itself is the caller
	}
	g.removeAndRebalance(m, kafka.ErrUnknownMember)
	return nil
}

// Detach is called when a static local member closes. The membership lasts for the session timeout, so that a new
// instance can take it over.
func (c *Coordinator) Detach(group, memberID string) {
	g, err := c.lockGroup(group, false)
	if g == nil || err != nil {
		return
	}
	defer g.unlock()
	m := g.byID(memberID)
	if m == nil {
		return
	}
	m.notify = nil
	g.answerJoin(m, Joined{Err: kafka.ErrClosed, MemberID: m.id, Generation: -1})
	g.answerSync(m, Synced{Err: kafka.ErrClosed})
	m.session.set(m.sessionTimeout)
}
