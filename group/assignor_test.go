package group_test

import (
	"cmp"
	"fmt"
	"maps"
	"math/rand/v2"
	"reflect"
	"slices"
	"strconv"
	"strings"
	"testing"

	"github.com/runnelmq/runnel/group"
	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/test/kit"
)

// Assignments stay valid over a chain of rebalances with random joins, leaves, subscriptions and claims (E1):
//
//   - each subscribed partition goes to exactly one subscriber, and nothing else is assigned;
//   - the order of members, topics and partitions does not matter, and the input is not modified;
//   - sticky assignments are optimal, cooperative ones once all revocations are done;
//   - a cooperative group never moves a partition that is still owned, and converges after one more round.
func TestAssignHoldsItsPromises(t *testing.T) {
	for _, a := range builtIn() {
		t.Run(a.Name(), func(t *testing.T) {
			eachSeed(t, func(t *testing.T, rng *rand.Rand) {
				top := randomTopology(rng)
				top.own(rng)
				for range 4 {
					out := assign(t, rng, a, top)
					if t.Failed() {
						return
					}
					if a.Cooperative() {
						out = converge(t, rng, a, top, out)
					}
					if sticky := a.Name() != "range" && a.Name() != "roundrobin"; sticky {
						top.assertBest(t, a, out)
					}
					if t.Failed() {
						return
					}
					top.apply(out)
					top.change(rng)
				}
			})
		})
	}
}

// assign runs an assignor and checks the properties of a single assignment.
func assign(t *testing.T, rng *rand.Rand, a group.Assignor, top *topology) map[string][]kafka.TopicPartition {
	t.Helper()
	before := top.clone()
	out := group.Assign(a, top.members, top.partitions)
	if !reflect.DeepEqual(top, before) {
		t.Errorf("%s has changed what it was given:\n%v was\n%v", a.Name(), top, before)
	}
	again := top.shuffled(rng)
	if other := group.Assign(a, again.members, again.partitions); !maps.EqualFunc(out, other,
		slices.Equal[[]kafka.TopicPartition]) {
		t.Errorf("%s: %v, and in another order %v\n%v", a.Name(), out, other, top)
	}
	if a.Name() == "sticky" {
		said := top.inUserData()
		if other := group.Assign(a, said.members, said.partitions); !same(out, other) {
			t.Errorf("%v, and by user data %v\n%v", out, other, top)
		}
	}
	top.assertProper(t, a, out)
	return out
}

// assertProper fails if a partition goes to a wrong member or is needlessly left unassigned.
func (top *topology) assertProper(t *testing.T, a group.Assignor, out map[string][]kafka.TopicPartition) {
	t.Helper()
	getter := map[kafka.TopicPartition]int{}
	known := 0
	for i, m := range top.members {
		if _, ok := out[m.ID]; ok {
			known++
		}
		for _, tp := range out[m.ID] {
			if o, ok := getter[tp]; ok {
				t.Errorf("%s: %v goes to %s and %s\n%v", a.Name(), tp, top.members[o].ID, m.ID, top)
			}
			getter[tp] = i
			if tp.Partition < 0 || tp.Partition >= top.partitions[tp.Topic] || !slices.Contains(m.Topics, tp.Topic) {
				t.Errorf("%s: %v goes to %s\n%v", a.Name(), tp, m.ID, top)
			}
		}
	}
	if known != len(out) {
		t.Errorf("%s: an unknown member gets partitions: %v\n%v", a.Name(), out, top)
	}
	for _, it := range top.items() {
		to, given := getter[it.tp]
		switch {
		case !given && (!a.Cooperative() || it.owner == noOwner && !it.contested):
			t.Errorf("%s: %v is unassigned\n%v%v", a.Name(), it.tp, top, out)
		case given && a.Cooperative() && it.owner != noOwner && it.owner != to:
			t.Errorf("%s: %v goes to %s, %s still has it\n%v", a.Name(), it.tp, top.members[to].ID, top.members[it.owner].ID, top)
		}
	}
}

// converge runs two more rounds. The second assigns the withheld partitions and revokes none; the third changes
// nothing.
func converge(
	t *testing.T, rng *rand.Rand, a group.Assignor, top *topology, first map[string][]kafka.TopicPartition,
) map[string][]kafka.TopicPartition {
	t.Helper()
	next := top.clone()
	next.apply(first)
	second := assign(t, rng, a, next)
	for id, had := range first {
		for _, tp := range had {
			if !slices.Contains(second[id], tp) {
				t.Errorf("%v is taken from %s again\n%v%v", tp, id, top, second)
			}
		}
	}
	n := 0
	for _, list := range second {
		n += len(list)
	}
	if items := top.items(); n != len(items) {
		t.Errorf("after the second round %d of %d partitions are assigned\n%v%v", n, len(items), top, second)
	}
	next.apply(second)
	if third := assign(t, rng, a, next); !same(second, third) {
		t.Errorf("the third round changes %v to %v\n%v", second, third, top)
	}
	return second
}

