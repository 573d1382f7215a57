package group

import (
	"maps"
	"slices"
	"time"

	"github.com/runnelmq/runnel/internal/kafka"
)

// progress is how far a member of an incremental group has got towards its target.
type progress struct {
	epoch     int32 // the member epoch: the epoch of the latest target for which it had nothing to give up
	seenEpoch int32 // the latest epoch that the member is known to have received

	target  []kafka.TopicPartition              // what it should own, sorted
	owned   map[kafka.TopicPartition]*ownership // what it owns
	missing map[kafka.TopicPartition]time.Time  // in target and not owned, and since when
	surplus int                                 // number of owned partitions that it has to give up

	mustBeTold bool // owned has changed since the last response
	requests   int  // counts its requests that report partitions, to notice one that was overtaken
	// revokeTimer limits the time in which an external member gives up partitions. A local one has its poll timeout.
	revokeTimer deadline
}

// ownership is what a member knows of a partition that it owns.
type ownership struct {
	epoch        int32     // the member epoch in which it began
	surplusSince time.Time // since when the member has to give the partition up; zero: it keeps it
	revoking     bool      // the member has been told to give it up; the ownership then ends even if the target changes back
}

// These are filters for progress.partitions.

func isOwned(*ownership) bool      { return true }
func isUsable(h *ownership) bool   { return !h.revoking }
func isRevoking(h *ownership) bool { return h.revoking }
func isSurplus(h *ownership) bool  { return !h.surplusSince.IsZero() }

// partitions returns the owned partitions that match, sorted.
func (p *progress) partitions(match func(*ownership) bool) (tps []kafka.TopicPartition) {
	for tp, h := range p.owned {
		if match(h) {
			tps = append(slices.Grow(tps, len(p.owned)-len(tps)), tp)
		}
	}
	slices.SortFunc(tps, kafka.TopicPartition.Compare)
	return tps
}

// usable returns the partitions that the member may use, sorted.
func (p *progress) usable() []kafka.TopicPartition {
	if p.atTarget() {
		return append([]kafka.TopicPartition(nil), p.target...)
	}
	return p.partitions(isUsable)
}

// atTarget reports whether the member owns its target and nothing else.
func (p *progress) atTarget() bool { return p.surplus == 0 && len(p.missing) == 0 }

// mayBeInEpoch reports whether the member can believe that it is in this epoch. It may not have received the latest.
func (p *progress) mayBeInEpoch(epoch int32) bool { return p.seenEpoch <= epoch && epoch <= p.epoch }

// targets reports whether tp is in the member's target.
func (p *progress) targets(tp kafka.TopicPartition) bool {
	_, ok := slices.BinarySearchFunc(p.target, tp, kafka.TopicPartition.Compare)
	return ok
}

// compareWithTarget updates what a member lacks and what it has to give up. Without a surplus it enters the target's
// epoch.
func (g *group) compareWithTarget(m *member) {
	maps.DeleteFunc(m.missing, func(tp kafka.TopicPartition, _ time.Time) bool {
		return m.owned[tp] != nil || !m.targets(tp)
	})
	for _, tp := range m.target {
		if m.owned[tp] == nil && m.missing[tp].IsZero() {
			m.missing[tp] = time.Now()
		}
	}

	m.surplus = 0
	allTargeted := len(m.target)-len(m.missing) == len(m.owned) // saves a search for each partition
	for tp, h := range m.owned {
		if !h.revoking && (allTargeted || m.targets(tp)) {
			h.surplusSince = time.Time{}
			continue
		}
		m.surplus++
		if h.surplusSince.IsZero() {
			h.surplusSince = time.Now()
		}
	}

	if m.surplus == 0 {
		m.epoch = max(g.targetEpoch, JoinEpoch+1) // a heartbeat with JoinEpoch would be taken for a join
		m.revokeTimer.cancel()
	}
}

// announceTarget declares the members' targets valid for the current group epoch, compares each member with its target, and notifies
// the local members.
func (g *group) announceTarget() {
	g.targetEpoch = g.generation
	for _, m := range g.members {
		g.compareWithTarget(m)
		if m.away && m.surplus > 0 { // an absent static member reads nothing, so it gives them up at once
			g.drop(m, m.partitions(isSurplus))
		}
		g.notify(m)
	}
}

