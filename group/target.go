package group

import (
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/runnelmq/runnel/internal/kafka"
)

// outdateTarget asks for a new target, by starting a new group epoch. If the current epoch has no target yet, no new epoch is needed,
// unless an assignor is already working on the state from before the change.
func (g *group) outdateTarget() {
	if !g.needsTarget() || g.assigning != nil {
		g.generation++
	}
}

// needsTarget reports whether the members' targets were computed for an earlier group epoch.
func (g *group) needsTarget() bool { return g.targetEpoch != g.generation }

// updateTarget computes the target of the group epoch if it is missing. caller is the member whose request is being handled, or nil. An
// application's assignor may block or call the engine, so it runs without the lock, and only if there is a caller. The other members
// keep the old target meanwhile. If caller is nil, the error is always nil.
func (g *group) updateTarget(caller *member) error {
	if g.postponeTarget() {
		return nil
	}

	for {
		g.refreshTopics()
		if !g.needsTarget() || g.assigning != nil {
			return nil
		}

		assignor := g.selectAssignor(caller)
		switch {
		case assignor == nil: // all members are away
			return nil
		case onlyBalances(assignor):
			g.setTarget(assignor, g.balanceAroundBusy(assignor), nil)
		case isBuiltin(assignor):
			members, counts := g.assignorInput(assignor.Name())
			g.setTarget(assignor, assignor.Assign(members, counts), nil)
		case caller == nil:
			g.notifyAll() // the next heartbeat runs the application's assignor
			return nil
		default:
			if ok, err := g.assignUnlocked(assignor, caller); !ok {
				return err
			}
		}
	}
}

// notifyAll asks all local members for a heartbeat.
func (g *group) notifyAll() {
	for _, m := range g.members {
		g.notify(m)
	}
}

// assignorRun is a call of an application's assignor.
type assignorRun struct {
	caller *member // its request makes the call
	owner  *member // the assignor is from its configuration
	plan   []byte  // the result of its Planner
}

// assignUnlocked runs an application's assignor, and releases the lock meanwhile. The result is used only if the group has not changed.
// The request fails if a later request of the same member has overtaken it, because what it reports is out of date. ok says that the
// request may continue to compute targets.
func (g *group) assignUnlocked(assignor Assignor, caller *member) (ok bool, err error) {
	id := Identity{MemberID: caller.id, InstanceID: caller.instanceID}
	epoch := g.generation
	requests := caller.requests

	run := &assignorRun{caller: caller, owner: g.assignorOwner(caller)}
	target, err := g.runAssignor(assignor, run)
	if target != nil && g.generation == epoch {
		g.setTarget(assignor, target, run.plan)
	}

	// The lock was released, so anything may have happened to the caller.
	m, gone := g.identify(id)
	switch {
	case g.state == Dead:
		return false, kafka.ErrClosed
	case gone != nil:
		return false, gone
	case m != caller || m.away:
		return false, unknownMember(id.MemberID)
	case m.requests != requests || !g.incremental:
		g.notifyAll() // the target may still be missing
		if m.kind == kindClassic {
			return false, kafka.ErrRebalance
		}
		return false, fmt.Errorf("%w: the member has sent a later request", kafka.ErrFencedEpoch)
	case err != nil && m.kind != kindLocal: // the assignor is not this member's, so its request does not fail
		g.options.Logger.Warn("cannot assign partitions", "group", g.name, "error", err)
		return false, nil
	}
	return err == nil, err
}

// runAssignor calls Assign without the lock. The target is nil after a panic, or if the run was abandoned.
func (g *group) runAssignor(assignor Assignor, run *assignorRun) (target map[string][]kafka.TopicPartition, err error) {
	members, counts := g.assignorInput(assignor.Name())
	planner := run.owner.local.Planner
	g.assigning = run
	g.unlock()

	defer func() {
		if v := recover(); v != nil {
			err = fmt.Errorf("%w: assignor %s panicked: %v",
				kafka.ErrInconsistentProtocol, kafka.Printable(assignor.Name()), v)
		}

		g.mu.Lock()
		switch {
		case g.assigning != run: // abandoned
			target = nil
		case target == nil: // Assign did not return
			g.abandonAssignor(run.caller)
		default:
			g.assigning = nil
		}
	}()
	result := assignor.Assign(members, counts)
	if planner != nil {
		run.plan = planner.Plan(members)
	}
	return maps.Collect(maps.All(result)), nil // a copy, which is not nil even if result is
}

