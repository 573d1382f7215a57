package group

import (
	"fmt"
	"sync/atomic"
	"syscall"
	"testing"

	"github.com/runnelmq/runnel/internal/meta"
	"github.com/runnelmq/runnel/internal/testkit"
	"github.com/runnelmq/runnel/internal/vfs"
)

// endings make a group whose last member is lost by the function that they return.
var endings = map[string]func(b *fixture) (end func()){
	"it leaves": func(b *fixture) func() {
		f := b.remote("f")
		b.stable(f)
		return func() { testkit.Check(b, f.leave()) }
	},
	"its session ends": func(b *fixture) func() {
		b.stable(b.remote("f"))
		return func() { b.advance(session) }
	},
	"it does not join again": func(b *fixture) func() {
		a, n := b.local("a"), b.local("n")
		b.stable(a)
		n.join()
		testkit.Check(b, n.leave()) // the rebalance that it has begun waits for a
		return func() { b.advance(rebalance) }
	},
	"it goes into a rebalance and leaves": func(b *fixture) func() {
		a, f := b.local("a"), b.remote("f")
		b.stable(a, f)
		testkit.Check(b, a.leave())
		return func() { testkit.Check(b, f.leave()) }
	},
}

func eachEnding(t *testing.T, fn func(b *fixture, end func())) {
	for name, ending := range endings {
		t.Run(name, func(t *testing.T) {
			bubble(t, Options{}, func(b *fixture) { fn(b, ending(b)) })
		})
	}
}

// E2: that a group has lost its last member is durable at once: a loss of power right behind it brings nobody back.
func TestEmptinessIsDurable(t *testing.T) {
	eachEnding(t, func(b *fixture, end func()) {
		end()
		before := b.describe()
		b.wantState(Empty)
		b.restart(power)
		if after := b.describe(); fmt.Sprint(after) != fmt.Sprint(before) {
			b.Fatalf("%+v\nwas %+v", after, before)
		}
	})
}

// E2: if the store fails before it is durable, and loses it, the group that lives on is empty all the same: what the
// store has found again of its members does not count, and nobody waits for them.
func TestEmptinessThatTheStoreLoses(t *testing.T) {
	eachEnding(t, func(b *fixture, end func()) {
		b.disk.Inject(func(op vfs.Op) error { // nothing has told the store yet
			if op.Kind == vfs.OpRead || op.Kind == vfs.OpWindow {
				return nil
			}
			return syscall.EIO
		})
		end()
		last := b.describe().Generation
		b.failStore()
		b.repairStore()
		b.wantState(Empty)
		n := b.local("n")
		j := n.join().answer()
		if testkit.Check(b, j.Err); j.Generation <= last || len(j.Members) != 1 {
			b.Fatalf("%+v after %d", j, last)
		}
		b.syncAll(n)
	})
}

// Groups whose members have gone with their process are not synced one by one when the next one starts. If what was
// written is lost, the start after that finds the same: no generation is used twice for members.
func TestStartDoesNotSyncEachGroup(t *testing.T) {
	syncs := func(groups int) (n int32) {
		bubble(t, Options{}, func(b *fixture) {
			batch := b.store.NewBatch()
			for i := range groups {
				testkit.Check(b, batch.SetGroup(fmt.Sprint("g", i), meta.Group{Type: ConsumerProtocol, Protocol: "range",
					Generation: 7, Leader: "m",
					Members: []meta.GroupMember{
						{ID: "m", Local: true, RebalanceTimeout: rebalance.Milliseconds(), SessionTimeout: session.Milliseconds()},
					}}))
			}
			testkit.Check(b, batch.Commit(true))
			b.end()
			b.disk = b.disk.Cut(vfs.Cut{})
			var count atomic.Int32
			b.disk.OnOp(func(op vfs.Op) {
				if op.Kind == vfs.OpSync {
					count.Add(1)
				}
			})
			b.open()
			n = count.Load()
			b.disk.OnOp(nil)
			for range 2 {
				for i := range groups {
					d, err := b.c.Describe(fmt.Sprint("g", i))
					if testkit.Check(b, err); d.State != Empty || d.Generation != 8 || len(d.Members) > 0 {
						b.Fatalf("%+v", d)
					}
				}
				b.restart(power)
			}
		})
		return n
	}
	if one, many := syncs(1), syncs(50); many > one {
		t.Errorf("%d syncs for one group, %d for fifty", one, many)
	}
}
