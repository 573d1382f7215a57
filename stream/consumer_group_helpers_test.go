package stream_test

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"testing"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
)

// A groupMember is a consumer of topic "a" in group "g". It keeps the records it reads and its listener's events.
type groupMember struct {
	stream.Consumer
	mu   sync.Mutex
	got  []stream.Record
	all  *[]stream.Record // what several members have read, in order; nil: not recorded
	told []string
	on   func(what string, tps []stream.TopicPartition) // called by the listener
}

// newMember returns a member whose polls do not wait unless c sets MaxWait. With a listener, it joins at its first
// poll.
func newMember(t testing.TB, eng *stream.Engine, c stream.ConsumerConfig) *groupMember {
	t.Helper()
	m := &groupMember{}
	m.open(t, eng, c)
	return m
}

// newListener is newMember with a listener.
func newListener(t testing.TB, eng *stream.Engine, c stream.ConsumerConfig) *groupMember {
	t.Helper()
	m := &groupMember{}
	c.Listener = m
	m.open(t, eng, c)
	t.Cleanup(func() { m.on = nil }) // before the engine closes
	return m
}

func (m *groupMember) open(t testing.TB, eng *stream.Engine, c stream.ConsumerConfig) {
	t.Helper()
	c.Group = "g"
	if c.Topics == nil {
		c.Topics = []string{"a"}
	}
	if c.Reset == stream.ResetLatest {
		c.Reset = stream.ResetEarliest
	} else if c.Reset == fromTheEnd {
		c.Reset = stream.ResetLatest
	}
	m.Consumer = newConsumer(t, eng, c)
}

// fromTheEnd selects ResetLatest for a member, because here the zero value means ResetEarliest.
const fromTheEnd stream.Reset = 100

func (m *groupMember) heard(what string, tps []stream.TopicPartition) {
	m.mu.Lock()
	m.told = append(m.told, fmt.Sprint(what, " ", tps))
	m.mu.Unlock()
	if m.on != nil {
		m.on(what, tps)
	}
}

func (m *groupMember) Assigned(tps []stream.TopicPartition) { m.heard("assigned", tps) }
func (m *groupMember) Revoked(tps []stream.TopicPartition)  { m.heard("revoked", tps) }
func (m *groupMember) Lost(tps []stream.TopicPartition)     { m.heard("lost", tps) }

// listenerEvents returns the listener's events since the last call.
func (m *groupMember) listenerEvents() []string {
	m.mu.Lock()
	defer m.mu.Unlock()
	told := m.told
	m.told = nil
	return told
}

// pollOnce polls once.
func (m *groupMember) pollOnce(t testing.TB) []stream.Record {
	t.Helper()
	rs := kit.Must(m.Poll(t.Context(), 0))(t)
	m.mu.Lock()
	defer m.mu.Unlock()
	m.got = append(m.got, rs...)
	if m.all != nil {
		*m.all = append(*m.all, rs...)
	}
	return rs
}

// read returns the values that the member has read since the last call.
func (m *groupMember) read() []string {
	m.mu.Lock()
	defer m.mu.Unlock()
	vs := values(m.got)
	m.got = nil
	return vs
}

// pollUntilStable has members poll in turn until the group is stable and nothing changes any more.
func pollUntilStable(t testing.TB, eng *stream.Engine, ms ...*groupMember) {
	t.Helper()
	before := ""
	for range 30 {
		for _, m := range ms {
			m.pollOnce(t)
		}
		g := groupOf(t, eng)
		now := fmt.Sprint(g.State, g.Generation)
		for _, m := range ms {
			now += fmt.Sprint(m.Assignment(), m.Group().Generation == g.Generation)
		}
		if now == before && g.State == "Stable" {
			return
		}
		before = now
	}
	t.Fatalf("the group does not come to rest: %s", before)
}

// groupOf describes group "g".
func groupOf(t testing.TB, eng *stream.Engine) stream.GroupInfo {
	t.Helper()
	return kit.Must(eng.Admin().Groups(t.Context(), "g"))(t)[0]
}

// owners returns the owner of each partition. It fails the test if a partition has two, or if a member's share is not
// between least and most.
func owners(t testing.TB, ms []*groupMember, least, most int) map[stream.TopicPartition]*groupMember {
	t.Helper()
	out := map[stream.TopicPartition]*groupMember{}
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

// partitionsOf returns topic's partitions from one number up to another.
func partitionsOf(topic string, from, to int32) (tps []stream.TopicPartition) {
	for i := from; i < to; i++ {
		tps = append(tps, tp(topic, i))
	}
	return tps
}

// explained returns Explain's text for a partition of group "g", with member ids replaced by names.
func explained(t testing.TB, eng *stream.Engine, p stream.TopicPartition, names map[string]stream.Consumer) string {
	t.Helper()
	for _, x := range kit.Must(eng.Admin().Explain(t.Context(), "g"))(t) {
		if x.TopicPartition == p {
			text := x.Text
			for name, c := range names {
				if id := c.Group().MemberID; id != "" {
					text = strings.ReplaceAll(text, id, name)
				}
			}
			return text
		}
	}
	t.Fatalf("nothing is said of %v", p)
	return ""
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

func isClosed(err error) bool { return errors.Is(err, stream.ErrClosed) }

// byPartition returns the values of each partition, in the order of the records.
func byPartition(rs []stream.Record) map[stream.TopicPartition][]string {
	out := map[stream.TopicPartition][]string{}
	for _, r := range rs {
		p := tp(r.Topic, r.Partition)
		out[p] = append(out[p], string(r.Value))
	}
	return out
}

func isA(err, want error) bool { return errors.Is(err, want) }
