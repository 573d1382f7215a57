package group

import "bytes"

// Planner is the part of an assignor whose members tell each other more than their partitions, as those of Kafka Streams do. Each
// member sends a report as the user data of its subscription, and all get the same plan as the user data of their assignments.
//
// Its methods are called on any goroutine. They must not block or call the consumer.
type Planner interface {
	// Attach gives it the function that asks for a rebalance (enforceRebalance).
	Attach(rebalance func())
	// Report returns the member's user data (subscriptionUserData), which the caller must not change.
	Report() []byte
	// Plan returns the plan that goes with the result of Assign for these members, in whichever order they are.
	Plan(members []Member) []byte
	// Follow gives the member a plan, before its partitions change (onAssignment). It may get the same plan again, or an empty one
	// if another assignor has stood in.
	Follow(plan []byte)
}

// setPlan installs the plan that goes with a new target. Local members learn of it with the target, and classic ones must join again.
func (g *group) setPlan(plan []byte) {
	if bytes.Equal(plan, g.plan) {
		return
	}
	g.plan = plan
	for _, m := range g.members {
		m.mustBeTold = true
	}
}

// hasNewReport reports whether the Join of a classic member changes what a Planner knows of it.
func (g *group) hasNewReport(m *member, next Subscription) bool {
	isPlanned := g.anyMember(func(other *member) bool { return isLocal(other) && other.local.Planner != nil })
	if !isPlanned || len(m.protocols) == 0 {
		return false
	}
	last, _ := subscriptionOf(ConsumerProtocol, m.protocols)
	return !bytes.Equal(last.UserData, next.UserData)
}
