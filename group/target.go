package group

import (
	"fmt"
	"slices"

	"github.com/runnelmq/runnel/internal/kafka"
)

// outdateTarget starts a new group epoch, unless the current one has no target and none is being computed.
func (g *group) outdateTarget() {
	if !g.needsTarget() || g.assigning != "" {
		g.generation++
	}
}

func (g *group) needsTarget() bool { return g.targetEpoch != g.generation }

// updateTarget computes the target of the group epoch if it is missing. An application's assignor may block or call the
// engine, so it runs without the lock, and only in the request of a member, the caller. The others go on with the old
// target meanwhile. Without a caller there is no error.
func (g *group) updateTarget(caller *member) error {
	for g.refreshTopics(); g.needsTarget() && g.assigning == ""; g.refreshTopics() {
		a := g.selectAssignor(caller)
		switch {
		case a == nil:
			return nil
		case onlyBalances(a):
			g.setTarget(a, g.balanceAroundBusy(a))
		case isBuiltin(a):
			g.setTarget(a, a.Assign(g.assignorInput(a.Name())))
		case caller == nil:
			g.notifyAll()
			return nil
		default:
			if ok, err := g.assignUnlocked(a, caller); !ok {
				return err
			}
		}
	}
	return nil
}

func (g *group) notifyAll() {
	for _, m := range g.members {
		g.notify(m)
	}
}

// assignUnlocked runs an application's assignor. The result counts only if the group has not changed meanwhile.
func (g *group) assignUnlocked(a Assignor, caller *member) (ok bool, err error) {
	id, epoch, name := Identity{MemberID: caller.id, InstanceID: caller.instance}, g.generation, a.Name()
	members, counts := g.assignorInput(name)
	var target map[string][]kafka.TopicPartition
	g.assigning = caller.id
	g.unlock()
	func() {
		defer func() {
			if v := recover(); v != nil {
				err = fmt.Errorf("%w: assignor %s panicked: %v", kafka.ErrInconsistentProtocol, kafka.Printable(name), v)
			}
			g.mu.Lock()
			if g.assigning == id.MemberID {
				g.assigning = ""
			}
		}()
		target = a.Assign(members, counts)
	}()
	switch m, gone := g.identify(id); {
	case g.state == Dead:
		return false, kafka.ErrClosed
	case gone != nil:
		return false, gone
	case m != caller || m.away:
		return false, unknownMember(id.MemberID)
	case err != nil:
		g.notifyAll()
		if m.kind == kindLocal {
			return false, err
		}
		g.c.o.Logger.Warn("cannot assign partitions", "group", g.name, "error", err)
		return false, nil
	}
	if g.generation == epoch && g.needsTarget() {
		g.setTarget(a, target)
	}
	return true, nil
}

// abandonAssignor lets other members compute the target if m is still at it.
func (g *group) abandonAssignor(m *member) {
	if g.assigning == m.id {
		g.assigning = ""
		g.notifyAll()
	}
}

// assignorInput returns the arguments of Assign. Members claim what they own, not their last target: a partition that
// has not moved yet costs nothing to keep, and one without an owner costs nothing to give away.
func (g *group) assignorInput(assignor string) ([]Member, map[string]int32) {
	members := make([]Member, len(g.members))
	for i, m := range g.members {
		x := Member{ID: m.id, InstanceID: m.instance, Topics: slices.Clone(m.topics), Generation: -1}
		x.Owned = slices.DeleteFunc(m.partitions(isUsable), func(tp kafka.TopicPartition) bool {
			return !m.subscribes(tp.Topic) || len(g.owners[tp]) > 1
		})
		if m.epoch != JoinEpoch {
			x.Generation = m.epoch
		}
		if p := m.protocol(assignor); p != nil && m.kind == kindClassic {
			s, _ := ParseSubscription(p.Metadata) // if it is malformed, there is no user data
			x.UserData = slices.Clone(s.UserData)
		}
		members[i] = x
	}
	sortMembers(members)
	counts := map[string]int32{}
	for name, t := range g.topics {
		if slices.ContainsFunc(g.members, func(m *member) bool { return m.subscribes(name) }) {
			counts[name] = t.Partitions
		}
	}
	return members, counts
}

// setTarget installs an assignor's result, without members and partitions that do not exist.
func (g *group) setTarget(a Assignor, target map[string][]kafka.TopicPartition) {
	g.protocol = a.Name()
	for _, m := range g.members {
		tps := slices.DeleteFunc(slices.Clone(target[m.id]), func(tp kafka.TopicPartition) bool { return !g.exists(tp) })
		slices.SortFunc(tps, kafka.TopicPartition.Compare)
		m.target = slices.Compact(tps)
	}
	g.planLoans(a)
	g.announceTarget()
}

// checkAssignors refuses a local member that has no assignor in common with the other local members.
func (g *group) checkAssignors(l *Local, except *member) error {
	if l == nil {
		return nil
	}
	var names []string
	for _, a := range l.Assignors {
		if g.supported(a.Name(), func(m *member) bool { return m.local != nil && m != except }) {
			return nil
		}
		names = append(names, kafka.Printable(a.Name()))
	}
	return fmt.Errorf("%w: %s %v", kafka.ErrInconsistentProtocol, ConsumerProtocol, names)
}

// selectAssignor returns the assignor that most members prefer, or nil if all members are away. Local members must all
// support it, and if possible the others do too. It is the caller's own value if the caller has one.
func (g *group) selectAssignor(caller *member) Assignor {
	if !slices.ContainsFunc(g.members, func(m *member) bool { return !m.away }) {
		return nil
	}
	isLocal := func(m *member) bool { return m.local != nil }
	i := slices.IndexFunc(g.members, isLocal)
	if i < 0 { // as in Kafka, classic members have no vote
		name := g.vote(func(m *member, name string) bool { return m.kind != kindClassic && builtins[name] != nil })
		if name == "" {
			return Uniform()
		}
		return builtins[name]
	}
	name := g.voteAmong(func(m *member) bool { return len(m.protocols) > 0 })
	if name == "" {
		name = g.voteAmong(isLocal)
	}
	if caller == nil || caller.local == nil {
		caller = g.members[i]
	}
	return caller.local.Assignors[slices.IndexFunc(caller.protocols, func(p Protocol) bool { return p.Name == name })]
}

// voteAmong is vote for the protocols that all matching members support.
func (g *group) voteAmong(match func(*member) bool) string {
	supported := map[string]bool{}
	return g.vote(func(_ *member, name string) bool {
		if _, ok := supported[name]; !ok {
			supported[name] = g.supported(name, match)
		}
		return supported[name]
	})
}

// vote returns the protocol that is the first valid one of most members, or "". The oldest member breaks a tie.
func (g *group) vote(valid func(m *member, name string) bool) (best string) {
	votes := map[string]int{}
	for _, m := range g.members {
		if i := slices.IndexFunc(m.protocols, func(p Protocol) bool { return valid(m, p.Name) }); i >= 0 {
			votes[m.protocols[i].Name]++
		}
	}
	for _, m := range g.members {
		for _, p := range m.protocols {
			if votes[p.Name] > votes[best] {
				best = p.Name
			}
		}
	}
	return best
}

// supported reports whether all matching members support a protocol.
func (g *group) supported(name string, match func(*member) bool) bool {
	return !slices.ContainsFunc(g.members, func(m *member) bool { return match(m) && m.protocol(name) == nil })
}
