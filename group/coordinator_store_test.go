package group

import (
	"errors"
	"fmt"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/storage/meta"
	"github.com/runnelmq/runnel/internal/storage/vfs"
	"github.com/runnelmq/runnel/internal/test/kit"
)

var (
	errClosed     = kafka.ErrClosed
	errMetaFailed = kafka.ErrMetaFailed
)

// failStore makes disk writes fail and lets the store notice.
func (b *fixture) failStore() {
	b.Helper()
	b.disk.Inject(func(op vfs.Op) error {
		if op.Kind == vfs.OpRead || op.Kind == vfs.OpWindow {
			return nil
		}
		return syscall.EIO
	})
	batch := b.store.NewBatch()
	batch.DeleteGroup("another")
	kit.Is(b, batch.Commit(true), errMetaFailed)
}

// repairStore makes the disk and the store work again.
func (b *fixture) repairStore() {
	b.Helper()
	b.disk.Inject(nil)
	kit.Check(b, b.store.Recover(b.store.Err()))
}

// No member gets an assignment that cannot be saved. Every Sync gets the error, and the group rebalances as often as
// needed. It recovers with the store, in the same process and after a restart (E2, F4).
func TestAssignmentCannotBeWritten(t *testing.T) {
	bubble(t, Options{}, func(b *fixture) {
		leader, f, n, s := b.steady("leader"), b.remote("f"), b.steady("n"), b.remote("s").withInstanceID("i")
		b.stable(leader, f)
		last := leader.joined().Generation
		before := leader.identity()
		joins := []*call[Joined]{n.join(), s.join(), leader.join(), f.join()}
		b.failStore()
		for range 3 {
			for _, j := range joins {
				a := j.answer()
				if a.Err != nil || a.Generation <= last {
					b.Fatalf("%+v", a)
				}
			}
			last = leader.joined().Generation
			syncs := []*call[Synced]{f.sync(), n.sync()} // s is late
			syncs[0].waits()
			syncs = append(syncs, leader.sync())
			for _, y := range syncs {
				if a := y.answer(); !errors.Is(a.Err, errMetaFailed) || a.Assignment != nil {
					b.Fatalf("%+v", a)
				}
			}
			b.wantState(PreparingRebalance, leader, f, n, s)
			kit.Is(b, s.sync().answer().Err, again)
			for _, m := range b.describe().Members {
				if m.Assignment != nil {
					b.Fatalf("%+v", m)
				}
			}
			kit.Is(b, f.heartbeat(), again)
			joins = []*call[Joined]{n.join(), s.join(), leader.join(), f.join()}
		}
		b.repairStore()
		b.syncAll(leader, f, n, s)
		if leader.joined().Generation <= last {
			b.Fatalf("%+v", leader.joined())
		}
		last = leader.joined().Generation
		kit.Is(b, b.fence(before), illegal)
		b.restart(power)
		b.wantState(Stable, leader, f, n, s)
		joins = []*call[Joined]{leader.join(), n.join(), f.join(), s.join()}
		for _, j := range joins {
			if a := j.answer(); a.Err != nil || a.Generation <= last {
				b.Fatalf("%+v", a)
			}
		}
	})
}

// After an assignment could not be saved, a member that does not rejoin is removed at the rebalance or session timeout
// (E6).
func TestAssignmentCannotBeWrittenWithoutWaiters(t *testing.T) {
	bubble(t, Options{}, func(b *fixture) {
		leader, f := b.steady("leader"), b.remote("f")
		b.joinAll(leader, f)
		waits := f.sync()
		b.failStore()
		kit.Is(b, leader.sync().answer().Err, errMetaFailed)
		kit.Is(b, waits.answer().Err, errMetaFailed)
		b.wantAfter(session, "f is out", func() bool { return !b.has(f) })
		b.wantAfter(rebalance-session, "leader is out", func() bool { return !b.has(leader) })
		b.repairStore()
		n := b.steady("n")
		b.stable(n)
		if n.joined().Generation <= leader.joined().Generation {
			b.Fatalf("%+v", n.joined())
		}
	})
}

// A restarted static member gets an error if its new id cannot be saved. It keeps its membership only if it retries
// within its session timeout.
func TestStaticMemberCannotBeWritten(t *testing.T) {
	comesBack := func(b *fixture) (leader, next *actor) {
		leader, s := b.steady("leader"), b.remote("s").withInstanceID("i")
		b.stable(leader, s)
		b.failStore()
		next = s.nextInstance()
		j := next.join().answer()
		if !errors.Is(j.Err, errMetaFailed) || j.Generation != -1 {
			b.Fatalf("%+v", j)
		}
		return leader, next
	}
	t.Run("tries again", func(t *testing.T) {
		bubble(t, Options{}, func(b *fixture) {
			leader, next := comesBack(b)
			kit.Advance(session - moment)
			b.repairStore()
			next.r.MemberID = ""
			kit.Check(b, next.join().answer().Err)
			kit.Check(b, next.sync().answer().Err)
			b.wantState(Stable, leader, next)
			kit.Check(b, next.fence())
		})
	})
	t.Run("returns no id", func(t *testing.T) {
		bubble(t, Options{}, func(b *fixture) {
			if _, next := comesBack(b); next.r.MemberID != "" {
				// a Join with that id would count as a member's, and the id would never be saved
				b.Fatal(next.r.MemberID)
			}
		})
	})
	t.Run("gives up", func(t *testing.T) {
		bubble(t, Options{}, func(b *fixture) {
			leader, _ := comesBack(b)
			b.repairStore()
			b.wantAfter(session, "it is out", func() bool { return len(b.describe().Members) == 1 })
			kit.Is(b, leader.heartbeat(), again)
		})
	})
}

