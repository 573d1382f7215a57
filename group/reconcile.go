package group

import (
	"maps"
	"slices"
	"time"

	"github.com/runnelmq/runnel/internal/kafka"
)

// progress is a member's way to its target, in an incremental group.
type progress struct {
	epoch   int32                  // the latest target that it had nothing to give up for
	seen    int32                  // the latest epoch that the member is known to have
	target  []kafka.TopicPartition // sorted
	held    map[kafka.TopicPartition]*holding
	missing map[kafka.TopicPartition]time.Time // in target and not held, and since when
	surplus int                                // partitions that it has to give up
	untold  bool                               // held has changed since the last response
	steps   int                                // counts its requests that report partitions
	// revocation limits the time in which a remote member gives up partitions. A local one has its poll timeout.
	revocation deadline
}

// holding is a member's ownership of a partition.
type holding struct {
	epoch    int32     // the member epoch in which it began
	due      time.Time // since when it has to end; zero: it stays
	revoking bool      // the member has been told. It then ends even if the target changes back.
}

func isHeld(*holding) bool       { return true }
func isUsable(h *holding) bool   { return !h.revoking }
func isRevoking(h *holding) bool { return h.revoking }
func isSurplus(h *holding) bool  { return !h.due.IsZero() }

// partitions returns the held partitions that match, sorted.
func (p *progress) partitions(match func(*holding) bool) (tps []kafka.TopicPartition) {
	for tp, h := range p.held {
		if match(h) {
			tps = append(slices.Grow(tps, len(p.held)-len(tps)), tp)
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

func (p *progress) atTarget() bool { return p.surplus == 0 && len(p.missing) == 0 }

func (p *progress) targets(tp kafka.TopicPartition) bool {
	_, ok := slices.BinarySearchFunc(p.target, tp, kafka.TopicPartition.Compare)
	return ok
}

// compare finds what a member lacks and what it has to give up. Without a surplus it enters the target's epoch.
func (g *group) compare(m *member) {
	maps.DeleteFunc(m.missing, func(tp kafka.TopicPartition, _ time.Time) bool { return m.held[tp] != nil || !m.targets(tp) })
	m.surplus = 0
	for _, tp := range m.target {
		if m.held[tp] == nil && m.missing[tp].IsZero() {
			m.missing[tp] = time.Now()
		}
	}
	allTargeted := len(m.target)-len(m.missing) == len(m.held)
	for tp, h := range m.held {
		if !h.revoking && (allTargeted || m.targets(tp)) {
			h.due = time.Time{}
			continue
		}
		m.surplus++
		if h.due.IsZero() {
			h.due = time.Now()
		}
	}
	if m.surplus == 0 {
		m.epoch = max(g.targetEpoch, JoinEpoch+1)
		m.revocation.cancel()
	}
}

// announceTarget makes the members' targets those of the group epoch.
func (g *group) announceTarget() {
	g.targetEpoch = g.generation
	for _, m := range g.members {
		g.compare(m)
		if m.away && m.surplus > 0 { // it reads nothing
			g.drop(m, m.partitions(isSurplus))
		}
		g.notify(m)
	}
}

// reconcile takes the partitions that m has given up, or tells it which to give up. Once none is left, m gets the free
// partitions of its target. Only a member's own request gets it partitions, so a busy member holds none that it does
// not know of. A nil owned has not changed.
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
			g.hold(m, tp, &holding{epoch: m.epoch})
			m.untold = true
			g.touch(m)
		}
	}
	g.compare(m)
}

func (g *group) revoke(m *member, owned []kafka.TopicPartition) {
	var released []kafka.TopicPartition
	still := toSet(owned)
	for _, tp := range m.partitions(isSurplus) {
		if h := m.held[tp]; !h.revoking {
			h.revoking, m.untold = true, true
			g.dirty = g.dirty || m.kind != kindLocal // a local member does not outlive the process
		}
		if owned != nil && !still[tp] {
			released = append(released, tp)
		}
	}
	if len(released) > 0 {
		m.revocation.cancel() // what is left may have been asked for later
	}
	g.release(m, released)
	if m.surplus > 0 && m.kind != kindLocal && m.revocation.at.IsZero() {
		m.revocation.set(m.rebalanceTimeout)
	}
}

func (g *group) onRebalanceTimeout(m *member, duty string) {
	g.c.o.Logger.Info("removing consumer group member: it did not "+duty+" within the rebalance timeout",
		"group", g.name, "member", m.id)
	g.removeAndRebalance(m, kafka.ErrUnknownMember)
}

// isFree reports whether a member of tp's target may take it. An application's assignor may give a partition to several
// members, so owners that keep it are no obstacle.
func (g *group) isFree(tp kafka.TopicPartition) bool {
	return !slices.ContainsFunc(g.owners[tp], func(m *member) bool { return isSurplus(m.held[tp]) })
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

func (g *group) hold(m *member, tp kafka.TopicPartition, h *holding) {
	if m.held[tp] == nil {
		m.held[tp] = h
		g.owners[tp] = append(g.owners[tp], m)
		if delete(g.orphans, tp); len(g.orphans) == 0 {
			g.lendTimer.cancel()
		}
	}
}

// release ends m's ownership of tps, and notifies the members that wait for them.
func (g *group) release(m *member, tps []kafka.TopicPartition) {
	if len(tps) == 0 {
		return
	}
	g.drop(m, tps)
	for _, next := range g.members {
		if next.local != nil && g.canTake(next) {
			g.notify(next)
		}
	}
}

func (g *group) drop(m *member, tps []kafka.TopicPartition) {
	for _, tp := range tps {
		delete(m.held, tp)
		if g.owners[tp] = slices.DeleteFunc(g.owners[tp], m.is); len(g.owners[tp]) == 0 {
			delete(g.owners, tp)
		}
	}
	g.touch(m)
	g.compare(m)
}

// notify asks a local member for a heartbeat.
func (g *group) notify(m *member) {
	if l, surplus := m.local, m.surplus > 0; l != nil {
		g.callbacks = append(g.callbacks, func() { l.Notify(surplus) })
	}
}
