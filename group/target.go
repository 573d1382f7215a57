package group

import (
	"fmt"
	"maps"
	"slices"

	"github.com/runnelmq/runnel/internal/kafka"
)

// outdateTarget starts a new group epoch, unless the current one has no target and none is being computed.
func (g *group) outdateTarget() {
	if !g.needsTarget() || g.assigning != nil {
		g.generation++
	}
}

func (g *group) needsTarget() bool { return g.targetEpoch != g.generation }

// updateTarget computes the target of the group epoch if it is missing. An application's assignor may block or call the
// engine, so it runs without the lock, and only in the request of a member, the caller. The others go on with the old
// target meanwhile. Without a caller there is no error.
func (g *group) updateTarget(caller *member) error {
	for g.refreshTopics(); g.needsTarget() && g.assigning == nil; g.refreshTopics() {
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

// assignorRun is a call of an application's assignor.
type assignorRun struct {
	caller *member // its request makes the call
	owner  *member // the assignor is from its configuration
}

// assignUnlocked runs an application's assignor. The result counts only if the group has not changed meanwhile. The
// request fails if a later one of the caller has overtaken it, because what it reports is out of date.
func (g *group) assignUnlocked(a Assignor, caller *member) (ok bool, err error) {
	id, epoch, steps := Identity{MemberID: caller.id, InstanceID: caller.instance}, g.generation, caller.steps
	target, err := g.runAssignor(a, &assignorRun{caller, g.assignorOwner(caller)})
	if target != nil && g.generation == epoch {
		g.setTarget(a, target)
	}
	switch m, gone := g.identify(id); {
	case g.state == Dead:
		return false, kafka.ErrClosed
	case gone != nil:
		return false, gone
	case m != caller || m.away:
		return false, unknownMember(id.MemberID)
	case m.steps != steps || !g.incremental:
		g.notifyAll() // the target may still be missing
		if m.kind == kindClassic {
			return false, kafka.ErrRebalance
		}
		return false, fmt.Errorf("%w: the member has sent a later request", kafka.ErrFencedEpoch)
	case err != nil && m.kind != kindLocal:
		g.c.o.Logger.Warn("cannot assign partitions", "group", g.name, "error", err)
		return false, nil
	}
	return err == nil, err
}

// runAssignor calls Assign without the lock. The target is nil after a panic, or if the run was abandoned.
func (g *group) runAssignor(a Assignor, run *assignorRun) (target map[string][]kafka.TopicPartition, err error) {
	members, counts := g.assignorInput(a.Name())
	g.assigning = run
	g.unlock()
	defer func() {
		if v := recover(); v != nil {
			err = fmt.Errorf("%w: assignor %s panicked: %v", kafka.ErrInconsistentProtocol, kafka.Printable(a.Name()), v)
		}
		g.mu.Lock()
		switch {
		case g.assigning != run:
			target = nil
		case target == nil:
			g.abandonAssignor(run.caller)
		default:
			g.assigning = nil
		}
	}()
	return maps.Collect(maps.All(a.Assign(members, counts))), nil // never nil
}

// abandonAssignor lets other members compute the target if m's request or m's assignor is still at it.
func (g *group) abandonAssignor(m *member) {
	if run := g.assigning; run != nil && (run.caller == m || run.owner == m) {
		g.assigning = nil
		g.notifyAll()
	}
}

// assignorInput returns the arguments of Assign. Members claim what they own, not their last target: a partition that
// has not moved yet costs nothing to keep, and one without an owner costs nothing to give away.
func (g *group) assignorInput(assignor string) ([]Member, map[string]int32) {
	members := make([]Member, len(g.members))
	for i, m := range g.members {
		x := Member{ID: m.id, InstanceID: m.instance, Topics: slices.Clone(m.topics), Generation: -1}
		x.Owned = slices.DeleteFunc(m.usable(), func(tp kafka.TopicPartition) bool {
			return !m.subscribes(tp.Topic) || !g.exists(tp) || len(g.owners[tp]) > 1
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
	for _, m := range g.members {
		for _, name := range m.topics {
			if t, ok := g.topics[name]; ok {
				counts[name] = t.Partitions
			}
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
	owner := g.assignorOwner(caller)
	if owner == nil { // as in Kafka, classic members have no vote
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
	return owner.local.Assignors[slices.IndexFunc(owner.protocols, func(p Protocol) bool { return p.Name == name })]
}

func isLocal(m *member) bool { return m.local != nil }

// assignorOwner returns the local member whose assignors a request uses, or nil if there is none.
func (g *group) assignorOwner(caller *member) *member {
	if caller != nil && isLocal(caller) {
		return caller
	}
	if i := slices.IndexFunc(g.members, isLocal); i >= 0 {
		return g.members[i]
	}
	return nil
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
