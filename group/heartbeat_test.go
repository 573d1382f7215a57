package group

import (
	"fmt"
	"log/slog"
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/base/wheel"
	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/storage/meta"
	"github.com/runnelmq/runnel/internal/storage/vfs"
	"github.com/runnelmq/runnel/internal/test/kit"
)

// A refused heartbeat changes nothing (E2).
func TestHeartbeatAdmission(t *testing.T) {
	bubble(t, Options{}, func(b *fixture) {
		l, s, c := b.peer("l", local), b.peer("s", remote).static(), b.peer("c", eager)
		b.pollAll(l, s, c)
		before, bad := b.describe(), "("
		for _, tc := range []struct {
			change func(r *HeartbeatRequest)
			want   error
		}{
			{func(r *HeartbeatRequest) { r.Generation++ }, kafka.ErrFencedEpoch},
			{func(r *HeartbeatRequest) { r.Generation-- }, kafka.ErrFencedEpoch},
			{func(r *HeartbeatRequest) { r.MemberID = "x" }, fenced},
			{func(r *HeartbeatRequest) { r.MemberID, r.Generation = "x", LeaveEpoch }, fenced},
			{func(r *HeartbeatRequest) { r.MemberID, r.Generation = "x", JoinEpoch }, kafka.ErrUnreleasedInstance},
			{func(r *HeartbeatRequest) { r.Identity = c.identity() }, unknown},
			{func(r *HeartbeatRequest) { r.Identity = Identity{Group: groupName, MemberID: l.id} }, unknown},
			{func(r *HeartbeatRequest) { r.Identity, r.Owned = l.identity(), nil }, unknown},
			{func(r *HeartbeatRequest) { r.Identity, r.MaxSize = Identity{Group: groupName}, 3 }, kafka.ErrGroupFull},
			{func(r *HeartbeatRequest) { r.ServerAssignor = "x" }, kafka.ErrUnsupportedAssignor},
			{func(r *HeartbeatRequest) { r.Regexp = &bad }, kafka.ErrInvalidRegexp},
			{func(r *HeartbeatRequest) {
				r.Identity, r.Local = Identity{Group: groupName}, &Local{Assignors: []Assignor{Range()}}
			}, kafka.ErrInconsistentProtocol},
		} {
			r := s.request()
			tc.change(&r)
			_, err := b.c.ConsumerHeartbeat(r)
			kit.Is(b, err, tc.want)
			kit.Eq(b, "group", b.describe(), before)
		}
	})
}

// An external member that keeps a partition is removed at its rebalance timeout. The time does not count while a failing
// store keeps the coordinator from telling it (E6).
func TestRevocationTimeout(t *testing.T) {
	bubble(t, Options{}, func(b *fixture) {
		slow, n := b.peer("slow", remote), b.peer("n", local)
		b.pollAll(slow)
		b.pollAll(n)
		b.failStore()
		b.repeatFor(2*rebalance, func() { kit.Is(b, slow.send(), errMetaFailed) })
		b.repairStore()
		b.repeatFor(rebalance-moment, func() { kit.Is(b, slow.send(), nil) })
		b.wantAfter(moment, "it is out", func() bool { return !slow.isIn(b.describe()) })
		b.pollAll(n)
		b.wantReads(map[*peer]int{n: 6})
	})
}

// A commit from an earlier ownership is refused after the partition has come back (E2).
func TestCommitOfAnEarlierOwnership(t *testing.T) {
	bubble(t, Options{}, func(b *fixture) {
		a, n := b.peer("a", remote), b.peer("n", local)
		b.pollAll(a)
		old := a.identity()
		b.pollAll(a, n)
		kept, moved := a.reads[0], n.reads[0]
		n.close()
		b.pollAll(a)
		kit.Is(b, b.fence(old, kept), nil)
		kit.Is(b, b.fence(old, kept, moved), kafka.ErrStaleEpoch)
		kit.Is(b, b.fence(a.identity(), kept, moved), nil)
	})
}

