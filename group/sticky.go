package group

import (
	"cmp"
	"encoding/binary"
	"slices"

	"github.com/runnelmq/runnel/internal/kafka"
)

// Sticky returns an assignor that spreads partitions as evenly as subscriptions allow, with the fewest possible moves
// (StickyAssignor).
func Sticky() Assignor { return sticky{} }

// CooperativeSticky returns Sticky for a cooperative group (CooperativeStickyAssignor).
func CooperativeSticky() Assignor { return cooperativeSticky{} }

// Uniform returns Kafka's default server-side assignor (UniformAssignor). It assigns as Sticky does.
func Uniform() Assignor { return uniform{} }

type uniform struct{ cooperativeSticky }

func (uniform) Name() string { return "uniform" }

// maxOptimized is the size of the largest group with overlapping subscriptions that gets the optimal assignment, because the search is
// cubic. A larger group gets an assignment that no single move improves.
const maxOptimized = 256

type sticky struct{}

func (sticky) Name() string      { return "sticky" }
func (sticky) Cooperative() bool { return false }

func (sticky) Assign(members []Member, partitions map[string]int32) map[string][]kafka.TopicPartition {
	if len(members) == 0 {
		return emptyAssignment(members)
	}

	b := newBalancer(members, partitions)
	b.keepOwned()
	if classes := b.classes(); classes != nil { // each topic is read by one class alone
		for _, c := range classes {
			b.trim(c)
		}
		b.assignRest()
	} else { // subscriptions overlap
		b.assignRest()
		b.level()
		if len(members) <= maxOptimized {
			b.optimize()
		}
	}
	return b.assignment(members)
}

// encodeUserData encodes the owned partitions and their generation, as Kafka's StickyAssignor does.
func (sticky) encodeUserData(owned []kafka.TopicPartition, generation int32) []byte {
	b := appendPartitions(nil, owned)
	return binary.BigEndian.AppendUint32(b, uint32(generation))
}

func (sticky) decodeUserData(m *Member) {
	if len(m.Owned) > 0 || len(m.UserData) == 0 {
		return
	}
	r := reader{rest: m.UserData}
	owned := r.partitions()
	generation := int32(-1) // the first version of the user data has none
	if len(r.rest) >= 4 {
		generation = r.int32()
	}
	if !r.malformed { // malformed user data claims nothing
		m.Owned = owned
		m.Generation = generation
	}
}

type cooperativeSticky struct{}

func (cooperativeSticky) Name() string      { return "cooperative-sticky" }
func (cooperativeSticky) Cooperative() bool { return true }

// encodeUserData encodes the generation, which subscriptions lack before version 2.
func (cooperativeSticky) encodeUserData(_ []kafka.TopicPartition, generation int32) []byte {
	return binary.BigEndian.AppendUint32(nil, uint32(generation))
}

func (cooperativeSticky) decodeUserData(m *Member) {
	if m.Generation < 0 && len(m.UserData) == 4 {
		r := reader{rest: m.UserData}
		m.Generation = r.int32()
	}
}

func (cooperativeSticky) Assign(members []Member, partitions map[string]int32) map[string][]kafka.TopicPartition {
	return sticky{}.Assign(members, partitions)
}

// balancer builds a sticky assignment. It refers to members and topics by index.
type balancer struct {
	topics          []string         // those that exist and have subscribers, sorted
	partitionCounts []int32          // partitions of each topic
	subscribers     [][]int          // subscribers of each topic
	owned           [][]partitionRef // by member: the partitions that it claims
	prevOwner       [][]int          // by topic and partition; -1: none
	assigned        [][]partitionRef // by member: the assignment so far
	taken           [][]bool         // by topic and partition
}

// partitionRef is a topic index and a partition.
type partitionRef struct{ topic, partition int }

