package group

import (
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/storage/meta"
	"github.com/runnelmq/runnel/internal/test/kit"
)

// eachStop runs fn for every way in which a process ends.
func eachStop(t *testing.T, fn func(t *testing.T, how stop)) {
	t.Helper()
	for _, how := range []stop{inOrder, kill, power} {
		t.Run(string(how), func(t *testing.T) { fn(t, how) })
	}
}

// External members of a stable group keep their heartbeats, commits and assignments across a restart. Their session
// timeouts start over (E2).
func TestRestartOfRemoteMembers(t *testing.T) {
	eachStop(t, func(t *testing.T, how stop) {
		bubble(t, Options{}, func(b *fixture) {
			leader, f, s := b.remote("leader"), b.remote("f"), b.remote("s").withInstanceID("i")
			b.stable(leader, f, s)
			before := b.describe()
			kit.Advance(session - moment)
			b.restart(how)
			if after := b.describe(); fmt.Sprint(after) != fmt.Sprint(before) {
				b.Fatalf("%+v\nwas %+v", after, before)
			}
			kit.Advance(session - moment)
			for _, a := range []*actor{leader, f, s} {
				kit.Check(b, a.heartbeat())
				kit.Check(b, a.fence())
				if y := a.sync().answer(); string(y.Assignment) != string(share(before.Generation, a.r.MemberID)) ||
					y.Protocol != "range" || y.ProtocolType != ConsumerProtocol {
					b.Fatalf("%+v", y)
				}
			}
			id := f.identity()
			id.Generation--
			kit.Is(b, b.fence(id), illegal)
			b.wantState(Stable, leader, f, s)
			b.wantAfter(session, "all are out", func() bool { return !b.has(leader) && !b.has(f) && !b.has(s) })
			if d := b.describe(); d.State != Empty || d.Generation <= before.Generation {
				b.Fatalf("%+v", d)
			}
			n := b.steady("n")
			if j := n.join().answer(); j.Err != nil || j.Generation <= before.Generation {
				b.Fatalf("%+v", j)
			}
		})
	})
}

// storeAsLocal marks stored members as local. Earlier versions wrote such records.
func (b *fixture) storeAsLocal(as ...*actor) {
	b.Helper()
	r, _, err := b.store.Group(groupName)
	kit.Check(b, err)
	for i, m := range r.Members {
		r.Members[i].Local = slices.ContainsFunc(as, func(a *actor) bool { return a.r.MemberID == m.ID })
	}
	b.put(r)
}

// put replaces the stored group.
func (b *fixture) put(r meta.Group) {
	b.Helper()
	batch := b.store.NewBatch()
	kit.Check(b, batch.SetGroup(groupName, r))
	kit.Check(b, batch.Commit(true))
}

// A restart removes the dynamic local members of an earlier version. The group becomes empty, or the others rebalance.
func TestRestartWithoutLocalMembers(t *testing.T) {
	eachStop(t, func(t *testing.T, how stop) {
		bubble(t, Options{}, func(b *fixture) {
			a, n := b.steady("a"), b.steady("n")
			b.stable(a, n)
			b.storeAsLocal(a, n)
			generation := b.describe().Generation
			kit.Advance(time.Minute)
			b.restart(how)
			if d := b.describe(); d.State != Empty || d.Generation <= generation || d.EmptySince != time.Now().UnixMilli() {
				b.Fatalf("%+v", d)
			}
			kit.Is(b, a.heartbeat(), unknown)
			kit.Is(b, a.fence(), unknown)
			kit.Check(b, b.fence(Identity{Group: groupName, Generation: -1}))
			next := b.steady("next")
			b.stable(next)
			if d := b.describe(); d.Generation <= generation+1 {
				b.Fatalf("%+v", d)
			}
		})
		bubble(t, Options{}, func(b *fixture) {
			a, f, g := b.steady("a"), b.remote("f"), b.remote("g")
			b.stable(a, f, g)
			b.storeAsLocal(a)
			generation := b.describe().Generation
			b.restart(how)
			b.wantState(PreparingRebalance, f, g)
			kit.Is(b, a.heartbeat(), unknown)
			kit.Is(b, f.heartbeat(), again)
			kit.Check(b, g.fence())
			joins := []*call[Joined]{f.join(), g.join()}
			for _, j := range joins {
				if a := j.answer(); a.Err != nil || a.Generation <= generation || a.Leader != f.r.MemberID {
					b.Fatalf("%+v", a)
				}
			}
			b.syncAll(f, g)
		})
	})
}

// A rebalance caused by a restart ends at the rebalance timeout (E6).
func TestRestartBeginsARebalanceThatEnds(t *testing.T) {
	bubble(t, Options{}, func(b *fixture) {
		a, f, g := b.steady("a"), b.remote("f"), b.remote("g")
		f.r.SessionTimeout, g.r.SessionTimeout = 10*rebalance, 10*rebalance
		b.stable(a, f, g)
		b.storeAsLocal(a)
		b.restart(kill)
		j := f.join()
		b.wantAfter(rebalance, "generation begins", j.answered)
		b.wantState(CompletingRebalance, f)
	})
}

