package stream

import "github.com/runnelmq/runnel/group"

// Assignor distributes partitions among the members of a group (ConsumerPartitionAssignor). Assign is called for
// all members at once, with no lock held: in a poll or Subscribe of one member, or in a request of a Kafka client that is
// in the same group. A panic in it removes the polling member, which gets ErrInconsistentProtocol.
type Assignor interface {
	// Name identifies the strategy. Members agree on an assignor by its name.
	Name() string
	// Cooperative reports whether a listener is notified only of the partitions that move (KIP-429). Otherwise a member with a
	// listener revokes all its partitions whenever its assignment changes. Either way a partition that moves is withheld from its
	// new owner until the old owner has revoked it. Assign need not handle this.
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

// UniformAssignor is the default of Kafka's clients with group.protocol=consumer (Kafka's UniformAssignor). It assigns as
// CooperativeStickyAssignor does.
func UniformAssignor() Assignor { return builtinAssignor{group.Uniform()} }

// RoundRobinAssignor assigns all partitions to the members in turn (Kafka's RoundRobinAssignor).
func RoundRobinAssignor() Assignor { return builtinAssignor{group.RoundRobin()} }

// StickyAssignor balances partitions evenly among the members and moves as few as possible (Kafka's StickyAssignor).
func StickyAssignor() Assignor { return builtinAssignor{group.Sticky()} }

// CooperativeStickyAssignor is like StickyAssignor, but a listener is notified only of the partitions that move (Kafka's
// CooperativeStickyAssignor). It is the default.
func CooperativeStickyAssignor() Assignor { return builtinAssignor{group.CooperativeSticky()} }

// toGroupAssignors converts ConsumerConfig.Assignors. Built-in ones are unwrapped, so that the coordinator knows them.
func toGroupAssignors(as []Assignor) (converted []group.Assignor) {
	if len(as) == 0 {
		return []group.Assignor{group.CooperativeSticky()}
	}
	for _, a := range as {
		if b, ok := a.(builtinAssignor); ok {
			converted = append(converted, b.Assignor)
		} else {
			converted = append(converted, customAssignor{a, a.Name()})
		}
	}
	return converted
}

// attachPlanner connects an assignor that is a group.Planner with the coordinator.
func (c *consumer) attachPlanner() {
	for _, a := range c.c.Assignors {
		if planner, ok := a.(group.Planner); ok {
			c.local.Planner = planner
			planner.Attach(func() {
				c.needsRebalance.Store(true)
				c.requestHeartbeat(false)
			})
		}
	}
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
type customAssignor struct {
	Assignor
	name string // the coordinator asks for it under a lock
}

func isCustom(a group.Assignor) bool {
	_, ok := a.(customAssignor)
	return ok
}

func (a customAssignor) Name() string { return a.name }

func (a customAssignor) Assign(members []group.Member, partitions map[string]int32) map[string][]TopicPartition {
	converted := make([]GroupMember, len(members))
	for i, m := range members {
		converted[i] = GroupMember(m)
	}
	return a.Assignor.Assign(converted, partitions)
}