func newBalancer(members []Member, partitions map[string]int32) *balancer {
	b := &balancer{
		assigned: make([][]partitionRef, len(members)),
		owned:    make([][]partitionRef, len(members)),
	}

	byTopic := subscribers(members, partitions)
	topicIndex := map[string]int{}
	for _, topic := range sortedTopics(byTopic) {
		topicIndex[topic] = len(b.topics)
		b.topics = append(b.topics, topic)
		b.partitionCounts = append(b.partitionCounts, partitions[topic])
		b.subscribers = append(b.subscribers, byTopic[topic])
		owners := make([]int, partitions[topic])
		for i := range owners {
			owners[i] = -1
		}
		b.prevOwner = append(b.prevOwner, owners)
		b.taken = append(b.taken, make([]bool, partitions[topic]))
	}

	for i, m := range members {
		for _, tp := range m.Owned {
			p := partitionRef{topicIndex[tp.Topic], int(tp.Partition)}
			b.owned[i] = append(b.owned[i], p)
			b.prevOwner[p.topic][p.partition] = i
		}
		slices.SortFunc(b.owned[i], compareRefs)
	}
	return b
}

func compareRefs(a, b partitionRef) int {
	return cmp.Or(cmp.Compare(a.topic, b.topic), cmp.Compare(a.partition, b.partition))
}

// class is a set of members with the same topics.
type class struct {
	members    []int
	partitions int // of all its topics
}

// classes groups the members by their topics. It returns nil if two classes would share a topic. Otherwise trim and
// assignRest alone are optimal.
func (b *balancer) classes() (all []*class) {
	classOf := make([]*class, len(b.assigned)) // by member
	for topic, members := range b.subscribers {
		c := classOf[members[0]]
		if c == nil {
			c = &class{members: members}
			all = append(all, c)
		}
		if !slices.Equal(c.members, members) {
			return nil
		}
		for _, m := range members {
			if classOf[m] != nil && classOf[m] != c {
				return nil
			}
			classOf[m] = c
		}
		c.partitions += int(b.partitionCounts[topic])
	}
	return all
}

// total returns the number of partitions to assign.
func (b *balancer) total() (n int) {
	for _, c := range b.partitionCounts {
		n += int(c)
	}
	return n
}

// keepOwned gives each member the partitions that it owns.
func (b *balancer) keepOwned() {
	for i, owned := range b.owned {
		b.assigned[i] = slices.Clone(owned)
		for _, p := range owned {
			b.taken[p.topic][p.partition] = true
		}
	}
}

// trim cuts each member of a class down to an equal share. If the split is uneven, the first members that are above the
// share keep one partition more.
func (b *balancer) trim(c *class) {
	share := c.partitions / len(c.members)
	extra := c.partitions % len(c.members)
	for _, i := range c.members {
		quota := share
		if extra > 0 && len(b.assigned[i]) > share {
			quota++
			extra--
		}
		for len(b.assigned[i]) > quota {
			last := b.assigned[i][len(b.assigned[i])-1]
			b.assigned[i] = b.assigned[i][:len(b.assigned[i])-1]
			b.taken[last.topic][last.partition] = false
		}
	}
}

// assignRest gives each unassigned partition to the least loaded subscriber.
func (b *balancer) assignRest() {
	for topic := range b.topics {
		for partition, taken := range b.taken[topic] {
			if !taken {
				m := b.leastLoaded(topic)
				b.assigned[m] = append(b.assigned[m], partitionRef{topic, partition})
				b.taken[topic][partition] = true
			}
		}
	}
}

// leastLoaded returns the subscriber of a topic with the fewest partitions.
func (b *balancer) leastLoaded(topic int) int {
	return slices.MinFunc(b.subscribers[topic], func(x, y int) int { return len(b.assigned[x]) - len(b.assigned[y]) })
}

// level moves partitions directly to subscribers that have at least two fewer, until no such move is left.
func (b *balancer) level() {
	for moved := true; moved; {
		moved = false
		for from := range b.assigned {
			for i, p := range slices.Backward(b.assigned[from]) {
				to := b.leastLoaded(p.topic)
				if len(b.assigned[to])+1 < len(b.assigned[from]) {
					b.assigned[from] = slices.Delete(b.assigned[from], i, i+1)
					b.assigned[to] = append(b.assigned[to], p)
					moved = true
				}
			}
		}
	}
}

// assignment translates the result from indexes to member ids and topic names.
func (b *balancer) assignment(members []Member) map[string][]kafka.TopicPartition {
	out := emptyAssignment(members)
	for i, assigned := range b.assigned {
		slices.SortFunc(assigned, compareRefs)
		for _, p := range assigned {
			out[members[i].ID] = append(out[members[i].ID], kafka.TopicPartition{
				Topic: b.topics[p.topic], Partition: int32(p.partition),
			})
		}
	}
	return out
}
