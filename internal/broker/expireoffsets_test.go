package broker

import (
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/runnelmq/runnel/group"
	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/storage/vfs"
	"github.com/runnelmq/runnel/internal/test/kit"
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
		kit.Check(t, err)
		defer func() { kit.Check(t, b.Close()) }()
		a := &agingBroker{t, b, []string{"a", "b", "other"}}
		for _, topic := range a.topics {
			kit.Check(t, b.Catalog.CreateTopic(topic, 1, nil))
			kit.Check(t, b.Offsets.CommitOffsets(t.Context(), group.Identity{Group: "g", Generation: -1},
				[]Commit{{Partition: a.partition(topic), LeaderEpoch: -1}}))
		}
		fn(a)
	})
}

func (a *agingBroker) partition(topic string) *Partition {
	a.Helper()
	return kit.Must(a.Catalog.Partition(kafka.TopicPartition{Topic: topic}))(a)
}

// state returns the group's state.
func (a *agingBroker) state() group.State {
	a.Helper()
	d := kit.Must(a.GroupAdmin.DescribeGroup("g"))(a)
	return d.State
}

// expireAndCheck runs expiry and requires that the offsets of these topics remain.
func (a *agingBroker) expireAndCheck(when string, want ...string) {
	a.Helper()
	kit.Check(a, a.GroupAdmin.expireOffsetsBefore(time.Now().Add(-retention).UnixMilli()))
	got := []string{}
	for _, topic := range a.topics {
		_, ok, err := a.Offsets.CommittedOffset("g", a.partition(topic))
		kit.Check(a, err)
		if ok {
			got = append(got, topic)
		}
	}
	if fmt.Sprint(got) != fmt.Sprint(want) {
		a.Fatalf("%s, in state %v: offsets in %v, want %v", when, a.state(), got, want)
	}
}

// joiner is a classic member of the group.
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
		},
	}
	for _, x := range assignors {
		s := group.NewSubscription(x, []string{topic}, nil, -1)
		m.r.Protocols = append(m.r.Protocols, group.Protocol{Name: x.Name(), Metadata: s.Append(nil)})
	}
	return m
}

func (m *joiner) join() *joiner {
	m.r.MemberID = m.a.Groups().Join(m.r, func(j group.Joined) { m.is = j })
	return m
}

// sync requests the assignment. A leader assigns nothing.
func (m *joiner) sync() {
	m.a.Groups().Sync(group.SyncRequest{Identity: m.identity()}, func(s group.Synced) { kit.Check(m.a, s.Err) })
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
		{"an external member waits for others", func(a *agingBroker) {
			m := a.member("a", group.Range())
			m.r.InitialDelay = 3 * time.Second
			m.join()
		}, group.PreparingRebalance},
		{"the assignment is in the making", func(a *agingBroker) {
			a.member("a", group.Range()).join()
		}, group.CompletingRebalance},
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
		for _, topic := range []string{"a", "b"} {
			kit.Must(a.Groups().ConsumerHeartbeat(group.HeartbeatRequest{
				Group: "g", MemberID: topic, Topics: []string{topic},
				Local: &group.Local{
					Assignors: []group.Assignor{group.Range()}, Notify: func(bool) {}, Busy: func() time.Duration { return 0 },
				},
			}))(t)
		}
		time.Sleep(retention)
		a.expireAndCheck("before it is over", a.topics...)
		time.Sleep(time.Millisecond)
		a.expireAndCheck("after it", "a", "b")
		if s := a.state(); s != group.Stable {
			t.Fatalf("state %v", s)
		}
		for _, id := range []string{"b", "a"} {
			kit.Check(t, a.Groups().Leave("g", id, ""))
		}
		time.Sleep(retention)
		a.expireAndCheck("empty for so long", "a", "b")
		time.Sleep(time.Millisecond)
		a.expireAndCheck("empty for longer")
		if d, err := a.GroupAdmin.DescribeGroup("g"); !errors.Is(err, kafka.ErrUnknownGroup) {
			t.Fatalf("%+v, error %v", d, err)
		}
	})
}

// manualClockBroker has a wall clock that the test sets, topics "a" and "b" of one partition, and group "g".
type manualClockBroker struct {
	*testing.T
	*Broker
	now atomic.Int64 // in ms
}

const (
	long  = 1_000 // commit time of expired offsets, in ms
	since = 2_000 // the expiry threshold
	late  = 3_000 // now
)

func newManualClockBroker(t *testing.T) *manualClockBroker {
	t.Helper()
	d := &manualClockBroker{T: t}
	b, err := Open(Options{
		FS: vfs.NewMemory(), Dir: root, SyncInterval: time.Hour, SyncBytes: 1 << 30,
		Logger: slog.New(slog.DiscardHandler), WallClock: func() time.Time { return time.UnixMilli(d.now.Load()) },
	})
	kit.Check(t, err)
	t.Cleanup(func() { kit.Check(t, b.Close()) })
	d.Broker = b
	for _, topic := range []string{"a", "b"} {
		kit.Check(t, b.Catalog.CreateTopic(topic, 1, nil))
	}
	return d
}

func (d *manualClockBroker) partition(topic string) *Partition {
	d.Helper()
	return kit.Must(d.Catalog.Partition(kafka.TopicPartition{Topic: topic}))(d)
}

