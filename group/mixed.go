package group

import (
	"cmp"
	"fmt"
	"slices"

	"github.com/runnelmq/runnel/internal/kafka"
)

// This file serves classic members in an incremental group, and converts groups between the protocols. A Join acts as
// a heartbeat that reports the owned partitions, a Sync fetches its result, and a Heartbeat asks for the next Join.

// upgrade makes the group incremental. Classic members keep their partitions.
func (g *group) upgrade() error {
	if g.incremental && len(g.members) > 0 {
		return nil
	}
	for _, m := range g.members {
		if _, err := subscriptionOf(g.protocolType, m.protocols); err != nil {
			return err
		}
		if _, err := ParseAssignment(m.assignment); err != nil {
			return err
		}
	}
	stable := g.state == Stable
	g.timer.cancel()
	g.dirty = true
	for _, m := range slices.Clone(g.members) { // those that wait join again
		if m.isNew { // it may not know its id, and owns nothing
			g.remove(m, kafka.ErrUnknownMember)
			continue
		}
		m.epoch, m.seen, m.untold = g.generation, g.generation, !stable
		g.answerJoin(m, Joined{Err: kafka.ErrRebalance, MemberID: m.id, Generation: -1})
		g.answerSync(m, Synced{Err: kafka.ErrRebalance})
		g.renewSession(m)
	}
	g.adoptAssignments(g.unassignedClaims)
	if !stable {
		g.outdateTarget()
	}
	return nil
}

// unassignedClaims returns the partitions that a cooperative member owned at its last Join and may still be revoking.
// If several members claim one, it waits for all of them.
func (g *group) unassignedClaims(m *member) []kafka.TopicPartition {
	s, _ := subscriptionOf(ConsumerProtocol, m.protocols)
	return slices.DeleteFunc(s.Owned, func(tp kafka.TopicPartition) bool {
		return slices.ContainsFunc(g.owners[tp], func(x *member) bool { return x.targets(tp) })
	})
}

// adoptAssignments builds the state of an incremental group from the members' encoded subscriptions and assignments.
// These become the target, unless a partition is left over, shared, or with a member that does not subscribe to it.
func (g *group) adoptAssignments(revoking func(*member) []kafka.TopicPartition) {
	g.incremental, g.state, g.protocolType, g.leader, g.emptySince = true, Stable, ConsumerProtocol, "", 0
	g.targetEpoch, g.changes = g.generation, g.c.o.Topics.Changes()
	hold := func(m *member, tps []kafka.TopicPartition, revoking bool) {
		for _, tp := range tps {
			if t, _ := g.c.o.Topics.Topic(tp.Topic); tp.Partition >= 0 && tp.Partition < t.Partitions {
				g.hold(m, tp, &holding{epoch: m.seen, revoking: revoking})
			}
		}
	}
	for _, m := range g.members {
		if m.kind == kindClassic {
			s, _ := subscriptionOf(ConsumerProtocol, m.protocols)
			m.named, m.rack = sortedSet(s.Topics), s.Rack
		}
		m.resolve(g.c.o.Topics)
		tps, _ := ParseAssignment(m.assignment)
		hold(m, tps, false)
		m.target, m.assignment = m.partitions(isHeld), nil
	}
	total, valid := 0, true
	for _, m := range g.members {
		if !m.away {
			hold(m, revoking(m), true)
		}
		g.compare(m)
		total += len(m.target)
		valid = valid && !slices.ContainsFunc(m.target, func(tp kafka.TopicPartition) bool {
			return len(g.owners[tp]) > 1 || !m.subscribes(tp.Topic)
		})
	}
	g.topics = g.lookUpTopics()
	for _, t := range g.topics {
		total -= int(t.Partitions)
	}
	if total != 0 || !valid {
		g.outdateTarget()
	}
}