// abandonAssignor gives up the running call of an assignor if m's request made it or the assignor is m's. Another member
// then computes the target.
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
		input := Member{ID: m.id, InstanceID: m.instanceID, Topics: slices.Clone(m.topics), Generation: -1}
		input.Owned = slices.DeleteFunc(m.usable(), func(tp kafka.TopicPartition) bool {
			return !m.subscribes(tp.Topic) || !g.partitionExists(tp) || len(g.owners[tp]) > 1
		})
		if m.epoch != JoinEpoch {
			input.Generation = m.epoch
		}
		if p := m.protocol(assignor); p != nil && m.kind == kindClassic {
			subscription, _ := ParseSubscription(p.Metadata) // if it is malformed, there is no user data
			input.UserData = slices.Clone(subscription.UserData)
		}
		if isLocal(m) && m.local.Planner != nil {
			input.UserData = m.local.Planner.Report()
		}
		members[i] = input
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
func (g *group) setTarget(assignor Assignor, target map[string][]kafka.TopicPartition, plan []byte) {
	g.protocol = assignor.Name()
	g.setPlan(plan)
	g.targetTime = time.Now()

	// The members' epochs change, and the group's may have been saved before, so an amendment is not enough.
	if g.amendable {
		g.dirty = true
	}
	for _, m := range g.members {
		tps := slices.DeleteFunc(slices.Clone(target[m.id]), func(tp kafka.TopicPartition) bool {
			return !g.partitionExists(tp)
		})
		slices.SortFunc(tps, kafka.TopicPartition.Compare)
		m.target = slices.Compact(tps)
	}

	g.planReassignments(assignor)
	g.assertOneTargetEach(assignor)
	g.announceTarget()
}

// checkAssignors refuses a local member that has no assignor in common with the other local members.
func (g *group) checkAssignors(local *Local, except *member) error {
	if local == nil {
		return nil
	}
	var names []string
	for _, a := range local.Assignors {
		if g.allSupport(a.Name(), func(m *member) bool { return m.local != nil && m != except }) {
			return nil
		}
		names = append(names, kafka.Printable(a.Name()))
	}
	return fmt.Errorf("%w: %s %v", kafka.ErrInconsistentProtocol, ConsumerProtocol, names)
}

// selectAssignor returns the assignor that most members prefer, or nil if all members are away. All local members must support it, and
// if possible the other members do too. If caller is a local member, the result is one of caller's own Assignor values.
func (g *group) selectAssignor(caller *member) Assignor {
	if !g.anyMember(func(m *member) bool { return !m.away }) {
		return nil
	}

	owner := g.assignorOwner(caller)
	if owner == nil {
		// Without a local member only built-in assignors are at hand. As in Kafka, classic members have no vote.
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
	// The protocols of a local member are its assignors, in the same order.
	i := slices.IndexFunc(owner.protocols, func(p Protocol) bool { return p.Name == name })
	return owner.local.Assignors[i]
}

// isLocal reports whether m runs in this process now. A static member that is away has kindLocal, but is not local.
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

// voteAmong holds a vote among the protocols that all matching members support, and returns the winner, or "".
func (g *group) voteAmong(match func(*member) bool) string {
	supported := map[string]bool{} // remembers allSupport, which reads all members
	return g.vote(func(_ *member, name string) bool {
		if _, ok := supported[name]; !ok {
			supported[name] = g.allSupport(name, match)
		}
		return supported[name]
	})
}

// vote returns the protocol with the most votes, or "". Each member votes for the first of its protocols that is valid.
// The oldest member breaks a tie.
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

// allSupport reports whether all matching members support a protocol.
func (g *group) allSupport(name string, match func(*member) bool) bool {
	return !g.anyMember(func(m *member) bool { return match(m) && m.protocol(name) == nil })
}