// commit commits offsets at the given time, as a member or as a non-member.
func (d *manualClockBroker) commit(at int64, id group.Identity, topics ...string) {
	d.Helper()
	d.now.Store(at)
	for _, topic := range topics {
		kit.Check(d, d.Offsets.CommitOffsets(d.Context(), id, []Commit{{Partition: d.partition(topic), LeaderEpoch: -1}}))
	}
}

// join joins the group with a subscription to "a" and completes the rebalance.
func (d *manualClockBroker) join() group.Identity {
	d.Helper()
	s := group.NewSubscription(group.Range(), []string{"a"}, nil, -1)
	joined, synced := make(chan group.Joined, 1), make(chan error, 1)
	d.Groups().Join(group.JoinRequest{
		Group: "g", SessionTimeout: group.MaxSessionTimeout, RebalanceTimeout: time.Hour, ProtocolType: group.ConsumerProtocol,
		Protocols: []group.Protocol{{Name: "range", Metadata: s.Append(nil)}},
	}, func(j group.Joined) { joined <- j })
	j := <-joined
	kit.Check(d, j.Err)
	id := group.Identity{Group: "g", MemberID: j.MemberID, Generation: j.Generation}
	d.Groups().Sync(group.SyncRequest{Identity: id}, func(s group.Synced) { synced <- s.Err })
	kit.Check(d, <-synced)
	return id
}

// has reports whether the group has an offset in a topic.
func (d *manualClockBroker) has(topic string) bool {
	d.Helper()
	_, ok, err := d.Offsets.CommittedOffset("g", d.partition(topic))
	kit.Check(d, err)
	return ok
}

var nonMember = group.Identity{Group: "g", Generation: -1}

// An offset committed after the scan for expired offsets is kept, and so is its group. The others expire (E3).
func TestOffsetCommittedAfterTheLookIsKept(t *testing.T) {
	for _, tc := range []struct {
		name   string
		member bool
		fresh  []string // topics committed after the scan
		want   []string
	}{
		{"nothing is committed", false, nil, nil},
		{"nothing is committed, with a member of a", true, nil, []string{"a"}},
		{"one is committed", false, []string{"b"}, []string{"b"}},
		{"one is committed, with a member of a", true, []string{"b"}, []string{"a", "b"}},
		{"all are committed", false, []string{"a", "b"}, []string{"a", "b"}},
	} {
		t.Run(tc.name, func(t *testing.T) {
			d := newManualClockBroker(t)
			d.commit(long, nonMember, "a", "b")
			id := nonMember
			if tc.member {
				id = d.join()
			}
			var old []oldOffset
			for _, topic := range []string{"a", "b"} {
				p := d.partition(topic)
				old = append(old, oldOffset{p.id, p.t})
			}
			d.commit(late, id, tc.fresh...)
			kit.Check(t, d.groups.WithLock("g", func(g group.Description) (bool, error) {
				removed, err := d.GroupAdmin.expireGroup(g, old, len(old), since)
				if removed != (tc.want == nil) {
					t.Errorf("removed %v", removed)
				}
				return removed, err
			}))
			for _, topic := range []string{"a", "b"} {
				want := slices.Contains(tc.want, topic)
				if has := d.has(topic); has != want {
					t.Errorf("offset in %s %v, want %v", topic, has, want)
				}
			}
		})
	}
}

// runConcurrently calls during in a loop while fn runs n times.
func runConcurrently(t *testing.T, n int, during func() error, fn func()) {
	if !kit.Long() {
		n /= 10
	}
	var over atomic.Bool
	var wg sync.WaitGroup
	wg.Go(func() {
		for !over.Load() {
			if err := during(); err != nil {
				t.Error(err)
				return
			}
		}
	})
	defer wg.Wait()
	defer over.Store(true)
	for range n {
		fn()
		if t.Failed() {
			return
		}
	}
}

// An offset that is committed while expiry runs is kept (E3).
func TestOffsetsExpireBesideCommits(t *testing.T) {
	d := newManualClockBroker(t)
	runConcurrently(t, 20_000, func() error { return d.GroupAdmin.expireOffsetsBefore(since) }, func() {
		d.commit(long, nonMember, "a")
		d.commit(late, nonMember, "a")
		if !d.has("a") {
			t.Error("an offset that had just been committed is gone")
		}
	})
}

// DeleteOffsets keeps the offsets of a subscribed topic, even if the member joins concurrently.
func TestOffsetsAreDeletedBesideMembers(t *testing.T) {
	d := newManualClockBroker(t)
	a := []*Partition{d.partition("a")}
	remove := func() error {
		err := d.GroupAdmin.DeleteOffsets("g", a)
		if errors.Is(err, kafka.ErrGroupSubscribed) || errors.Is(err, kafka.ErrUnknownGroup) {
			return nil
		}
		return err
	}
	runConcurrently(t, 10_000, remove, func() {
		d.commit(late, nonMember, "a") // else the group has nothing that could be deleted
		id := d.join()
		d.commit(late, id, "a")
		if !d.has("a") {
			t.Error("an offset of a topic that a member subscribes to is gone")
		}
		kit.Check(t, d.Groups().Leave(id.Group, id.MemberID, ""))
	})
}
