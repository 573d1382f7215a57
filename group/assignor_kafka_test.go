package group_test

import (
	"bufio"
	"os"
	"slices"
	"strconv"
	"strings"
	"testing"

	"github.com/runnelmq/runnel/group"
	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/test/kit"
)

// members parses one line per member: id, topics, and after a bar its partitions in generation 1.
func members(lines ...string) (out []group.Member) {
	for _, l := range lines {
		said, owned, _ := strings.Cut(l, "|")
		f := strings.Fields(said)
		out = append(out, group.Member{ID: f[0], Topics: f[1:], Owned: tps(owned), Generation: 1})
	}
	return out
}

// assigned parses one line per member: id and assigned partitions.
func assigned(lines ...string) map[string][]kafka.TopicPartition {
	out := map[string][]kafka.TopicPartition{}
	for _, l := range lines {
		id, list, _ := strings.Cut(l, " ")
		out[id] = tps(list)
	}
	return out
}

// The examples in the documentation of Kafka's assignors give the documented results.
func TestAssignAsKafkaDocuments(t *testing.T) {
	two := map[string]int32{"t0": 3, "t1": 3}
	rising := map[string]int32{"t0": 1, "t1": 2, "t2": 3}
	four := map[string]int32{"t0": 2, "t1": 2, "t2": 2, "t3": 2}
	for _, c := range []struct {
		name       string
		assignor   group.Assignor
		partitions map[string]int32
		members    []group.Member
		want       map[string][]kafka.TopicPartition
	}{
		{"RangeAssignor", group.Range(), two, members("C0 t0 t1", "C1 t0 t1"),
			assigned("C0 t0-0 t0-1 t1-0 t1-1", "C1 t0-2 t1-2")},
		{"RangeAssignor, C0 is now C3 and C1 is C2", group.Range(), two, members("C3 t0 t1", "C2 t0 t1"),
			assigned("C3 t0-2 t1-2", "C2 t0-0 t0-1 t1-0 t1-1")},
		{"RangeAssignor, they are static", group.Range(), two, []group.Member{
			{ID: "C3", InstanceID: "I0", Topics: []string{"t0", "t1"}},
			{ID: "C2", InstanceID: "I1", Topics: []string{"t0", "t1"}},
		}, assigned("C3 t0-0 t0-1 t1-0 t1-1", "C2 t0-2 t1-2")},
		{"RoundRobinAssignor", group.RoundRobin(), two, members("C0 t0 t1", "C1 t0 t1"),
			assigned("C0 t0-0 t0-2 t1-1", "C1 t0-1 t1-0 t1-2")},
		{"RoundRobinAssignor, subscriptions differ", group.RoundRobin(), rising, members("C0 t0", "C1 t0 t1", "C2 t0 t1 t2"),
			assigned("C0 t0-0", "C1 t1-0", "C2 t1-1 t2-0 t2-1 t2-2")},
		{"StickyAssignor", group.Sticky(), four, members("C0 t0 t1 t2 t3", "C1 t0 t1 t2 t3", "C2 t0 t1 t2 t3"),
			assigned("C0 t0-0 t1-1 t3-0", "C1 t0-1 t2-0 t3-1", "C2 t1-0 t2-1")},
		{"StickyAssignor, C1 leaves", group.Sticky(), four,
			members("C0 t0 t1 t2 t3 | t0-0 t1-1 t3-0", "C2 t0 t1 t2 t3 | t1-0 t2-1"),
			assigned("C0 t0-0 t1-1 t3-0 t2-0", "C2 t1-0 t2-1 t0-1 t3-1")},
		{"RoundRobinAssignor, C1 leaves", group.RoundRobin(), four, members("C0 t0 t1 t2 t3", "C2 t0 t1 t2 t3"),
			assigned("C0 t0-0 t1-0 t2-0 t3-0", "C2 t0-1 t1-1 t2-1 t3-1")},
		{"StickyAssignor, subscriptions differ", group.Sticky(), rising, members("C0 t0", "C1 t0 t1", "C2 t0 t1 t2"),
			assigned("C0 t0-0", "C1 t1-0 t1-1", "C2 t2-0 t2-1 t2-2")},
		{"StickyAssignor, subscriptions differ, C0 leaves", group.Sticky(), rising,
			members("C1 t0 t1 | t1-0 t1-1", "C2 t0 t1 t2 | t2-0 t2-1 t2-2"),
			assigned("C1 t1-0 t1-1 t0-0", "C2 t2-0 t2-1 t2-2")},
		{"RoundRobinAssignor, subscriptions differ, C0 leaves", group.RoundRobin(), rising, members("C1 t0 t1", "C2 t0 t1 t2"),
			assigned("C1 t0-0 t1-1", "C2 t1-0 t2-0 t2-1 t2-2")},
		{"CooperativeStickyAssignor, C1 leaves: all of it is free", group.CooperativeSticky(), four,
			members("C0 t0 t1 t2 t3 | t0-0 t1-1 t3-0", "C2 t0 t1 t2 t3 | t1-0 t2-1"),
			assigned("C0 t0-0 t1-1 t3-0 t2-0", "C2 t1-0 t2-1 t0-1 t3-1")},
		{"CooperativeStickyAssignor, C2 joins: the others give up one each", group.CooperativeSticky(), two,
			members("C0 t0 t1 | t0-0 t0-2 t1-1", "C1 t0 t1 | t0-1 t1-0 t1-2", "C2 t0 t1"),
			assigned("C0 t0-0 t0-2", "C1 t0-1 t1-0", "C2")},
		{"CooperativeStickyAssignor, C2 has joined: it gets them", group.CooperativeSticky(), two,
			members("C0 t0 t1 | t0-0 t0-2", "C1 t0 t1 | t0-1 t1-0", "C2 t0 t1"),
			assigned("C0 t0-0 t0-2", "C1 t0-1 t1-0", "C2 t1-1 t1-2")},
	} {
		t.Run(c.name, func(t *testing.T) {
			if got := group.Assign(c.assignor, c.members, c.partitions); !same(got, c.want) {
				t.Errorf("%v, want %v", got, c.want)
			}
		})
	}
}

