package group

import (
	"testing"

	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/test/kit"
)

// A classic member that only sends heartbeats is removed at its rebalance timeout if partitions wait for its Join or
// its Sync (E6).
func TestClassicMemberDoesNotRejoin(t *testing.T) {
	for name, requests := range map[string]int{"no Join": 1, "no Sync": 2} {
		t.Run(name, func(t *testing.T) {
			bubble(t, Options{}, func(b *fixture) {
				l, c, gone := b.peer("l", local), b.peer("c", eager), b.peer("gone", local)
				b.pollAll(l, c, gone)
				gone.close()
				for range requests {
					_ = c.poll()
				}
				b.repeatFor(rebalance-moment, func() { _ = b.c.Heartbeat(c.identity()) })
				b.wantAfter(moment, "it is out", func() bool { return !c.isIn(b.describe()) })
				b.pollAll(l)
				b.wantReads(map[*peer]int{l: 6})
			})
		})
	}
}

// A cooperative member needs two polls to give up a partition, and has its rebalance timeout for each.
func TestSlowCooperativeMemberStays(t *testing.T) {
	bubble(t, Options{}, func(b *fixture) {
		c, l := b.peer("c", cooperative), b.peer("l", local)
		b.pollAll(c)
		b.pollAll(l)
		for range 2 {
			b.repeatFor(rebalance-moment, func() { kit.Is(b, c.onError(b.c.Heartbeat(c.identity())), again) })
			kit.Is(b, c.poll(), nil) // Join
			kit.Is(b, c.poll(), nil) // Sync
		}
		b.pollAll(l)
		b.wantReads(map[*peer]int{c: 3, l: 3})
	})
}

// A group can become incremental after any request of a classic rebalance, and classic again, with no timeout and no
// second reader (E1, E6).
func TestUpgradeAndDowngrade(t *testing.T) {
	bubble(t, Options{}, func(b *fixture) {
		for requests := range 16 {
			ps := []*peer{b.peer("c", cooperative), b.peer("e", eager), b.peer("l", local)}
			b.pollAll(ps[0])
			for i := range requests {
				_ = ps[i%2].poll()
			}
			_ = ps[2].poll()
			b.readers(b.describe(), ps)
			b.pollAll(ps...)
			b.wantReads(map[*peer]int{ps[0]: 2, ps[1]: 2, ps[2]: 2})
			ps[2].close()
			b.pollAll(ps[:2]...)
			b.wantReads(map[*peer]int{ps[0]: 3, ps[1]: 3})
			kit.Eq(b, "leader", b.describe().Leader, ps[0].id)
			ps[0].close()
			ps[1].close()
		}
	})
}

// In an upgrade, the old claim of an absent static member does not hide the member that reads the partition (E1).
func TestUpgradeWithAnOldClaim(t *testing.T) {
	bubble(t, Options{}, func(b *fixture) {
		s, c, l := b.peer("s", cooperative).static(), b.peer("c", cooperative), b.peer("l", local)
		b.pollAll(s, c)
		s.reads, s.syncedIn = append(s.reads, c.reads...), 0
		s.join()
		c.join()
		b.peer("n", eager).join() // before the assignment, so only the claims are left
		kit.Is(b, l.poll(), nil)
		kit.Is(b, b.fence(Identity{Group: groupName, MemberID: c.id, Generation: c.entered.Load()}, c.reads...), nil)
	})
}

// A static member can upgrade the group while its classic instance waits for its first generation.
func TestUpgradeByTheNextInstance(t *testing.T) {
	bubble(t, Options{InitialDelay: rebalance}, func(b *fixture) {
		b.peer("s", eager).static().join()
		next := b.peer("s", local).static()
		kit.Is(b, next.poll(), nil)
		b.wantReads(map[*peer]int{next: 6})
	})
}

// A group whose metadata the coordinator cannot read stays classic.
func TestUpgradeIsRefused(t *testing.T) {
	onScene(t, Stable, func(s *scene) {
		before := s.describe()
		kit.Is(s, s.peer("l", local).poll(), kafka.ErrInconsistentProtocol)
		kit.Eq(s, "group", s.describe(), before)
	})
}

// A Sync does not hand out the partitions of a deleted topic. The member would read those of its successor (E1).
func TestSyncAfterTheTopicWasReplaced(t *testing.T) {
	bubble(t, Options{}, func(b *fixture) {
		l, c := b.peer("l", local), b.peer("c", eager)
		b.pollAll(l, c)
		c.join()
		kit.Is(b, c.receive(), nil)
		b.topics.delete("t")
		b.topics.grow("t", 6)
		kit.Is(b, c.poll(), again)
	})
}
