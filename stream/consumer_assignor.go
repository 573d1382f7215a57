package stream

import "github.com/runnelmq/runnel/group"

// Assignor distributes partitions among the members of a group (ConsumerPartitionAssignor). The group's leader calls
// Assign for all members.
type Assignor interface {
	// Name identifies the strategy. Members agree on an assignor by its name.
	Name() string
	// Cooperative reports whether members keep their partitions during a rebalance and revoke only those that move
	// (KIP-429). Otherwise they revoke all partitions first. In a cooperative group a partition that moves is withheld
	// from its new owner until the old owner has revoked it; a second rebalance then assigns it. Assign need not
	// handle this.
	Cooperative() bool
	// Assign returns the partitions of each member, by member id. partitions holds the partition count of every
	// existing topic that a member subscribes to. Assign may give a partition to several members. They must then
	// coordinate order and commits themselves, and none of them has the partition in Owned.
	Assign(members []GroupMember, partitions map[string]int32) map[string][]TopicPartition
}

// GroupMember describes a member to an Assignor.
type GroupMember struct {
	ID         string           // member id
	InstanceID string           // "" unless the member is static
	Topics     []string         // subscribed topics
	UserData   []byte           // user data of the subscription
	Owned      []TopicPartition // partitions that the member owns
	Generation int32            // generation in which it received Owned; -1 if unknown
}

// RangeAssignor gives each subscriber of a topic a contiguous range of its partitions (Kafka's RangeAssignor).
func RangeAssignor() Assignor { return builtinAssignor{group.Range()} }

// RoundRobinAssignor assigns all partitions to the members in turn (Kafka's RoundRobinAssignor).
func RoundRobinAssignor() Assignor { return builtinAssignor{group.RoundRobin()} }

// StickyAssignor balances partitions evenly among the members and moves as few as possible (Kafka's StickyAssignor).
func StickyAssignor() Assignor { return builtinAssignor{group.Sticky()} }

// CooperativeStickyAssignor is like StickyAssignor, but members keep their partitions during a rebalance and revoke
// only those that move (Kafka's CooperativeStickyAssignor). It is the default.
func CooperativeStickyAssignor() Assignor { return builtinAssignor{group.CooperativeSticky()} }

// toGroupAssignor converts a for package group. A built-in assignor is unwrapped, because the sticky ones exchange
// user data through an optional interface that a wrapper would hide.
func toGroupAssignor(a Assignor) group.Assignor {
	if b, ok := a.(builtinAssignor); ok {
		return b.Assignor
	}
	return customAssignor{a}
}

// builtinAssignor adapts a group.Assignor to Assignor.
type builtinAssignor struct{ group.Assignor }

func (a builtinAssignor) Assign(members []GroupMember, partitions map[string]int32) map[string][]TopicPartition {
	converted := make([]group.Member, len(members))
	for i, m := range members {
		converted[i] = group.Member(m)
	}
	return a.Assignor.Assign(converted, partitions)
}

// customAssignor adapts an application's Assignor to group.Assignor.
type customAssignor struct{ Assignor }

func (a customAssignor) Assign(members []group.Member, partitions map[string]int32) map[string][]TopicPartition {
	converted := make([]GroupMember, len(members))
	for i, m := range members {
		converted[i] = GroupMember(m)
	}
	return a.Assignor.Assign(converted, partitions)
}