// A group without members gets nothing.
func TestAssignWithoutMembers(t *testing.T) {
	for _, a := range builtIn() {
		t.Run(a.Name(), func(t *testing.T) {
			defer func() {
				if r := recover(); r != nil {
					t.Error(r)
				}
			}()
			if out := group.Assign(a, nil, map[string]int32{"t0": 3}); len(out) != 0 {
				t.Error(out)
			}
		})
	}
}

// shared gives all partitions to every member, except to members that own some.
type shared struct{}

func (shared) Name() string      { return "shared" }
func (shared) Cooperative() bool { return true }

func (shared) Assign(members []group.Member, partitions map[string]int32) map[string][]kafka.TopicPartition {
	out := map[string][]kafka.TopicPartition{}
	for _, m := range members {
		for t, n := range partitions {
			for p := range n {
				if len(m.Owned) == 0 || m.ID == "keeps" {
					out[m.ID] = append(out[m.ID], kafka.TopicPartition{Topic: t, Partition: p})
				}
			}
		}
	}
	return out
}

// An assignor may give a partition to several members. In a cooperative group they get it at once beside an owner that
// keeps it, and none of them gets it before its owner has given it up.
func TestAssignShared(t *testing.T) {
	members := func(owner string) []group.Member {
		return []group.Member{
			{ID: owner, Topics: []string{"t0"}, Owned: tps("t0-1"), Generation: 3},
			{ID: "x", Topics: []string{"t0"}}, {ID: "y", Topics: []string{"t0"}},
		}
	}
	for owner, want := range map[string]map[string][]kafka.TopicPartition{
		"keeps": {"keeps": tps("t0-0 t0-1"), "x": tps("t0-0 t0-1"), "y": tps("t0-0 t0-1")},
		"gives": {"x": tps("t0-0"), "y": tps("t0-0")},
	} {
		if got := group.Assign(shared{}, members(owner), map[string]int32{"t0": 2}); !same(got, want) {
			t.Errorf("%s: %v, want %v", owner, got, want)
		}
	}
}

// assignments is the number of seeds of each random test of the assignors, unless -seed names one.
func assignments() int { return kit.Rounds(100, 500) }

// eachSeed runs f with a random source for each seed, and reports the seed of a failure.
func eachSeed(t *testing.T, f func(t *testing.T, rng *rand.Rand)) {
	first, last := uint64(1), uint64(assignments())
	if s := kit.SeedOr(0); s != 0 {
		first, last = s, s
	}
	for s := first; s <= last; s++ {
		t.Run(fmt.Sprintf("seed=%d", s), func(t *testing.T) {
			defer func() {
				if t.Failed() {
					t.Logf("repeat with -seed %d", s)
				}
			}()
			f(t, rand.New(rand.NewPCG(s, 0)))
		})
	}
}

func builtIn() []group.Assignor {
	return []group.Assignor{group.Range(), group.RoundRobin(), group.Sticky(), group.CooperativeSticky(), group.Uniform()}
}

// topology is a group before a rebalance, and the topics that are there.
type topology struct {
	members    []group.Member
	partitions map[string]int32
	next       int // number of the next member
	uniform    bool
	classes    int // if not 0, two subscriptions are equal or disjoint
}

// randomTopology is of any size up to 12 members and 8 topics of 12 partitions, or small enough to try out every
// assignment.
func randomTopology(rng *rand.Rand) *topology {
	top := &topology{partitions: map[string]int32{}, uniform: rng.IntN(3) == 0}
	members, topics, partitions := 1+rng.IntN(12), 1+rng.IntN(8), 13
	if rng.IntN(3) == 0 {
		members, topics, partitions = 1+rng.IntN(4), 1+rng.IntN(3), 3
	}
	if !top.uniform && rng.IntN(3) == 0 {
		top.classes = 2 + rng.IntN(3)
	}
	for i := range topics {
		top.partitions[fmt.Sprint("t", i)] = int32(rng.IntN(partitions))
	}
	for range members {
		top.join(rng)
	}
	return top
}

// join adds a member with an id that does not come last in order, one of four of them static.
func (top *topology) join(rng *rand.Rand) {
	m := group.Member{ID: fmt.Sprintf("%c%d", 'a'+rng.IntN(26), top.next), Generation: -1}
	if rng.IntN(4) == 0 {
		m.InstanceID = fmt.Sprintf("%c%d", 'A'+rng.IntN(26), top.next)
	}
	top.next++
	m.Topics = top.subscription(rng)
	if top.uniform && len(top.members) > 0 {
		m.Topics = slices.Clone(top.members[0].Topics)
	}
	top.members = append(top.members, m)
}

