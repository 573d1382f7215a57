package broker

import (
	"errors"
	"fmt"
	"log/slog"
	"testing"
	"testing/synctest"
	"time"

	"github.com/runnelmq/runnel/group"
	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/testkit"
	"github.com/runnelmq/runnel/internal/vfs"
)

const retention = 24 * time.Hour // of offsets

// agingBroker has offsets of group "g" that grow old. Only the test runs expiry.
type agingBroker struct {
	*testing.T
	*Broker
	topics []string
}

func withAgingBroker(t *testing.T, fn func(a *agingBroker)) {
	t.Helper()
	synctest.Test(t, func(t *testing.T) {
		b, err := Open(Options{
			FS: vfs.NewSim(1), Dir: root, Logger: slog.New(slog.DiscardHandler), SyncInterval: time.Hour, SyncBytes: 1 << 30,
		})
		testkit.Check(t, err)
		defer func() { testkit.Check(t, b.Close()) }()
		a := &agingBroker{t, b, []string{"a", "b", "other"}}
		for _, topic := range a.topics {
			testkit.Check(t, b.CreateTopic(topic, 1, nil))
			testkit.Check(t, b.CommitOffsets(t.Context(), group.Identity{Group: "g", Generation: -1},
				[]Commit{{Partition: a.partition(topic), LeaderEpoch: -1}}))
		}
		fn(a)
	})
}

func (a *agingBroker) partition(topic string) *Partition {
	a.Helper()
	p, err := a.Partition(kafka.TopicPartition{Topic: topic})
	testkit.Check(a, err)
	return p
}

// state returns the group's state.
func (a *agingBroker) state() group.State {
	a.Helper()
	d, err := a.DescribeGroup("g")
	testkit.Check(a, err)
	return d.State
}

// expireAndCheck runs expiry and requires that the offsets of these topics remain.
func (a *agingBroker) expireAndCheck(when string, want ...string) {
	a.Helper()
	testkit.Check(a, a.expireOffsetsBefore(time.Now().Add(-retention).UnixMilli()))
	got := []string{}
	for _, topic := range a.topics {
		_, ok, err := a.CommittedOffset("g", a.partition(topic))
		testkit.Check(a, err)
		if ok {
			got = append(got, topic)
		}
	}
	if fmt.Sprint(got) != fmt.Sprint(want) {
		a.Fatalf("%s, in state %v: offsets in %v, want %v", when, a.state(), got, want)
	}
}

// joiner is a member of the group.
type joiner struct {
	a  *agingBroker
	r  group.JoinRequest
	is group.Joined // the last response
}

// member returns a member that subscribes to a topic and has not joined yet.
func (a *agingBroker) member(topic string, assignors ...group.Assignor) *joiner {
	m := &joiner{
		a: a, r: group.JoinRequest{
			Group: "g", SessionTimeout: 10 * time.Second, RebalanceTimeout: time.Minute, ProtocolType: group.ConsumerProtocol,
			Notify: func() {},
		},
	}
	for _, x := range assignors {
		s := group.NewSubscription(x, []string{topic}, nil, -1)
		m.r.Protocols = append(m.r.Protocols, group.Protocol{Name: x.Name(), Metadata: s.Append(nil)})
	}
	return m
}

func (m *joiner) join() *joiner {
	m.r.MemberID = m.a.JoinGroup(m.r, func(j group.Joined) { m.is = j })
	return m
}

// sync requests the assignment. A leader assigns nothing.
func (m *joiner) sync() {
	m.a.SyncGroup(group.SyncRequest{Identity: m.identity()}, func(s group.Synced) { testkit.Check(m.a, s.Err) })
}

func (m *joiner) identity() group.Identity {
	return group.Identity{Group: "g", MemberID: m.r.MemberID, Generation: m.is.Generation}
}

// No offset expires while members join, because their subscriptions are not all known yet (E3).
func TestOffsetsDoNotExpireWhileMembersJoin(t *testing.T) {
	for _, tc := range []struct {
		name   string
		gather func(a *agingBroker)
		state  group.State
	}{
		{"a remote member waits for others", func(a *agingBroker) {
			m := a.member("a", group.Range())
			m.r.Notify = nil
			m.join()
		}, group.PreparingRebalance},
		{"the assignment is in the making", func(a *agingBroker) { a.member("a", group.Range()).join() }, group.CompletingRebalance},
		{"a second member joins", func(a *agingBroker) {
			a.member("a", group.Range()).join().sync()
			a.member("b", group.Range()).join()
		}, group.PreparingRebalance},
		{"with another assignor", func(a *agingBroker) {
			a.member("a", group.Range(), group.RoundRobin()).join().sync()
			a.member("b", group.RoundRobin()).join()
		}, group.PreparingRebalance},
	} {
		t.Run(tc.name, func(t *testing.T) {
			withAgingBroker(t, func(a *agingBroker) {
				time.Sleep(2 * retention)
				tc.gather(a)
				a.expireAndCheck("while they join", a.topics...)
				if s := a.state(); s != tc.state {
					t.Fatalf("state %v, want %v", s, tc.state)
				}
			})
		})
	}
}

// In a stable group, offsets of unsubscribed topics expire. For the others the retention period restarts, to the
// millisecond, when the group becomes empty. The group is then removed with them.
func TestOffsetsExpireInAStableAndInAnEmptyGroup(t *testing.T) {
	withAgingBroker(t, func(a *agingBroker) {
		m := a.member("a", group.Range()).join()
		m.sync()
		n := a.member("b", group.Range()).join()
		m.join()
		n.sync()
		m.sync()
		time.Sleep(retention)
		a.expireAndCheck("before it is over", a.topics...)
		time.Sleep(time.Millisecond)
		a.expireAndCheck("after it", "a", "b")
		if s := a.state(); s != group.Stable {
			t.Fatalf("state %v", s)
		}
		for _, x := range []*joiner{n, m} {
			testkit.Check(t, a.LeaveGroup(x.identity(), false))
			a.expireAndCheck("when one has left", "a", "b")
		}
		time.Sleep(retention)
		a.expireAndCheck("empty for so long", "a", "b")
		time.Sleep(time.Millisecond)
		a.expireAndCheck("empty for longer")
		if d, err := a.DescribeGroup("g"); !errors.Is(err, kafka.ErrUnknownGroup) {
			t.Fatalf("%+v, error %v", d, err)
		}
	})
}
