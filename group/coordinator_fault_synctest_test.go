package group

import (
	"errors"
	"syscall"
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/testkit"
	"github.com/runnelmq/runnel/internal/vfs"
)

var (
	errClosed     = kafka.ErrClosed
	errMetaFailed = kafka.ErrMetaFailed
)

// failStore makes the disk refuse to write, and has the store find out.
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
	b.wantErr(batch.Commit(true), errMetaFailed)
}

// repairStore makes the disk and the store work again.
func (b *fixture) repairStore() {
	b.Helper()
	b.disk.Inject(nil)
	testkit.Check(b, b.store.Recover(b.store.Err()))
}

// E2, F4: an assignment that cannot be written is nobody's: every Sync is answered with the reason, and the group
// rebalances, as often as it takes; when the store works again, so does the group, in the same process and the next.
func TestAssignmentCannotBeWritten(t *testing.T) {
	bubble(t, Options{}, func(b *fixture) {
		leader, f, n, s := b.local("leader"), b.remote("f"), b.local("n"), b.remote("s").withInstanceID("i")
		b.stable(leader, f)
		last := leader.joined().Generation
		before := leader.identity()
		joins := []*call[Joined]{n.join(), s.join(), leader.join(), f.join()}
		for _, a := range []*actor{leader, n} {
			a.told.Store(0)
		}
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
			b.wantErr(s.sync().answer().Err, again)
			leader.wantNotified(1)
			n.wantNotified(1)
			for _, m := range b.describe().Members {
				if m.Assignment != nil {
					b.Fatalf("%+v", m)
				}
			}
			b.wantErr(f.heartbeat(), again)
			joins = []*call[Joined]{n.join(), s.join(), leader.join(), f.join()}
		}
		b.wantErr(b.fence(before), nil) // nothing has taken its place
		b.repairStore()
		b.syncAll(leader, f, n, s)
		if leader.joined().Generation <= last {
			b.Fatalf("%+v", leader.joined())
		}
		last = leader.joined().Generation
		b.wantErr(b.fence(before), illegal)
		b.restart(power)
		b.wantState(PreparingRebalance, f, s)
		joins = []*call[Joined]{f.join(), s.join()}
		for _, j := range joins {
			if a := j.answer(); a.Err != nil || a.Generation <= last {
				b.Fatalf("%+v", a)
			}
		}
	})
}

// E6: after an assignment that could not be written, who does not join again is out when the rebalance timeout or its
// session is over.
func TestAssignmentCannotBeWrittenAndNobodyCares(t *testing.T) {
	bubble(t, Options{}, func(b *fixture) {
		leader, f := b.local("leader"), b.remote("f")
		b.joinAll(leader, f)
		waits := f.sync()
		b.failStore()
		b.wantErr(leader.sync().answer().Err, errMetaFailed)
		b.wantErr(waits.answer().Err, errMetaFailed)
		b.wantAfter(session, "f is out", func() bool { return !b.has(f) })
		b.wantAfter(rebalance-session, "leader is out", func() bool { return !b.has(leader) })
		b.repairStore()
		n := b.local("n")
		b.stable(n)
		if n.joined().Generation <= leader.joined().Generation {
			b.Fatalf("%+v", n.joined())
		}
	})
}

// A static member that comes back while the new id cannot be written is told so. It keeps its place, if it tries again
// within its session timeout, and not for ever.
func TestStaticMemberCannotBeWritten(t *testing.T) {
	comesBack := func(b *fixture, member func(string) *actor) (leader, next *actor) {
		leader, s := b.local("leader"), member("s").withInstanceID("i")
		b.stable(leader, s)
		leader.wantNotified(1)
		s.told.Store(0)
		b.failStore()
		next = s.nextInstance()
		j := next.join().answer()
		if !errors.Is(j.Err, errMetaFailed) || j.Generation != -1 {
			b.Fatalf("%+v", j)
		}
		return leader, next
	}
	t.Run("tries again", func(t *testing.T) {
		eachKind(t, func(b *fixture, member func(string) *actor) {
			leader, next := comesBack(b, member)
			b.advance(session - moment)
			b.repairStore()
			next.r.MemberID = ""
			testkit.Check(b, next.join().answer().Err)
			testkit.Check(b, next.sync().answer().Err)
			b.wantState(Stable, leader, next)
			leader.wantNotified(0)
			testkit.Check(b, next.fence())
		})
	})
	t.Run("returns no id", func(t *testing.T) {
		bubble(t, Options{}, func(b *fixture) {
			if _, next := comesBack(b, b.local); next.r.MemberID != "" {
				// who joins with it is taken for a member, and the id is never written
				b.Fatal(next.r.MemberID)
			}
		})
	})
	t.Run("gives up", func(t *testing.T) {
		bubble(t, Options{}, func(b *fixture) {
			leader, _ := comesBack(b, b.remote)
			b.repairStore()
			b.wantAfter(session, "it is out", func() bool { return len(b.describe().Members) == 1 })
			leader.wantNotified(1)
		})
	})
}

// E2: a group whose end could not be written has ended all the same: whatever else fails after that, none of its
// members is there again when the store works.
func TestEmptinessCannotBeWritten(t *testing.T) {
	for name, then := range map[string]func(b *fixture){
		"nothing": func(b *fixture) {},
		"a bad Join": func(b *fixture) {
			bad := b.remote("bad")
			bad.r.SessionTimeout = 0
			b.wantErr(bad.join().answer().Err, kafka.ErrSessionTimeout)
		},
		"a Join that is not followed up": func(b *fixture) {
			p := b.remote("p")
			p.r.RequireMemberID = true
			p.join()
			b.advance(session)
		},
		"a removal that fails": func(b *fixture) {
			b.wantErr(b.c.Hold(groupName, func(Description) (bool, error) { return true, b.store.Err() }), errMetaFailed)
		},
	} {
		t.Run(name, func(t *testing.T) {
			bubble(t, Options{}, func(b *fixture) {
				a, f := b.local("a"), b.remote("f")
				b.stable(a, f)
				b.failStore()
				testkit.Check(b, f.leave())
				testkit.Check(b, a.leave())
				b.wantState(Empty)
				last := b.describe().Generation
				then(b)
				b.repairStore()
				if d := b.describe(); d.State != Empty || d.Generation < last || len(d.Members) > 0 {
					b.Fatalf("%+v", d)
				}
				n := b.local("n")
				j := n.join().answer()
				if j.Err != nil || j.Generation <= last || len(j.Members) != 1 {
					b.Fatalf("%+v", j)
				}
				b.wantErr(f.heartbeat(), unknown)
				b.wantErr(f.fence(), unknown)
				b.syncAll(n)
				b.advance(time.Hour)
				b.wantState(Stable, n)
			})
		})
	}
}

// A group cannot be joined while nobody can tell what it was.
func TestGroupCannotBeRead(t *testing.T) {
	bubble(t, Options{}, func(b *fixture) {
		b.failStore()
		j := b.local("a").join().answer()
		if !errors.Is(j.Err, errMetaFailed) || j.Generation != -1 {
			b.Fatalf("%+v", j)
		}
		_, err := b.c.Describe(groupName)
		b.wantErr(err, errMetaFailed)
		b.repairStore()
		b.stable(b.local("a"))
	})
}
