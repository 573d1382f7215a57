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

// maxOptimized is the largest group with overlapping subscriptions that gets the best assignment. A larger one gets one
// that no single move improves, because the search is cubic.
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
	if classes := b.classes(); classes != nil {
		for _, c := range classes {
			b.trim(c)
		}
		b.assignRest()
	} else {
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
	r := reader{b: m.UserData}
	owned, generation := r.partitions(), int32(-1)
	if len(r.b) >= 4 {
		generation = r.int32()
	}
	if !r.bad { // malformed user data claims nothing
		m.Owned, m.Generation = owned, generation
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
	if r := (reader{b: m.UserData}); m.Generation < 0 && len(r.b) == 4 {
		m.Generation = r.int32()
	}
}

func (cooperativeSticky) Assign(members []Member, partitions map[string]int32) map[string][]kafka.TopicPartition {
	return sticky{}.Assign(members, partitions)
}

// balancer builds a sticky assignment. It refers to members and topics by index.
type balancer struct {
	topics    []string
	count     []int32          // partitions of each topic
	subs      [][]int          // subscribers of each topic
	owned     [][]partitionRef // by member: the partitions that it claims
	prevOwner [][]int          // by topic and partition; -1: none
	assigned  [][]partitionRef // by member: the assignment so far
	taken     [][]bool         // by topic and partition
}

// partitionRef is a topic index and a partition.
type partitionRef struct{ topic, partition int }

func newBalancer(members []Member, partitions map[string]int32) *balancer {
	b := &balancer{assigned: make([][]partitionRef, len(members)), owned: make([][]partitionRef, len(members))}
	subs := subscribers(members, partitions)
	number := map[string]int{}
	for _, t := range sortedTopics(subs) {
		number[t] = len(b.topics)
		b.topics = append(b.topics, t)
		b.count = append(b.count, partitions[t])
		b.subs = append(b.subs, subs[t])
		home := make([]int, partitions[t])
		for i := range home {
			home[i] = -1
		}
		b.prevOwner = append(b.prevOwner, home)
		b.taken = append(b.taken, make([]bool, partitions[t]))
	}
	for i, m := range members {
		for _, tp := range m.Owned {
			p := partitionRef{number[tp.Topic], int(tp.Partition)}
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
	partitions int
}

// classes groups the members by their topics. It returns nil if two classes would share a topic. Otherwise trim and
// assignRest alone are optimal.
func (b *balancer) classes() (all []*class) {
	of := make([]*class, len(b.assigned)) // by member
	for t, members := range b.subs {
		c := of[members[0]]
		if c == nil {
			c = &class{members: members}
			all = append(all, c)
		}
		if !slices.Equal(c.members, members) {
			return nil
		}
		for _, m := range members {
			if of[m] != nil && of[m] != c {
				return nil
			}
			of[m] = c
		}
		c.partitions += int(b.count[t])
	}
	return all
}

func (b *balancer) total() (n int) {
	for _, c := range b.count {
		n += int(c)
	}
	return n
}

// keepOwned gives each member the partitions that it owns.
func (b *balancer) keepOwned() {
	for i, ps := range b.owned {
		b.assigned[i] = slices.Clone(ps)
		for _, p := range ps {
			b.taken[p.topic][p.partition] = true
		}
	}
}

// trim cuts each member of a class down to an equal share. If the split is uneven, the first members that are above the
// share keep one partition more.
func (b *balancer) trim(c *class) {
	each, more := c.partitions/len(c.members), c.partitions%len(c.members)
	for _, i := range c.members {
		quota := each
		if more > 0 && len(b.assigned[i]) > each {
			quota++
			more--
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
	for t := range b.topics {
		for p, taken := range b.taken[t] {
			if !taken {
				m := b.leastLoaded(t)
				b.assigned[m] = append(b.assigned[m], partitionRef{t, p})
				b.taken[t][p] = true
			}
		}
	}
}

// leastLoaded returns the subscriber of a topic with the fewest partitions.
func (b *balancer) leastLoaded(topic int) int {
	return slices.MinFunc(b.subs[topic], func(x, y int) int { return len(b.assigned[x]) - len(b.assigned[y]) })
}

// level moves partitions directly to subscribers that have at least two fewer, until no such move is left.
func (b *balancer) level() {
	for moved := true; moved; {
		moved = false
		for a := range b.assigned {
			for i := len(b.assigned[a]) - 1; i >= 0; i-- {
				p := b.assigned[a][i]
				to := b.leastLoaded(p.topic)
				if len(b.assigned[to])+1 < len(b.assigned[a]) {
					b.assigned[a] = slices.Delete(b.assigned[a], i, i+1)
					b.assigned[to] = append(b.assigned[to], p)
					moved = true
				}
			}
		}
	}
}

func (b *balancer) assignment(members []Member) map[string][]kafka.TopicPartition {
	out := emptyAssignment(members)
	for i, ps := range b.assigned {
		slices.SortFunc(ps, compareRefs)
		for _, p := range ps {
			out[members[i].ID] = append(out[members[i].ID], kafka.TopicPartition{
				Topic: b.topics[p.topic], Partition: int32(p.partition),
			})
		}
	}
	return out
}
