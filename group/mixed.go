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
	if g.runsIncrementally() {
		return nil
	}

	// Refuse before anything changes if the coordinator cannot read what a classic member has sent.
	for _, m := range g.members {
		if _, err := subscriptionOf(g.protocolType, m.protocols); err != nil {
			return err
		}
		if _, err := ParseAssignment(m.assignment); err != nil {
			return err
		}
	}

	stable := g.state == Stable
	g.phaseTimer.cancel()
	g.dirty = true
	// Members that wait in Join or Sync are told to join again.
	for _, m := range slices.Clone(g.members) {
		if m.isNew { // it may not know its id, and owns nothing
			g.remove(m, kafka.ErrUnknownMember)
			continue
		}
		m.epoch = g.generation
		m.seenEpoch = g.generation
		m.mustBeTold = !stable
		g.failJoin(m, kafka.ErrRebalance)
		g.answerSync(m, Synced{Err: kafka.ErrRebalance})
		g.renewSession(m)
	}

	g.migrateAssignments(g.unassignedClaims)
	if !stable {
		g.outdateTarget()
	}
	return nil
}

// unassignedClaims returns the partitions that a cooperative member owned at its last Join and may still be revoking.
// If several members claim one, it waits for all of them.
func (g *group) unassignedClaims(m *member) []kafka.TopicPartition {
	subscription, _ := subscriptionOf(ConsumerProtocol, m.protocols)
	return slices.DeleteFunc(subscription.Owned, func(tp kafka.TopicPartition) bool {
		return slices.ContainsFunc(g.owners[tp], func(owner *member) bool { return owner.targets(tp) })
	})
}

// migrateAssignments builds the state of an incremental group from the members' encoded subscriptions and assignments. The assignments
// become the target. A new target is requested if a partition is unassigned, shared, or assigned to a member that does not subscribe to
// it. revoking returns the partitions that a member owns beyond its assignment, and is giving up.
func (g *group) migrateAssignments(revoking func(*member) []kafka.TopicPartition) {
	g.incremental = true
	g.state = Stable
	g.protocolType = ConsumerProtocol
	g.leader = ""
	g.emptySince = 0
	g.targetEpoch = g.generation
	g.topicChanges = g.options.Topics.Changes()

	ownAll := func(m *member, tps []kafka.TopicPartition, revoking bool) {
		for _, tp := range tps {
			topic, _ := g.options.Topics.Topic(tp.Topic) // a missing topic has no partitions
			if tp.Partition >= 0 && tp.Partition < topic.Partitions {
				g.addOwner(m, tp, &ownership{epoch: m.seenEpoch, revoking: revoking})
			}
		}
	}
	for _, m := range g.members {
		if m.kind == kindClassic {
			subscription, _ := subscriptionOf(ConsumerProtocol, m.protocols)
			m.namedTopics = sortedSet(subscription.Topics)
			m.rack = subscription.Rack
		}
		g.resolveInterest(m)
		tps, _ := ParseAssignment(m.assignment)
		ownAll(m, tps, false)
		m.target = m.partitions(isOwned)
		m.assignment = nil
	}

	assigned := 0
	valid := true
	for _, m := range g.members {
		if !m.away {
			ownAll(m, revoking(m), true)
		}
		g.compareWithTarget(m)
		assigned += len(m.target)
		misplaced := func(tp kafka.TopicPartition) bool { return len(g.owners[tp]) > 1 || !m.subscribes(tp.Topic) }
		if slices.ContainsFunc(m.target, misplaced) {
			valid = false
		}
	}

	g.topics = g.lookUpTopics()
	existing := 0
	for _, topic := range g.topics {
		existing += int(topic.Partitions)
	}
	if assigned != existing || !valid {
		g.outdateTarget()
	}
}

// subscriptionOf parses the metadata of a classic member's first protocol. All its protocols have the same topics.
func subscriptionOf(protocolType string, protocols []Protocol) (Subscription, error) {
	if protocolType != ConsumerProtocol {
		return Subscription{}, fmt.Errorf("%w: the protocol type is %s",
			kafka.ErrInconsistentProtocol, kafka.Printable(protocolType))
	}

	subscription, err := ParseSubscription(protocols[0].Metadata)
	for _, p := range protocols[1:] { // some clients list their partitions only for cooperative protocols
		other, _ := ParseSubscription(p.Metadata)
		if len(subscription.Owned) == 0 {
			subscription.Owned = other.Owned
		}
	}
	return subscription, err
}