// subscription is a choice of topics; one may be named twice, and one may not be there.
func (top *topology) subscription(rng *rand.Rand) (topics []string) {
	class := rng.IntN(max(top.classes, 1))
	for i, t := range slices.Sorted(maps.Keys(top.partitions)) {
		if top.classes > 0 && i%top.classes == class || top.classes == 0 && rng.IntN(3) > 0 {
			topics = append(topics, t)
		}
	}
	if rng.IntN(6) == 0 {
		topics = append(topics, "gone")
	}
	if len(topics) > 0 && rng.IntN(6) == 0 {
		topics = append(topics, topics[0])
	}
	return topics
}

// own sets the members' claims: one owner per partition, or random claims.
func (top *topology) own(rng *rand.Rand) {
	switch rng.IntN(3) {
	case 0:
		for _, t := range slices.Sorted(maps.Keys(top.partitions)) {
			for p := range top.partitions[t] {
				m := &top.members[rng.IntN(len(top.members))]
				if rng.IntN(4) > 0 {
					m.Owned = append(m.Owned, kafka.TopicPartition{Topic: t, Partition: p})
					m.Generation = 7
				}
			}
		}
	case 1:
		for i := range top.members {
			m := &top.members[i]
			m.Generation = int32(rng.IntN(4)) - 1
			for range rng.IntN(12) {
				t := fmt.Sprint("t", rng.IntN(len(top.partitions)+1))
				m.Owned = append(m.Owned, kafka.TopicPartition{Topic: t, Partition: int32(rng.IntN(int(top.partitions[t])+3)) - 1})
			}
		}
	}
}

// change has members come and go, subscribe to something else, or own what they owned a generation before; topics grow,
// come and go.
func (top *topology) change(rng *rand.Rand) {
	for range 1 + rng.IntN(3) {
		switch rng.IntN(6) {
		case 0:
			top.join(rng)
		case 1:
			if len(top.members) > 1 {
				i := rng.IntN(len(top.members))
				top.members = slices.Delete(top.members, i, i+1)
			}
		case 2:
			topics := top.subscription(rng)
			top.members[rng.IntN(len(top.members))].Topics = topics
			for i := range top.members {
				if top.uniform {
					top.members[i].Topics = slices.Clone(topics)
				}
			}
		case 3:
			top.partitions[fmt.Sprint("t", rng.IntN(len(top.partitions)))] += int32(rng.IntN(4))
		case 4:
			top.partitions[fmt.Sprint("t", rng.IntN(len(top.partitions)))] = 0
		case 5:
			m := &top.members[rng.IntN(len(top.members))]
			if o := top.members[rng.IntN(len(top.members))]; len(o.Owned) > 0 {
				m.Owned = append(m.Owned, o.Owned[0])
				m.Generation -= int32(rng.IntN(2))
			}
		}
	}
}

// apply gives the members what they were assigned, in a new generation.
func (top *topology) apply(out map[string][]kafka.TopicPartition) {
	generation := int32(0)
	for _, m := range top.members {
		generation = max(generation, m.Generation+1)
	}
	for i := range top.members {
		m := &top.members[i]
		m.Owned, m.Generation = slices.Clone(out[m.ID]), generation
	}
}

func (top *topology) clone() *topology {
	c := *top
	c.members = slices.Clone(top.members)
	for i := range c.members {
		m := &c.members[i]
		m.Topics, m.Owned, m.UserData = slices.Clone(m.Topics), slices.Clone(m.Owned), slices.Clone(m.UserData)
	}
	c.partitions = maps.Clone(top.partitions)
	return &c
}

// shuffled is the same group in another order.
func (top *topology) shuffled(rng *rand.Rand) *topology {
	c := top.clone()
	rng.Shuffle(len(c.members), func(i, j int) { c.members[i], c.members[j] = c.members[j], c.members[i] })
	for _, m := range c.members {
		rng.Shuffle(len(m.Topics), func(i, j int) { m.Topics[i], m.Topics[j] = m.Topics[j], m.Topics[i] })
		rng.Shuffle(len(m.Owned), func(i, j int) { m.Owned[i], m.Owned[j] = m.Owned[j], m.Owned[i] })
	}
	return c
}

// inUserData returns the group as Kafka's sticky members would report it: they revoke their partitions before joining
// and list them in user data.
func (top *topology) inUserData() *topology {
	c := top.clone()
	for i := range c.members {
		m := &c.members[i]
		m.UserData = group.NewSubscription(group.Sticky(), m.Topics, m.Owned, m.Generation).UserData
		m.Owned, m.Generation = nil, -1
	}
	return c
}