// subscriptionOf parses the metadata of a classic member's first protocol. All its protocols have the same topics.
func subscriptionOf(protocolType string, ps []Protocol) (Subscription, error) {
	if protocolType != ConsumerProtocol {
		return Subscription{}, fmt.Errorf("%w: the protocol type is %s",
			kafka.ErrInconsistentProtocol, kafka.Printable(protocolType))
	}
	s, err := ParseSubscription(ps[0].Metadata)
	for _, p := range ps[1:] { // some clients list their partitions only for cooperative protocols
		if more, _ := ParseSubscription(p.Metadata); len(s.Owned) == 0 {
			s.Owned = more.Owned
		}
	}
	return s, err
}

// joinMixed answers a Join at once. The member is a follower, and its epoch is its generation. m is nil if it is new.
func (g *group) joinMixed(m *member, r *JoinRequest, done func(Joined)) (memberID string, err error) {
	s, err := subscriptionOf(r.ProtocolType, r.Protocols)
	if err != nil {
		return "", err
	}
	isNew := m == nil
	if isNew || r.MemberID == "" {
		s.Owned = nil
	}
	m = g.seat(m, cmp.Or(r.MemberID, NewMemberID(r.InstanceID)), r.InstanceID, kindClassic)
	g.updateMember(m, r)
	m.named, m.pattern, m.rack, m.synced = sortedSet(s.Topics), nil, s.Rack, false
	g.renewSession(m)
	g.onSubscribed(m)
	if err := g.step(m, append([]kafka.TopicPartition{}, s.Owned...)); err != nil {
		if isNew && m.steps == 1 && g.byID(m.id) == m { // it may come back with another id
			g.removeAndRebalance(m, err)
		}
		return "", err
	}
	m.seen, m.untold = m.epoch, false
	j := Joined{MemberID: m.id, Generation: m.epoch, ProtocolType: ConsumerProtocol, Protocol: m.protocols[0].Name}
	g.callbacks = append(g.callbacks, func() { done(j) })
	return m.id, nil
}

func (g *group) syncMixed(m *member, r *SyncRequest) Synced {
	g.renewSession(m)
	protocol := cmp.Or(r.Protocol, m.protocols[0].Name)
	if r.ProtocolType != "" && r.ProtocolType != ConsumerProtocol || m.protocol(protocol) == nil {
		return Synced{Err: fmt.Errorf("%w: %q %q", kafka.ErrInconsistentProtocol, r.ProtocolType, r.Protocol)}
	}
	_ = g.updateTarget(nil) // a topic may be gone since the Join
	if m.untold {
		return Synced{Err: kafka.ErrRebalance}
	}
	m.synced = true
	m.rejoin.cancel()
	return Synced{
		ProtocolType: ConsumerProtocol, Protocol: protocol, Assignment: AppendAssignment(nil, m.usable()),
	}
}

// heartbeatMixed answers a Heartbeat. The member has its rebalance timeout for a Join or Sync that it owes.
func (g *group) heartbeatMixed(m *member) error {
	if err := g.updateTarget(m); err != nil {
		return err
	}
	allClassic := !slices.ContainsFunc(g.members, func(x *member) bool { return x.kind != kindClassic })
	// An eager member stops for a Join, so a new epoch alone is no reason for one. But a leader trusts only the claims
	// of the latest generation, so all members reach the same one before a downgrade.
	mustJoin := m.untold || m.surplus > 0 || g.canTake(m) || allClassic && m.seen != g.generation
	if !mustJoin && m.synced {
		m.rejoin.cancel()
	} else if m.rejoin.at.IsZero() {
		m.rejoin.set(m.rebalanceTimeout)
	}
	if mustJoin || allClassic && g.tryDowngrade() {
		return kafka.ErrRebalance
	}
	return nil
}

// tryDowngrade returns a group of classic members to their protocol once all have the current target. The rebalance
// then gives them a leader, and their own assignor.
func (g *group) tryDowngrade() bool {
	if slices.ContainsFunc(g.members, func(m *member) bool {
		return m.seen != g.generation || !m.atTarget() || !m.synced || m.untold
	}) {
		return false
	}
	for _, m := range g.members {
		m.assignment, m.target = AppendAssignment(nil, m.target), nil
		clear(m.held)
		m.rejoin.cancel()
	}
	clear(g.owners)
	g.incremental, g.protocol, g.loans, g.orphans = false, g.selectProtocol(), nil, nil
	g.prepareRebalance()
	return true
}