// joinMixed answers a Join at once. The member is a follower, and its epoch is its generation. m is nil if it is new.
func (g *group) joinMixed(m *member, req *JoinRequest, done func(Joined)) (memberID string, err error) {
	subscription, err := subscriptionOf(req.ProtocolType, req.Protocols)
	if err != nil {
		return "", err
	}
	isNew := m == nil
	if isNew || req.MemberID == "" { // a new member, or a new instance of a static one, owns nothing yet
		subscription.Owned = nil
	}

	m = g.addOrReplace(m, cmp.Or(req.MemberID, NewMemberID(req.InstanceID)), req.InstanceID, kindClassic)
	if g.hasNewReport(m, subscription) {
		g.outdateTarget()
	}
	g.updateMember(m, req)
	m.namedTopics = sortedSet(subscription.Topics)
	m.pattern = nil
	m.rack = subscription.Rack
	m.synced = false
	g.renewSession(m)
	g.onSubscribed(m)

	owned := append([]kafka.TopicPartition{}, subscription.Owned...) // not nil, which would mean "unchanged"
	if err := g.advance(m, owned); err != nil {
		// A new member may come back with another id. Remove it, unless a later request has found it meanwhile.
		if isNew && m.requests == 1 && g.byID(m.id) == m {
			g.removeAndRebalance(m, err)
		}
		return "", err
	}

	m.seenEpoch = m.epoch
	m.mustBeTold = false
	answer := Joined{MemberID: m.id, Generation: m.epoch, ProtocolType: ConsumerProtocol, Protocol: m.protocols[0].Name}
	g.afterUnlock(func() { done(answer) })
	return m.id, nil
}

// syncMixed answers a Sync with the partitions that the member may use. If they have changed since its Join, it must
// join again.
func (g *group) syncMixed(m *member, req *SyncRequest) Synced {
	g.renewSession(m)
	protocol := cmp.Or(req.Protocol, m.protocols[0].Name)
	wrongType := req.ProtocolType != "" && req.ProtocolType != ConsumerProtocol
	if wrongType || m.protocol(protocol) == nil {
		return Synced{Err: fmt.Errorf("%w: %q %q", kafka.ErrInconsistentProtocol, req.ProtocolType, req.Protocol)}
	}

	_ = g.updateTarget(nil) // a topic may be gone since the Join
	if m.mustBeTold {
		return Synced{Err: kafka.ErrRebalance}
	}

	m.synced = true
	m.rejoinTimer.cancel()
	return Synced{
		ProtocolType: ConsumerProtocol, Protocol: protocol, Assignment: AppendPlanned(nil, m.usable(), g.plan),
	}
}

// heartbeatMixed answers the Heartbeat of a classic member in an incremental group. If the member needs to send a Join or a Sync, it
// must do so within its rebalance timeout.
func (g *group) heartbeatMixed(m *member) error {
	if err := g.updateTarget(m); err != nil {
		return err
	}

	allClassic := !g.anyMember(func(other *member) bool { return other.kind != kindClassic })
	// An eager member stops consuming for a Join, so a new epoch alone is no reason to ask for a Join. But a leader trusts only the
	// claims of the latest generation, so all members must reach the same generation before a downgrade.
	mustCatchUp := allClassic && m.seenEpoch != g.generation
	mustJoin := m.mustBeTold || m.surplus > 0 || g.canTake(m) || mustCatchUp
	if !mustJoin && m.synced {
		m.rejoinTimer.cancel()
	} else if !m.rejoinTimer.isSet() {
		m.rejoinTimer.set(m.rebalanceTimeout)
	}

	if mustJoin {
		return kafka.ErrRebalance
	}
	if allClassic && g.tryDowngrade() {
		return kafka.ErrRebalance
	}
	return nil
}

// tryDowngrade switches a group that has only classic members back to the classic protocol, once all of them have the current target.
// It reports whether it did. The rebalance then gives the group a leader, and the members' own assignor.
func (g *group) tryDowngrade() bool {
	isBehind := func(m *member) bool {
		return m.seenEpoch != g.generation || !m.atTarget() || !m.synced || m.mustBeTold
	}
	if g.anyMember(isBehind) {
		return false
	}

	for _, m := range g.members {
		m.assignment = AppendAssignment(nil, m.target)
		m.target = nil
		clear(m.owned)
		m.rejoinTimer.cancel()
	}
	clear(g.owners)
	g.protocol = g.selectProtocol()
	g.incremental = false
	g.plan = nil
	g.reassigned = nil
	g.orphans = nil
	g.prepareRebalance()
	return true
}