func (top *topology) String() string {
	var s strings.Builder
	fmt.Fprintln(&s, "topics", top.partitions)
	for _, m := range top.members {
		fmt.Fprintf(&s, "%s %q %v owns %v of %d\n", m.ID, m.InstanceID, m.Topics, m.Owned, m.Generation)
	}
	return s.String()
}

// tps reads "t0-1 t1-0", or the same with commas; "-" and nothing are none.
func tps(text string) (out []kafka.TopicPartition) {
	for _, f := range strings.FieldsFunc(text, func(r rune) bool { return r == ' ' || r == ',' }) {
		if at := strings.LastIndexByte(f, '-'); at > 0 {
			p, err := strconv.ParseInt(f[at+1:], 10, 32)
			if err != nil {
				panic(err)
			}
			out = append(out, kafka.TopicPartition{Topic: f[:at], Partition: int32(p)})
		}
	}
	return out
}

func compareTPs(a, b kafka.TopicPartition) int {
	return cmp.Or(strings.Compare(a.Topic, b.Topic), cmp.Compare(a.Partition, b.Partition))
}

func sorted(list []kafka.TopicPartition) []kafka.TopicPartition {
	return slices.SortedFunc(slices.Values(list), compareTPs)
}

// same reports whether two assignments are equal, ignoring order. A missing entry equals an empty one.
func same(a, b map[string][]kafka.TopicPartition) bool {
	for _, ids := range []map[string][]kafka.TopicPartition{a, b} {
		for id := range ids {
			if !slices.Equal(sorted(a[id]), sorted(b[id])) {
				return false
			}
		}
	}
	return true
}

// large returns a balanced group in which every member subscribes to all topics.
func large(a group.Assignor, members, topics, partitions int) *topology {
	top := &topology{partitions: map[string]int32{}}
	for t := range topics {
		top.partitions[fmt.Sprint("t", t)] = int32(partitions)
	}
	for i := range members {
		m := group.Member{ID: fmt.Sprintf("m%04d", i), Topics: slices.Sorted(maps.Keys(top.partitions)), Generation: -1}
		top.members = append(top.members, m)
	}
	top.apply(group.Assign(a, top.members, top.partitions))
	return top
}

// Kinds of non-uniform subscriptions.
var differences = []struct {
	name string
	of   func(rng *rand.Rand, i int, all []string) []string
}{
	{"uniform", func(_ *rand.Rand, _ int, all []string) []string { return all }},
	{"disjoint", func(_ *rand.Rand, i int, all []string) []string { return []string{all[i%len(all)]} }},
	{"all but one", func(_ *rand.Rand, i int, all []string) []string {
		return slices.Delete(slices.Clone(all), i%len(all), i%len(all)+1)
	}},
	{"chain", func(_ *rand.Rand, i int, all []string) []string { // neighbours share a topic
		return []string{all[i%len(all)], all[(i+1)%len(all)]}
	}},
	{"few", func(rng *rand.Rand, _ int, all []string) []string { // most like the first topics
		topics := []string{all[0]}
		for range 2 {
			topics = append(topics, all[min(rng.IntN(len(all)), rng.IntN(len(all)))])
		}
		return topics
	}},
}

// Measures one assignment: with no change, after a tenth of the members has left, with only new members, and with
// arbitrary owners.
func BenchmarkAssign(b *testing.B) {
	for _, members := range []int{100, 1000} {
		for _, d := range differences {
			for _, a := range builtIn() {
				rng := rand.New(rand.NewPCG(1, 1))
				top := large(a, members, 10, 100)
				for i := range top.members {
					top.members[i].Topics = d.of(rng, i, top.members[i].Topics)
				}
				mixed := top.clone() // balanced for uniform subscriptions
				for i := range mixed.members {
					mixed.members[i].Owned = top.members[rng.IntN(members)].Owned
				}
				top.apply(group.Assign(a, top.members, top.partitions))
				left := top.clone()
				left.members = left.members[members/10:]
				fresh := top.clone()
				for i := range fresh.members {
					fresh.members[i].Owned = nil
				}
				for _, c := range []struct {
					name string
					*topology
				}{{"same", top}, {"left", left}, {"fresh", fresh}, {"mixed", mixed}} {
					b.Run(fmt.Sprintf("members=%d/%s/%s/%s", members, d.name, a.Name(), c.name), func(b *testing.B) {
						b.ReportAllocs()
						for b.Loop() {
							group.Assign(a, c.members, c.partitions)
						}
					})
				}
			}
		}
	}
}
