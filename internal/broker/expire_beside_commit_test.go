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

// A dated is a broker whose wall clock is set by the test, with topics "a" and "b" of one partition, and group "g".
type dated struct {
	*testing.T
	*Broker
	now atomic.Int64 // in ms
}

const (
	long  = 1_000 // ms, at which what is too old has been committed
	since = 2_000 // what is older is too old
	late  = 3_000 // now
)

func newDated(t *testing.T) *dated {
	t.Helper()
	d := &dated{T: t}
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

func (d *dated) partition(topic string) *Partition {
	d.Helper()
	p, err := d.Partition(kafka.TopicPartition{Topic: topic})
	testkit.Check(d, err)
	return p
}

// commit commits an offset of nobody, or of a member, at a time.
func (d *dated) commit(at int64, id group.Identity, topics ...string) {
	d.Helper()
	d.now.Store(at)
	for _, topic := range topics {
		testkit.Check(d, d.CommitOffsets(d.Context(), id, []Commit{{Partition: d.partition(topic), LeaderEpoch: -1}}))
	}
}

// join joins the group, with a subscription to "a", and gets it.
func (d *dated) join() group.Identity {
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
func (d *dated) has(topic string) bool {
	d.Helper()
	_, ok, err := d.CommittedOffset("g", d.partition(topic))
	testkit.Check(d, err)
	return ok
}

var nobody = group.Identity{Group: "g", Generation: -1}

// What is committed after the look for old offsets is not old, and stays, and so does its group; the other old ones go.
func TestOffsetCommittedAfterTheLookIsKept(t *testing.T) {
	for _, tc := range []struct {
		name   string
		member bool
		fresh  []string // what is committed after the look
		want   []string
	}{
		{"nothing is committed", false, nil, nil},
		{"nothing is committed, with a member of a", true, nil, []string{"a"}},
		{"one is committed", false, []string{"b"}, []string{"b"}},
		{"one is committed, with a member of a", true, []string{"b"}, []string{"a", "b"}},
		{"all are committed", false, []string{"a", "b"}, []string{"a", "b"}},
	} {
		t.Run(tc.name, func(t *testing.T) {
			d := newDated(t)
			d.commit(long, nobody, "a", "b")
			id := nobody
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

// beside calls during again and again while fn does its work n times.
func beside(t *testing.T, n int, during func() error, fn func()) {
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

// E3: an offset that is committed while old ones are looked for and removed is there afterwards.
func TestOffsetsExpireBesideCommits(t *testing.T) {
	d := newDated(t)
	beside(t, 20_000, func() error { return d.expireOffsets(since) }, func() {
		d.commit(long, nobody, "a")
		d.commit(late, nobody, "a")
		if !d.has("a") {
			t.Error("an offset that had just been committed is gone")
		}
	})
}

// DeleteOffsets removes nothing of a topic that a member subscribes to, whenever it has come.
func TestOffsetsAreDeletedBesideMembers(t *testing.T) {
	d := newDated(t)
	a := []*Partition{d.partition("a")}
	remove := func() error {
		err := d.DeleteOffsets("g", a)
		if errors.Is(err, kafka.ErrGroupSubscribed) || errors.Is(err, kafka.ErrUnknownGroup) {
			return nil
		}
		return err
	}
	beside(t, 10_000, remove, func() {
		d.commit(late, nobody, "a") // else the group has nothing that could be deleted
		id := d.join()
		d.commit(late, id, "a")
		if !d.has("a") {
			t.Error("an offset of a topic that a member subscribes to is gone")
		}
		testkit.Check(t, d.LeaveGroup(id, false))
	})
}
