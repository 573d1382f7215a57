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
func Assign(a Assignor, members []Member, partitions map[string]int32) map[string][]kafka.TopicPartition {
	members = slices.Clone(members)
	sortMembers(members)
	if u, ok := a.(userDataCodec); ok {
		for i := range members {
			u.decodeUserData(&members[i])
		}
	}
	owners := dropConflicts(members, partitions)
	out := a.Assign(members, partitions)
	if !a.Cooperative() {
		return out
	}
	for id, tps := range out {
		out[id] = slices.DeleteFunc(slices.Clone(tps), func(tp kafka.TopicPartition) bool {
			givesUp := func(owner string) bool { return !slices.Contains(out[owner], tp) }
			return !slices.Contains(owners[tp], id) && slices.ContainsFunc(owners[tp], givesUp)
		})
	}
	return out
}

// sortMembers puts static members first, by instance id, then the others by member id.
func sortMembers(members []Member) {
	slices.SortFunc(members, func(a, b Member) int {
		if a.InstanceID != "" && b.InstanceID != "" {
			return cmp.Or(strings.Compare(a.InstanceID, b.InstanceID), strings.Compare(a.ID, b.ID))
		}
		if (a.InstanceID != "") != (b.InstanceID != "") {
			if a.InstanceID != "" {
				return -1
			}
			return 1
		}
		return strings.Compare(a.ID, b.ID)
	})
}

// dropConflicts leaves each partition in the Owned list of at most one member: the one with the highest generation. It
// drops tied claims, and claims to missing partitions or unsubscribed topics. It returns the current owners, including
// tied ones.
func dropConflicts(members []Member, partitions map[string]int32) (owners map[kafka.TopicPartition][]string) {
	claims := map[kafka.TopicPartition][]string{} // of the highest generation
	since := map[kafka.TopicPartition]int32{}
	for _, m := range members {
		for _, tp := range m.Owned {
			switch {
			case claims[tp] == nil || m.Generation > since[tp]:
				claims[tp], since[tp] = []string{m.ID}, m.Generation
			case m.Generation == since[tp] && !slices.Contains(claims[tp], m.ID):
				claims[tp] = append(claims[tp], m.ID)
			}
		}
	}
	owners = map[kafka.TopicPartition][]string{}
	for i := range members {
		m := &members[i]
		var owned []kafka.TopicPartition
		for _, tp := range m.Owned {
			if tp.Partition < 0 || tp.Partition >= partitions[tp.Topic] || !slices.Contains(m.Topics, tp.Topic) ||
				!slices.Contains(claims[tp], m.ID) || slices.Contains(owners[tp], m.ID) {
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
	out := map[string][]int{}
	for i, m := range members {
		for t := range toSet(m.Topics) {
			if partitions[t] > 0 {
				out[t] = append(out[t], i)
			}
		}
	}
	return out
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
	out := emptyAssignment(members)
	subs := subscribers(members, partitions)
	for _, topic := range sortedTopics(subs) {
		ms := subs[topic]
		n, each := partitions[topic], partitions[topic]/int32(len(ms))
		next := int32(0)
		for i, m := range ms {
			take := each
			if int32(i) < n%int32(len(ms)) {
				take++
			}
			id := members[m].ID
			for range take {
				out[id] = append(out[id], kafka.TopicPartition{Topic: topic, Partition: next})
				next++
			}
		}
	}
	return out
}

// RoundRobin returns Kafka's RoundRobinAssignor. It deals all partitions, sorted by topic and number, to the members in
// turn, and skips members that do not subscribe to the topic.
func RoundRobin() Assignor { return roundRobin{} }

type roundRobin struct{}

func (roundRobin) Name() string      { return "roundrobin" }
func (roundRobin) Cooperative() bool { return false }

func (roundRobin) Assign(members []Member, partitions map[string]int32) map[string][]kafka.TopicPartition {
	out := emptyAssignment(members)
	subs := subscribers(members, partitions)
	turn := 0
	for _, topic := range sortedTopics(subs) {
		for p := range partitions[topic] {
			for !slices.Contains(subs[topic], turn%len(members)) {
				turn++
			}
			id := members[turn%len(members)].ID
			out[id] = append(out[id], kafka.TopicPartition{Topic: topic, Partition: p})
			turn++
		}
	}
	return out
}