// Responses report the earliest subscription time of each topic, until the group becomes empty.
func TestSince(t *testing.T) {
	bubble(t, Options{}, func(b *fixture) {
		type since = map[string]int64
		join := func(p *peer, s since) since {
			r := p.request()
			r.Since = s
			return kit.Must(b.c.ConsumerHeartbeat(r))(b).Since
		}
		a, n := b.peer("a", local), b.peer("n", local)
		first := join(a, since{"x": 7, "y": 8})
		kit.Eq(b, "second", join(n, since{"x": 9, "y": 5}), since{"x": 7, "y": 5})
		kit.Eq(b, "first", first, since{"x": 7, "y": 8})
		a.close()
		n.close()
		kit.Eq(b, "afresh", join(a, since{"x": 9}), since{"x": 9})
	})
}

// A crowd is a large group in real time, on a store in memory.
type crowd struct {
	*testing.B
	c       *Coordinator
	members []*HeartbeatRequest
}

// newCrowd returns a settled group with 20 000 partitions.
func newCrowd(b *testing.B, s style, members, topics int) *crowd {
	store := kit.Must(meta.Open(meta.Options{FS: vfs.NewMemory(), Dir: "/meta", Create: true}))(b)
	w, all := wheel.New(wheel.Options{}), &fakeTopics{}
	for i := range topics {
		all.grow(fmt.Sprint(i), int32(20_000/topics))
	}
	c := &crowd{B: b, c: kit.Must(New(Options{
		Store: store, Wheel: w, Topics: all, Logger: slog.New(slog.DiscardHandler), Now: func() int64 { return 1 },
	}))(b)}
	b.Cleanup(func() { c.c.Close(); w.Close(); _ = store.Close() })
	g := kit.Must(c.c.lockGroup(groupName, true))(b) // all join at once, which saves time
	for i := range members {
		r := crowdMember(s, fmt.Sprint(i%topics))
		g.applyHeartbeat(kit.Must(g.joinByHeartbeat(r))(b), r, nil)
		c.members = append(c.members, r)
	}
	kit.Check(b, g.updateTarget(nil))
	for i, m := range g.members {
		g.reconcile(m, nil)
		c.members[i].Generation = m.epoch
	}
	g.unlock()
	c.beat(c.members...)
	return c
}

func crowdMember(s style, topic string) *HeartbeatRequest {
	r := (&peer{style: s, topics: []string{topic}, assignors: []Assignor{Uniform()}}).request()
	r.SessionTimeout = time.Hour
	return &r
}

func (c *crowd) beat(rs ...*HeartbeatRequest) {
	for _, r := range rs {
		resp := kit.Must(c.c.ConsumerHeartbeat(*r))(c)
		r.Generation, r.Owned = resp.Epoch, resp.Assignment
	}
}

// Measures a heartbeat that changes nothing, and a join and a leave with the heartbeats of all members. With busy, the
// share of the first member in what the leave frees is temporarily reassigned.
func BenchmarkLargeGroup(b *testing.B) {
	for _, tc := range []struct {
		style           style
		members, topics int
		busy            bool
	}{
		{local, 2, 1, false}, {local, 2, 1, true},
		{local, 2000, 1, false}, {local, 2000, 2000, false}, {remote, 2000, 1, false},
	} {
		b.Run(fmt.Sprintf("%+v/heartbeat", tc), func(b *testing.B) {
			c := newCrowd(b, tc.style, tc.members, tc.topics)
			for b.Loop() {
				c.beat(c.members[tc.members/2])
			}
		})
		b.Run(fmt.Sprintf("%+v/rebalance", tc), func(b *testing.B) {
			c, busy := newCrowd(b, tc.style, tc.members, tc.topics), time.Duration(0)
			if tc.busy {
				c.members[0].Local.Busy = func() time.Duration { return busy }
			}
			for b.Loop() {
				n := crowdMember(tc.style, "0")
				c.beat(n)
				c.beat(c.members...)
				c.beat(c.members...)
				c.beat(n)
				n.Generation, busy = LeaveEpoch, time.Hour
				c.beat(n)
				busy = 0
				c.beat(c.members...)
			}
		})
	}
}