// After a restart, static members have their session timeout to return and keep their assignment.
func TestRestartOfStaticMembers(t *testing.T) {
	eachStop(t, func(t *testing.T, how stop) {
		bubble(t, Options{}, func(b *fixture) {
			leader, s := b.remote("leader").withInstanceID("l"), b.remote("s").withInstanceID("i")
			b.stable(leader, s)
			before := b.describe()
			b.restart(how)
			b.wantState(Stable, leader, s)
			kit.Advance(session - moment)
			lead, next := leader.nextInstance(), s.nextInstance()
			lead.r.Protocols = append(lead.r.Protocols, Protocol{Name: "that was not written"})
			for _, x := range []struct{ is, was *actor }{{next, s}, {lead, leader}} {
				j := x.is.join().answer()
				if j.Err != nil || j.Generation != before.Generation || j.SkipAssignment != (x.is == lead) {
					b.Fatalf("%+v", j)
				}
				if y := x.is.sync().answer(); string(y.Assignment) != string(share(before.Generation, x.was.r.MemberID)) {
					b.Fatalf("%+v", y)
				}
				kit.Is(b, x.was.fence(), fenced)
			}
			b.wantState(Stable, lead, next)
			b.restart(how) // fenced ids stay fenced
			kit.Is(b, s.fence(), fenced)
			kit.Is(b, leader.heartbeat(), fenced)
			b.wantState(Stable, lead, next)
			b.wantAfter(session, "all are out", func() bool { return !b.has(lead) && !b.has(next) })
			b.wantState(Empty)
		})
	})
}

// A restart during a rebalance restores the previous generation, whose members must rejoin. An unsaved assignment does
// not count.
func TestRestartInTheMiddleOfARebalance(t *testing.T) {
	eachStop(t, func(t *testing.T, how stop) {
		bubble(t, Options{}, func(b *fixture) {
			leader, f, s := b.remote("leader"), b.remote("f"), b.remote("s").withInstanceID("i")
			b.stable(leader, f, s)
			stable := b.describe()
			old := f.identity()
			n := b.remote("n")
			waiting := n.join()
			b.restart(how)
			kit.Is(b, waiting.answer().Err, errClosed)
			if after := b.describe(); fmt.Sprint(after) != fmt.Sprint(stable) {
				b.Fatalf("%+v\nwas %+v", after, stable)
			}
			kit.Is(b, n.join().answer().Err, unknown)
			n.r.MemberID = ""
			joins := []*call[Joined]{n.join(), leader.join(), f.join(), s.join()}
			for _, j := range joins {
				kit.Check(b, j.answer().Err)
			}
			b.wantState(CompletingRebalance, leader, f, s, n)
			sync := f.sync()
			b.restart(how)
			kit.Is(b, sync.answer().Err, errClosed)
			if after := b.describe(); fmt.Sprint(after) != fmt.Sprint(stable) {
				b.Fatalf("%+v\nwas %+v", after, stable)
			}
			kit.Is(b, f.heartbeat(), illegal)
			kit.Is(b, f.fence(), illegal)
			kit.Is(b, leader.sync().answer().Err, illegal)
			kit.Is(b, n.fence(), unknown)
			kit.Check(b, b.fence(old))
			joins = []*call[Joined]{leader.join(), f.join(), s.join()}
			for _, j := range joins {
				if a := j.answer(); a.Generation <= stable.Generation {
					b.Fatalf("%+v", a)
				}
			}
			b.syncAll(leader, f, s)
		})
	})
}

// A group that was never stable does not survive a restart. Its members must start over.
func TestRestartBeforeTheFirstAssignment(t *testing.T) {
	eachStop(t, func(t *testing.T, how stop) {
		bubble(t, Options{}, func(b *fixture) {
			f, s := b.remote("f"), b.steady("s").withInstanceID("i")
			b.joinAll(f, s)
			b.restart(how)
			if d := b.describe(); d.State != Dead {
				b.Fatalf("%+v", d)
			}
			kit.Is(b, f.heartbeat(), unknown)
			kit.Is(b, s.fence(), unknown)
			next := s.nextInstance()
			kit.Check(b, next.join().answer().Err)
		})
	})
}

// An empty group stays empty and keeps its generation across a restart, even if that was not saved yet.
func TestRestartOfAnEmptyGroup(t *testing.T) {
	eachStop(t, func(t *testing.T, how stop) {
		bubble(t, Options{}, func(b *fixture) {
			f := b.remote("f")
			b.stable(f)
			generation := f.joined().Generation
			kit.Check(b, f.leave())
			before := b.describe()
			b.restart(how)
			after := b.describe()
			if how == inOrder && fmt.Sprint(after) != fmt.Sprint(before) {
				b.Fatalf("%+v\nwas %+v", after, before)
			}
			kit.Advance(session)
			b.wantState(Empty)
			kit.Is(b, f.heartbeat(), unknown)
			n := b.remote("n")
			b.stable(n)
			if n.joined().Generation <= generation {
				b.Fatalf("%+v after %d", n.joined(), generation)
			}
		})
	})
}
