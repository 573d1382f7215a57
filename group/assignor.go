package group

import (
	"cmp"
	"maps"
	"slices"
	"strings"

	"github.com/runnelmq/runnel/internal/kafka"
)

// Member is what an assignor knows of a member.
type Member struct {
	ID         string
	InstanceID string // of a static member
	Topics     []string
	UserData   []byte
	// Owned lists the member's partitions. Generation is the one that assigned them, or -1 if unknown.
	Owned      []kafka.TopicPartition
	Generation int32
}

// Assignor distributes the partitions of topics among the members of a group (ConsumerPartitionAssignor). The
// coordinator calls Assign, or the leader of a classic group.
type Assignor interface {
	// Name identifies the assignor. Members that use it together must report the same name.
	Name() string
	// Cooperative reports whether members keep their partitions during a rebalance and revoke only those that move
	// (KIP-429). Otherwise they revoke all partitions first. In a cooperative group a moving partition stays unassigned
	// until its owner has revoked it. A second rebalance then assigns it.
	Cooperative() bool
	// Assign returns the partitions of each member, by member id. partitions holds the partition count of every
	// subscribed topic that exists. Assign may give a partition to several members. They must then coordinate order and
	// commits themselves, and none of them is reported as its owner.
	Assign(members []Member, partitions map[string]int32) map[string][]kafka.TopicPartition
}

// builtins holds this package's assignors by name.
var builtins = map[string]Assignor{
	"uniform": Uniform(), "range": Range(), "roundrobin": RoundRobin(), "sticky": Sticky(),
	"cooperative-sticky": CooperativeSticky(),
}

// isBuiltin reports whether a is one of this package's assignors, and not an application's of the same name.
func isBuiltin(a Assignor) bool { return a == builtins[a.Name()] }

// onlyBalances reports whether any subscriber is as good an owner of a partition as any other.
func onlyBalances(a Assignor) bool {
	return a == Uniform() || a == Sticky() || a == CooperativeSticky()
}

// userDataCodec is an assignor whose members report their previous partitions or generation in user data.
type userDataCodec interface {
	encodeUserData(owned []kafka.TopicPartition, generation int32) []byte
	// decodeUserData fills in the fields of m that the subscription itself left unset.
	decodeUserData(m *Member)
}

// Assign runs an assignor for the leader of a classic group. If it is cooperative, Assign withholds the partitions that
// must be revoked first. A partition that two members own goes to a third only after both have revoked it.
func Assign(assignor Assignor, members []Member, partitions map[string]int32) map[string][]kafka.TopicPartition {
	members = slices.Clone(members)
	sortMembers(members)
	if codec, ok := assignor.(userDataCodec); ok {
		for i := range members {
			codec.decodeUserData(&members[i])
		}
	}

	owners := dropConflicts(members, partitions)
	assignment := assignor.Assign(members, partitions)
	if !assignor.Cooperative() {
		return assignment
	}

	for id, tps := range assignment {
		assignment[id] = slices.DeleteFunc(slices.Clone(tps), func(tp kafka.TopicPartition) bool {
			alreadyOwned := slices.Contains(owners[tp], id)
			mustRevoke := func(owner string) bool { return !slices.Contains(assignment[owner], tp) }
			return !alreadyOwned && slices.ContainsFunc(owners[tp], mustRevoke)
		})
	}
	return assignment
}

// sortMembers puts static members first, by instance id, then the others by member id.
func sortMembers(members []Member) {
	slices.SortFunc(members, func(a, b Member) int {
		aStatic, bStatic := a.InstanceID != "", b.InstanceID != ""
		switch {
		case aStatic && !bStatic:
			return -1
		case bStatic && !aStatic:
			return 1
		}
		return cmp.Or(strings.Compare(a.InstanceID, b.InstanceID), strings.Compare(a.ID, b.ID))
	})
}

