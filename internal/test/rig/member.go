package rig

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"strings"
	"sync"
	"testing"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
)

// A GroupMember is a consumer of topic "a" in group "g". It keeps the records it reads and its listener's events.
type GroupMember struct {
	stream.Consumer
	Mu   sync.Mutex
	Got  []stream.Record
	All  *[]stream.Record // what several members have read, in order; nil: not recorded
	told []string
	On   func(what string, tps []stream.TopicPartition) // called by the listener
}

// NewMember returns a member whose polls do not wait unless c sets MaxWait. With a listener, it joins at its first
// poll.
func NewMember(t testing.TB, eng *stream.Engine, c stream.ConsumerConfig) *GroupMember {
	t.Helper()
	m := &GroupMember{}
	m.Open(t, eng, c)
	return m
}

func (m *GroupMember) Open(t testing.TB, eng *stream.Engine, c stream.ConsumerConfig) {
	t.Helper()
	c.Group = "g"
	if c.Topics == nil {
		c.Topics = []string{"a"}
	}
	c.Reset = cmp.Or(c.Reset, stream.ResetEarliest) // which commits no start, so the tests see only their own commits
	m.Consumer = NewConsumer(t, eng, c)
}

func (m *GroupMember) heard(what string, tps []stream.TopicPartition) {
	m.Mu.Lock()
	m.told = append(m.told, fmt.Sprint(what, " ", tps))
	m.Mu.Unlock()
	if m.On != nil {
		m.On(what, tps)
	}
}

func (m *GroupMember) Assigned(tps []stream.TopicPartition) { m.heard("assigned", tps) }

func (m *GroupMember) Revoked(tps []stream.TopicPartition) { m.heard("revoked", tps) }

func (m *GroupMember) Lost(tps []stream.TopicPartition) { m.heard("lost", tps) }

// ListenerEvents returns the listener's events since the last call.
func (m *GroupMember) ListenerEvents() []string {
	m.Mu.Lock()
	defer m.Mu.Unlock()
	told := m.told
	m.told = nil
	return told
}

// PollOnce polls once.
func (m *GroupMember) PollOnce(t testing.TB) []stream.Record {
	t.Helper()
	rs := kit.Must(m.Poll(t.Context(), 0))(t)
	m.Mu.Lock()
	defer m.Mu.Unlock()
	m.Got = append(m.Got, rs...)
	if m.All != nil {
		*m.All = append(*m.All, rs...)
	}
	return rs
}

// Read returns the values that the member has read since the last call.
func (m *GroupMember) Read() []string {
	m.Mu.Lock()
	defer m.Mu.Unlock()
	vs := Values(m.Got)
	m.Got = nil
	return vs
}

// PollUntilStable has members poll in turn until the group is stable and nothing changes any more.
func PollUntilStable(t testing.TB, eng *stream.Engine, ms ...*GroupMember) {
	t.Helper()
	before := ""
	for range 30 {
		for _, m := range ms {
			m.PollOnce(t)
		}
		g := GroupOf(t, eng)
		var now strings.Builder
		fmt.Fprint(&now, g.State, g.Generation)
		for _, m := range ms {
			fmt.Fprint(&now, m.Assignment(), m.Group().Generation == g.Generation)
		}
		if now.String() == before && g.State == "Stable" {
			return
		}
		before = now.String()
	}
	t.Fatalf("the group does not come to rest: %s", before)
}

// GroupOf describes group "g".
func GroupOf(t testing.TB, eng *stream.Engine) stream.GroupInfo {
	t.Helper()
	return kit.Must(eng.Admin().Groups(t.Context(), "g"))(t)[0]
}

// PartitionsOf returns topic's partitions from one number up to another.
func PartitionsOf(topic string, from, to int32) (tps []stream.TopicPartition) {
	for i := from; i < to; i++ {
		tps = append(tps, TP(topic, i))
	}
	return tps
}

// Explained returns Explain's text for a partition of group "g", with member ids replaced by names.
func Explained(t testing.TB, eng *stream.Engine, p stream.TopicPartition, names map[string]stream.Consumer) string {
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

func IsClosed(err error) bool { return errors.Is(err, stream.ErrClosed) }

// PollAll polls until the member is closed.
func (m *GroupMember) PollAll(t *testing.T) {
	for {
		rs, err := m.Poll(context.Background(), 0)
		if err != nil {
			WantClosed(t, err)
			return
		}
		m.Mu.Lock()
		m.Got = append(m.Got, rs...)
		m.Mu.Unlock()
	}
}
