package group

import (
	"fmt"
	"slices"

	"github.com/runnelmq/runnel/internal/kafka"
)

// SyncRequest asks for a member's assignment (SyncGroup).
type SyncRequest struct {
	Identity
	ProtocolType, Protocol string            // optional
	Assignments            map[string][]byte // from the leader, by member id
}

// Synced answers a SyncRequest.
type Synced struct {
	Err                    error
	ProtocolType, Protocol string
	Assignment             []byte
}

// Sync requests a member's assignment; the leader's Sync also delivers those of all members. done is called once, when
// the leader has synced or with an error.
//
// Errors: kafka.ErrUnknownMember, ErrIllegalGeneration, ErrFencedInstance, ErrInconsistentProtocol, ErrRebalance (join
// again), ErrMetaFailed (join again), ErrClosed.
func (c *Coordinator) Sync(req SyncRequest, done func(Synced)) {
	g, m, err := c.lockMember(req.Identity)
	if err != nil {
		done(Synced{Err: err})
		return
	}
	defer g.unlock()

	answer := func(s Synced) { g.afterUnlock(func() { done(s) }) }
	if g.incremental {
		answer(g.syncMixed(m, &req))
		return
	}
	if err := g.checkProtocol(&req); err != nil {
		answer(Synced{Err: err})
		return
	}

	switch g.state {
	case PreparingRebalance:
		answer(Synced{Err: kafka.ErrRebalance})
	case Stable:
		m.waitingSync = done
		m.synced = true
		g.giveAssignment(m)
		g.stopTimerIfSynced()
		g.renewSession(m)
	case CompletingRebalance:
		g.answerSync(m, Synced{Err: kafka.ErrRebalance}) // an earlier Sync, which this one replaces
		m.waitingSync = done
		m.synced = true
		m.sessionTimer.cancel()
		if m.id == g.leader {
			g.storeAssignment(req.Assignments)
		}
	default:
		answer(Synced{Err: kafka.ErrUnknownMember})
	}
}

// checkProtocol compares the protocol type and the protocol of a Sync, where it has them, with the group's.
func (g *group) checkProtocol(req *SyncRequest) error {
	wrongType := req.ProtocolType != "" && req.ProtocolType != g.protocolType
	wrongProtocol := req.Protocol != "" && req.Protocol != g.protocol
	if wrongType || wrongProtocol {
		return fmt.Errorf("%w: %q %q, the group has %q %q",
			kafka.ErrInconsistentProtocol, req.ProtocolType, req.Protocol, g.protocolType, g.protocol)
	}
	return nil
}

// storeAssignment saves the generation's assignment durably and sends it to the waiting members.
func (g *group) storeAssignment(assignments map[string][]byte) {
	for _, m := range g.members {
		m.assignment = assignments[m.id]
		g.withholdIfRevoking(m)
	}
	if err := g.save(true); err != nil {
		for _, m := range g.members {
			g.answerSync(m, Synced{Err: err})
		}
		g.prepareRebalance()
		return
	}

	g.state = Stable
	for _, m := range g.members {
		if m.waitingSync != nil {
			g.giveAssignment(m)
			g.renewSession(m)
		}
	}
	g.stopTimerIfSynced()
}

// giveAssignment answers a Sync with the assignment of the generation.
func (g *group) giveAssignment(m *member) {
	g.assertMayTell(m)
	g.answerSync(m, Synced{ProtocolType: g.protocolType, Protocol: g.protocol, Assignment: m.assignment})
}

// stopTimerIfSynced stops the timer of a stable group once every member has its assignment.
func (g *group) stopTimerIfSynced() {
	if !g.anyMember(func(m *member) bool { return !m.synced }) {
		g.phaseTimer.cancel()
	}
}

// dropUnsynced removes the members that joined the generation but did not sync. It rebalances if it removed any, or if
// the leader's assignment is missing.
func (g *group) dropUnsynced() {
	before := len(g.members)
	for _, m := range slices.Clone(g.members) {
		if !m.synced {
			g.options.Logger.Info("removing consumer group member: it did not sync within the rebalance timeout",
				"group", g.name, "member", m.id)
			g.remove(m, kafka.ErrUnknownMember)
		}
	}
	if len(g.members) < before || g.state == CompletingRebalance {
		g.prepareRebalance()
	}
}

// Heartbeat renews a classic member's session. kafka.ErrRebalance means that the member must rejoin. As for Join, the
// caller must hold no lock.
//
// Errors: kafka.ErrRebalance, ErrUnknownMember, ErrIllegalGeneration, ErrFencedInstance, ErrClosed.
func (c *Coordinator) Heartbeat(id Identity) error {
	g, m, err := c.lockMember(id)
	if err != nil {
		return err
	}
	defer g.unlock()

	g.renewSession(m)
	if g.incremental {
		return g.heartbeatMixed(m)
	}
	if g.state == PreparingRebalance {
		return kafka.ErrRebalance
	}
	return nil
}

// lockMember looks up the sender of a request. On success the group is locked.
func (c *Coordinator) lockMember(id Identity) (*group, *member, error) {
	g, err := c.lockGroup(id.Group, false)
	if err != nil {
		return nil, nil, err
	}
	if g == nil {
		return nil, nil, unknownMember(id.MemberID)
	}
	m, err := g.validateMember(id)
	if err != nil {
		g.unlock()
		return nil, nil, err
	}
	return g, m, nil
}