// dropConflicts leaves each partition in the Owned list of at most one member: the one with the highest generation. It
// drops tied claims, and claims to missing partitions or unsubscribed topics. It returns the current owners, including
// tied ones.
func dropConflicts(members []Member, partitions map[string]int32) (owners map[kafka.TopicPartition][]string) {
	claims := map[kafka.TopicPartition][]string{} // ids of the members that claim it in its newest generation
	newest := map[kafka.TopicPartition]int32{}
	for _, m := range members {
		for _, tp := range m.Owned {
			switch {
			case claims[tp] == nil || m.Generation > newest[tp]:
				claims[tp] = []string{m.ID}
				newest[tp] = m.Generation
			case m.Generation == newest[tp] && !slices.Contains(claims[tp], m.ID):
				claims[tp] = append(claims[tp], m.ID)
			}
		}
	}

	owners = map[kafka.TopicPartition][]string{}
	for i := range members {
		m := &members[i]
		var owned []kafka.TopicPartition
		for _, tp := range m.Owned {
			exists := tp.Partition >= 0 && tp.Partition < partitions[tp.Topic]
			if !exists || !slices.Contains(m.Topics, tp.Topic) {
				continue
			}
			outdated := !slices.Contains(claims[tp], m.ID)
			listedTwice := slices.Contains(owners[tp], m.ID)
			if outdated || listedTwice {
				continue
			}
			owners[tp] = append(owners[tp], m.ID)
			if len(claims[tp]) == 1 {
				owned = append(owned, tp)
			}
		}
		m.Owned = owned
	}
	return owners
}

// subscribers returns the indexes of the subscribed members for each topic that exists.
func subscribers(members []Member, partitions map[string]int32) map[string][]int {
	byTopic := map[string][]int{}
	for i, m := range members {
		for topic := range toSet(m.Topics) {
			if partitions[topic] > 0 {
				byTopic[topic] = append(byTopic[topic], i)
			}
		}
	}
	return byTopic
}

func toSet[T comparable](values []T) map[T]bool {
	s := make(map[T]bool, len(values))
	for _, v := range values {
		s[v] = true
	}
	return s
}

func sortedTopics[V any](m map[string]V) []string { return slices.Sorted(maps.Keys(m)) }

// emptyAssignment returns an assignment with an empty entry for each member.
func emptyAssignment(members []Member) map[string][]kafka.TopicPartition {
	out := make(map[string][]kafka.TopicPartition, len(members))
	for _, m := range members {
		out[m.ID] = nil
	}
	return out
}

// Range returns Kafka's RangeAssignor. It splits each topic into one range of partitions per subscriber. The first
// members get one partition more if the split is uneven. The client's and the server's assignor of that name agree.
func Range() Assignor { return rangeAssignor{} }

type rangeAssignor struct{}

func (rangeAssignor) Name() string      { return "range" }
func (rangeAssignor) Cooperative() bool { return false }

func (rangeAssignor) Assign(members []Member, partitions map[string]int32) map[string][]kafka.TopicPartition {
	assignment := emptyAssignment(members)
	byTopic := subscribers(members, partitions)
	for _, topic := range sortedTopics(byTopic) {
		readers := byTopic[topic]
		share := partitions[topic] / int32(len(readers))
		extra := partitions[topic] % int32(len(readers))

		next := int32(0)
		for i, m := range readers {
			take := share
			if int32(i) < extra {
				take++
			}
			id := members[m].ID
			for range take {
				assignment[id] = append(assignment[id], kafka.TopicPartition{Topic: topic, Partition: next})
				next++
			}
		}
	}
	return assignment
}

// RoundRobin returns Kafka's RoundRobinAssignor. It deals all partitions, sorted by topic and number, to the members in
// turn, and skips members that do not subscribe to the topic.
func RoundRobin() Assignor { return roundRobin{} }

type roundRobin struct{}

func (roundRobin) Name() string      { return "roundrobin" }
func (roundRobin) Cooperative() bool { return false }

func (roundRobin) Assign(members []Member, partitions map[string]int32) map[string][]kafka.TopicPartition {
	assignment := emptyAssignment(members)
	byTopic := subscribers(members, partitions)
	turn := 0
	for _, topic := range sortedTopics(byTopic) {
		for p := range partitions[topic] {
			for !slices.Contains(byTopic[topic], turn%len(members)) {
				turn++
			}
			id := members[turn%len(members)].ID
			assignment[id] = append(assignment[id], kafka.TopicPartition{Topic: topic, Partition: p})
			turn++
		}
	}
	return assignment
}