// A group stays empty even if that could not be saved. Whatever fails later, its members do not return when the store
// recovers (E2, E6).
func TestEmptinessCannotBeWritten(t *testing.T) {
	for name, then := range map[string]func(b *fixture){
		"nothing": func(b *fixture) {},
		"a bad Join": func(b *fixture) {
			bad := b.remote("bad")
			bad.r.SessionTimeout = 0
			kit.Is(b, bad.join().answer().Err, kafka.ErrSessionTimeout)
		},
		"a Join that is not followed up": func(b *fixture) {
			p := b.remote("p")
			p.r.RequireMemberID = true
			p.join()
			kit.Advance(session)
		},
		"a removal that fails": func(b *fixture) {
			kit.Is(b, b.c.WithLock(groupName, func(Description) (bool, error) { return true, b.store.Err() }), errMetaFailed)
		},
	} {
		t.Run(name, func(t *testing.T) {
			bubble(t, Options{}, func(b *fixture) {
				a, f := b.steady("a"), b.remote("f")
				b.stable(a, f)
				b.failStore()
				kit.Check(b, f.leave())
				kit.Check(b, a.leave())
				b.wantState(Empty)
				last := b.describe().Generation
				then(b)
				b.repairStore()
				if d := b.describe(); d.State != Empty || d.Generation < last || len(d.Members) > 0 {
					b.Fatalf("%+v", d)
				}
				n := b.steady("n")
				j := n.join().answer()
				if j.Err != nil || j.Generation <= last || len(j.Members) != 1 {
					b.Fatalf("%+v", j)
				}
				kit.Is(b, f.heartbeat(), unknown)
				kit.Is(b, f.fence(), unknown)
				b.syncAll(n)
				kit.Advance(10 * time.Minute)
				b.wantState(Stable, n)
			})
		})
	}
}

// A group cannot be joined while its stored state is unreadable.
func TestGroupCannotBeRead(t *testing.T) {
	bubble(t, Options{}, func(b *fixture) {
		b.failStore()
		j := b.steady("a").join().answer()
		if !errors.Is(j.Err, errMetaFailed) || j.Generation != -1 {
			b.Fatalf("%+v", j)
		}
		_, err := b.c.Describe(groupName)
		kit.Is(b, err, errMetaFailed)
		b.repairStore()
		b.stable(b.steady("a"))
	})
}

// endings each create a group and return a function that removes its last member.
var endings = map[string]func(b *fixture) (end func()){
	"it leaves": func(b *fixture) func() {
		f := b.remote("f")
		b.stable(f)
		return func() { kit.Check(b, f.leave()) }
	},
	"its session ends": func(b *fixture) func() {
		b.stable(b.remote("f"))
		return func() { kit.Advance(session) }
	},
	"it does not join again": func(b *fixture) func() {
		a, n := b.steady("a"), b.steady("n")
		b.stable(a)
		n.join()
		kit.Check(b, n.leave()) // the rebalance that it has begun waits for a
		return func() { kit.Advance(rebalance) }
	},
	"it goes into a rebalance and leaves": func(b *fixture) func() {
		a, f := b.steady("a"), b.remote("f")
		b.stable(a, f)
		kit.Check(b, a.leave())
		return func() { kit.Check(b, f.leave()) }
	},
}

func eachEnding(t *testing.T, fn func(b *fixture, end func())) {
	for name, ending := range endings {
		t.Run(name, func(t *testing.T) {
			bubble(t, Options{}, func(b *fixture) { fn(b, ending(b)) })
		})
	}
}

// The removal of the last member is durable at once. Otherwise a power loss would bring back dead members, and the next
// member would wait for them (E2, E6).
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

// A group stays empty if a store failure loses that write. The old members in the store are ignored, and no rebalance
// waits for them (E2, E6).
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
		n := b.steady("n")
		j := n.join().answer()
		kit.Check(b, j.Err)
		if j.Generation <= last || len(j.Members) != 1 {
			b.Fatalf("%+v after %d", j, last)
		}
		b.syncAll(n)
	})
}

// Startup does not sync each group whose members ended with the last process. If the writes are lost, the next start
// reaches the same state, and no generation is used twice for members.
func TestStartDoesNotSyncEachGroup(t *testing.T) {
	syncs := func(groups int) (n int32) {
		bubble(t, Options{}, func(b *fixture) {
			batch := b.store.NewBatch()
			for i := range groups {
				kit.Check(b, batch.SetGroup(fmt.Sprint("g", i), meta.Group{Type: ConsumerProtocol, Protocol: "range",
					Generation: 7, Leader: "m",
					Members: []meta.GroupMember{
						{ID: "m", Local: true, RebalanceTimeout: rebalance.Milliseconds(), SessionTimeout: session.Milliseconds()},
					}}))
			}
			kit.Check(b, batch.Commit(true))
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
					d := kit.Must(b.c.Describe(fmt.Sprint("g", i)))(b)
					if d.State != Empty || d.Generation != 8 || len(d.Members) > 0 {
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