// reconcile moves m towards its target. It unassigns the partitions that m has given up, and marks the rest of its surplus for
// revoking. Once no surplus is left, m gets the free partitions of its target. A member gets partitions only in its own request, so a
// busy member owns none that it does not know of. owned lists what m reports to own; nil means unchanged.
func (g *group) reconcile(m *member, owned []kafka.TopicPartition) {
	if m.atTarget() && m.epoch == g.targetEpoch && m.epoch != JoinEpoch {
		return
	}

	if m.surplus > 0 {
		g.revoke(m, owned)
	}
	if m.surplus > 0 {
		return
	}

	for tp := range m.missing {
		if g.isFree(tp) {
			g.assertMayTake(m, tp)
			g.addOwner(m, tp, &ownership{epoch: m.epoch})
			m.mustBeTold = true
			g.markChanged(m)
		}
	}
	g.compareWithTarget(m)
}

// revoke marks the surplus of m as being revoked, and unassigns the part of it that is no longer in owned. An external
// member has its rebalance timeout for the rest.
func (g *group) revoke(m *member, owned []kafka.TopicPartition) {
	var givenUp []kafka.TopicPartition
	stillOwned := toSet(owned)
	for _, tp := range m.partitions(isSurplus) {
		if h := m.owned[tp]; !h.revoking {
			h.revoking = true
			m.mustBeTold = true
			if m.kind != kindLocal { // a local member does not outlive the process
				g.markChanged(m)
			}
		}
		if owned != nil && !stillOwned[tp] {
			givenUp = append(givenUp, tp)
		}
	}

	if len(givenUp) > 0 {
		m.revokeTimer.cancel() // what is left may have been asked for later
	}
	g.unassign(m, givenUp)
	if m.surplus > 0 && m.kind != kindLocal && !m.revokeTimer.isSet() {
		m.revokeTimer.set(m.rebalanceTimeout)
	}
}

// onRebalanceTimeout removes a member of an incremental group that has not rejoined or given up partitions in time. duty says which,
// for the logger.
func (g *group) onRebalanceTimeout(m *member, duty string) {
	g.options.Logger.Info("removing consumer group member: it did not "+duty+" within the rebalance timeout",
		"group", g.name, "member", m.id)
	g.removeAndRebalance(m, kafka.ErrUnknownMember)
}

// isFree reports whether a member that has tp in its target may take it now. An application's assignor may give a partition to several
// members, so owners that keep tp are no obstacle.
func (g *group) isFree(tp kafka.TopicPartition) bool {
	return !slices.ContainsFunc(g.owners[tp], func(m *member) bool { return isSurplus(m.owned[tp]) })
}

// canTake reports whether a partition is ready for m.
func (g *group) canTake(m *member) bool {
	for tp := range m.missing {
		if g.isFree(tp) {
			return true
		}
	}
	return false
}

// addOwner makes m an owner of tp, unless it is one.
func (g *group) addOwner(m *member, tp kafka.TopicPartition, h *ownership) {
	if m.owned[tp] != nil {
		return
	}
	m.owned[tp] = h
	g.owners[tp] = append(g.owners[tp], m)

	delete(g.orphans, tp)
	if len(g.orphans) == 0 {
		g.orphanTimer.cancel()
	}
}

// unassign ends m's ownership of tps, and notifies the members that wait for them.
func (g *group) unassign(m *member, tps []kafka.TopicPartition) {
	if len(tps) == 0 {
		return
	}
	g.drop(m, tps)
	if !g.mayBeBusy { // then there is no local member to notify
		return
	}
	for _, next := range g.members {
		if next.local != nil && g.canTake(next) {
			g.notify(next)
		}
	}
}

// drop ends m's ownership of tps, without notifying other members.
func (g *group) drop(m *member, tps []kafka.TopicPartition) {
	for _, tp := range tps {
		delete(m.owned, tp)
		g.owners[tp] = slices.DeleteFunc(g.owners[tp], m.is)
		if len(g.owners[tp]) == 0 {
			delete(g.owners, tp)
		}
	}
	g.markChanged(m)
	g.compareWithTarget(m)
}

// notify asks a local member for a heartbeat.
func (g *group) notify(m *member) {
	if m.local == nil {
		return
	}
	// The callback runs without the lock, so it must not read the member.
	local := m.local
	hasSurplus := m.surplus > 0
	g.afterUnlock(func() { local.Notify(hasSurplus) })
}
