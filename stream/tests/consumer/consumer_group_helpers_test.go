package consumer_test

import (
	"slices"
	"strings"
	"testing"

	"github.com/runnelmq/runnel/internal/test/rig"
	"github.com/runnelmq/runnel/stream"
)

// newListener is rig.NewMember with a listener.
func newListener(t testing.TB, eng *stream.Engine, c stream.ConsumerConfig) *rig.GroupMember {
	t.Helper()
	m := &rig.GroupMember{}
	c.Listener = m
	m.Open(t, eng, c)
	t.Cleanup(func() { m.On = nil }) // before the engine closes
	return m
}

// owners returns the owner of each partition. It fails the test if a partition has two, or if a member's share is not
// between least and most.
func owners(t testing.TB, ms []*rig.GroupMember, least, most int) map[stream.TopicPartition]*rig.GroupMember {
	t.Helper()
	out := map[stream.TopicPartition]*rig.GroupMember{}
	for i, m := range ms {
		tps := m.Assignment()
		if n := len(tps); n < least || n > most {
			t.Fatalf("member %d has %d partitions, not between %d and %d", i, n, least, most)
		}
		for _, p := range tps {
			if out[p] != nil {
				t.Fatalf("%v has two owners", p)
			}
			out[p] = m
		}
	}
	return out
}

// sortedValues returns values in numeric order.
func sortedValues(vs ...[]string) []string {
	all := slices.Concat(vs...)
	slices.SortFunc(all, func(a, b string) int {
		if len(a) != len(b) {
			return len(a) - len(b)
		}
		return strings.Compare(a, b)
	})
	return all
}

// byPartition returns the values of each partition, in the order of the records.
func byPartition(rs []stream.Record) map[stream.TopicPartition][]string {
	out := map[stream.TopicPartition][]string{}
	for _, r := range rs {
		p := rig.TP(r.Topic, r.Partition)
		out[p] = append(out[p], string(r.Value))
	}
	return out
}
