package broker

import (
	"errors"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/runnelmq/runnel/group"
	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/testkit"
	"github.com/runnelmq/runnel/internal/vfs"
)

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
		WallClock: func() time.Time { return time.UnixMilli(d.now.Load()) },
	})
	testkit.Check(t, err)
	t.Cleanup(func() { testkit.Check(t, b.Close()) })
	d.Broker = b
	for _, topic := range []string{"a", "b"} {
		testkit.Check(t, b.CreateTopic(topic, 1, nil))
	}
	return d
}

func (d *manualClockBroker) partition(topic string) *Partition {
	d.Helper()
	p, err := d.Partition(kafka.TopicPartition{Topic: topic})
	testkit.Check(d, err)
	return p
}

// commit commits offsets at the given time, as a member or as a non-member.
func (d *manualClockBroker) commit(at int64, id group.Identity, topics ...string) {
	d.Helper()
	d.now.Store(at)
	for _, topic := range topics {
		testkit.Check(d, d.CommitOffsets(d.Context(), id, []Commit{{Partition: d.partition(topic), LeaderEpoch: -1}}))
	}
}

// join joins the group with a subscription to "a" and completes the rebalance.
func (d *manualClockBroker) join() group.Identity {
	d.Helper()
	s := group.NewSubscription(group.Range(), []string{"a"}, nil, -1)
	joined, synced := make(chan group.Joined, 1), make(chan error, 1)
	d.JoinGroup(group.JoinRequest{
		Group: "g", SessionTimeout: time.Hour, RebalanceTimeout: time.Hour, ProtocolType: group.ConsumerProtocol,
		Notify:    func() {},
		Protocols: []group.Protocol{{Name: "range", Metadata: s.Append(nil)}},
	}, func(j group.Joined) { joined <- j })
	j := <-joined
	testkit.Check(d, j.Err)
	id := group.Identity{Group: "g", MemberID: j.MemberID, Generation: j.Generation}
	d.SyncGroup(group.SyncRequest{Identity: id}, func(s group.Synced) { synced <- s.Err })
	testkit.Check(d, <-synced)
	return id
}

// has reports whether the group has an offset in a topic.
func (d *manualClockBroker) has(topic string) bool {
	d.Helper()
	_, ok, err := d.CommittedOffset("g", d.partition(topic))
	testkit.Check(d, err)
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
			testkit.Check(t, d.groups.Hold("g", func(g group.Description) (bool, error) {
				removed, err := d.expireGroup(g, old, len(old), since)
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
	if !testkit.Long() {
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
		if fn(); t.Failed() {
			return
		}
	}
}

// An offset that is committed while expiry runs is kept (E3).
func TestOffsetsExpireBesideCommits(t *testing.T) {
	d := newManualClockBroker(t)
	runConcurrently(t, 20_000, func() error { return d.expireOffsetsBefore(since) }, func() {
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
		err := d.DeleteOffsets("g", a)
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
		testkit.Check(t, d.LeaveGroup(id, false))
	})
}