// javaCase is a topology and the result of each of Kafka's assignors for it.
type javaCase struct {
	line int
	topology
	want map[string]map[string][]kafka.TopicPartition
}

// javaCases reads testdata/kafka/assignments.txt. testdata/java/README.md says what is in it.
func javaCases(t *testing.T) (cases []javaCase) {
	t.Helper()
	file, err := os.Open("testdata/kafka/assignments.txt")
	kit.Check(t, err)
	defer file.Close()
	lines := bufio.NewScanner(file)
	for n := 1; lines.Scan(); n++ {
		f := strings.Fields(lines.Text())
		if len(f) == 0 {
			continue
		}
		if f[0] == "topics" {
			cases = append(cases, javaCase{
				line: n, partitions: map[string]int32{}, want: map[string]map[string][]kafka.TopicPartition{},
			})
		}
		c := &cases[len(cases)-1]
		switch f[0] {
		case "topics":
			for _, topic := range f[1:] {
				name, count, _ := strings.Cut(topic, "=")
				c.partitions[name] = int32(number(t, count))
			}
		case "member":
			m := group.Member{ID: f[1], InstanceID: dash(f[2]), Topics: list(f[3]), Owned: tps(f[4]), Generation: 7}
			c.members = append(c.members, m)
		default:
			if c.want[f[0]] == nil {
				c.want[f[0]] = map[string][]kafka.TopicPartition{}
			}
			c.want[f[0]][f[1]] = tps(f[2])
		}
	}
	if err := lines.Err(); err != nil || len(cases) < 200 {
		t.Fatalf("%d cases, %v", len(cases), err)
	}
	return cases
}

func number(t *testing.T, s string) int64 {
	t.Helper()
	return kit.Must(strconv.ParseInt(s, 10, 32))(t)
}

func dash(s string) string {
	if s == "-" {
		return ""
	}
	return s
}

func list(s string) []string {
	if s == "-" {
		return nil
	}
	return strings.Split(s, ",")
}

// Range and round robin match Kafka's results, with static and dynamic members, and with empty and missing topics.
func TestAssignAsJavaDoes(t *testing.T) {
	for _, c := range javaCases(t) {
		for _, a := range []group.Assignor{group.Range(), group.RoundRobin()} {
			if got := group.Assign(a, c.members, c.partitions); !same(got, c.want[a.Name()]) {
				t.Errorf("line %d, %s: %v, want %v", c.line, a.Name(), got, c.want[a.Name()])
			}
		}
	}
}

// Sticky is at least as even as Kafka's. If both are equally even, it moves no more partitions.
func TestStickyIsNoWorseThanJava(t *testing.T) {
	equal := 0
	for _, c := range javaCases(t) {
		items := c.items()
		got := c.reached(items, group.Assign(group.Sticky(), c.members, c.partitions))
		java := c.reached(items, c.want["sticky"])
		if got.squares > java.squares || got.squares == java.squares && got.moves > java.moves {
			t.Errorf("line %d: %+v, Java has %+v", c.line, got, java)
		}
		if got == java {
			equal++
		}
	}
	if equal < 100 {
		t.Errorf("equal to Java in %d cases only: they are not of the same things", equal)
	}
}

// A cooperative group withholds a partition that two members claim, as Kafka does. Assigning it would create a third
// owner (E1).
func TestCooperativeHoldsBackWhatTwoOwn(t *testing.T) {
	checked := 0
	for _, c := range javaCases(t) {
		got := group.Assign(group.CooperativeSticky(), c.members, c.partitions)
		for _, it := range c.items() {
			claims := 0
			for _, m := range c.members {
				if slices.Contains(m.Owned, it.tp) {
					claims++
				}
			}
			if claims < 2 || given(c.want["cooperative-sticky"], it.tp) {
				continue
			}
			checked++
			if given(got, it.tp) {
				t.Errorf("line %d: %v is given out, %v", c.line, it.tp, got)
			}
		}
	}
	if checked == 0 {
		t.Error("nothing is held back")
	}
}

func given(out map[string][]kafka.TopicPartition, tp kafka.TopicPartition) bool {
	for _, list := range out {
		if slices.Contains(list, tp) {
			return true
		}
	}
	return false
}
