package group

import (
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/test/kit"
)

// A silent external member is removed exactly at its session timeout, and the others are told. Every heartbeat, join,
// sync and commit renews the session (E2, E6).
func TestSessionTimeout(t *testing.T) {
	signs := map[string]func(b *fixture, a *actor){
		"heartbeat": func(b *fixture, a *actor) { kit.Is(b, a.heartbeat(), nil) },
		"join":      func(b *fixture, a *actor) { kit.Is(b, a.join().answer().Err, nil) },
		"sync":      func(b *fixture, a *actor) { kit.Is(b, a.sync().answer().Err, nil) },
		"commit":    func(b *fixture, a *actor) { kit.Is(b, a.fence(), nil) },
	}
	for name, sign := range signs {
		t.Run(name, func(t *testing.T) {
			bubble(t, Options{}, func(b *fixture) {
				other, a := b.steady("other"), b.remote("a")
				b.stable(other, a)
				for range 3 {
					kit.Advance(session - moment)
					sign(b, a)
				}
				kit.Advance(session / 20)
				sign(b, a)
				b.wantAfter(session, "member is out", func() bool { return !b.has(a) })
				kit.Is(b, a.heartbeat(), kafka.ErrUnknownMember)
				kit.Is(b, a.fence(), kafka.ErrUnknownMember)
				kit.Is(b, other.heartbeat(), kafka.ErrRebalance)
			})
		})
	}
}

// An external member that joins its first generation but does not sync is removed at its session timeout, if that comes
// before the rebalance timeout (E6).
func TestSessionBeginsWithTheGeneration(t *testing.T) {
	bubble(t, Options{}, func(b *fixture) {
		slow, f := b.steady("slow"), b.remote("f")
		b.stable(slow)
		j := f.join()
		kit.Advance(session / 2)
		slow.join()
		kit.Check(b, j.answer().Err)
		b.wantAfter(session, "f is out", func() bool { return !b.has(f) })
		b.wantState(PreparingRebalance, slow)
	})
}

// A refused request does not renew the session (E2).
func TestRefusalsDoNotProlongTheSession(t *testing.T) {
	bubble(t, Options{}, func(b *fixture) {
		other, a := b.steady("other"), b.remote("a")
		b.stable(other, a)
		kit.Advance(session - moment)
		id := a.identity()
		id.Generation++
		kit.Is(b, b.c.Heartbeat(id), kafka.ErrIllegalGeneration)
		kit.Is(b, b.fence(id), kafka.ErrIllegalGeneration)
		b.c.Sync(SyncRequest{Identity: id}, func(s Synced) { kit.Is(b, s.Err, kafka.ErrIllegalGeneration) })
		r := a.r
		r.Protocols = protocols("unsupported")
		b.c.Join(r, func(j Joined) { kit.Is(b, j.Err, kafka.ErrInconsistentProtocol) })
		b.wantAfter(moment, "member is out", func() bool { return !b.has(a) })
	})
}

// A member does not expire while it waits in Join or Sync. Its session restarts with the response (E6).
func TestWaitingMembersDoNotExpire(t *testing.T) {
	bubble(t, Options{}, func(b *fixture) {
		a, slow := b.remote("a"), b.steady("slow")
		b.stable(slow, a)
		waiting := a.join() // unchanged, and a follower: at once
		kit.Check(b, waiting.answer().Err)
		n := b.remote("n")
		joins := []*call[Joined]{n.join(), a.join()}
		kit.Advance(rebalance - moment) // of six sessions
		for _, c := range joins {
			c.waits()
		}
		b.wantState(PreparingRebalance, slow, a, n)
		joins = append(joins, slow.join())
		for _, c := range joins {
			kit.Check(b, c.answer().Err)
		}
		syncs := []*call[Synced]{a.sync(), n.sync()}
		kit.Advance(rebalance - moment)
		for _, c := range syncs {
			c.waits()
		}
		syncs = append(syncs, slow.sync())
		for _, c := range syncs {
			kit.Check(b, c.answer().Err)
		}
		b.wantAfter(session, "a and n are out", func() bool { return !b.has(a) && !b.has(n) })
	})
}

// The join phase ends exactly at the longest rebalance timeout. Dynamic members that have not joined are removed;
// static ones stay (E6).
func TestJoinPhaseEnds(t *testing.T) {
	bubble(t, Options{}, func(b *fixture) {
		patient := b.remote("patient")
		patient.r.RebalanceTimeout = 2 * rebalance
		a, late, gone, static := b.steady("a"), b.steady("late"), b.remote("gone"), b.remote("static").withInstanceID("i")
		for _, x := range []*actor{patient, gone, static} {
			x.r.SessionTimeout = 10 * rebalance // so that it is not this one
		}
		b.stable(a, late, gone, static, patient)
		kit.Check(b, patient.leave())
		a.r.RebalanceTimeout = 90 * time.Second
		joined := a.join()
		b.wantAfter(rebalance, "generation begins", joined.answered) // the others' time; a's own counts from the next one on
		if j := joined.answer(); j.Err != nil || j.Leader != a.r.MemberID || len(j.Members) != 2 {
			b.Fatalf("%+v", j)
		}
		b.wantState(CompletingRebalance, a, static)
		kit.Is(b, late.heartbeat(), kafka.ErrUnknownMember)
		kit.Is(b, gone.heartbeat(), kafka.ErrUnknownMember)
		kit.Is(b, late.fence(), kafka.ErrUnknownMember)
	})
}

// The join phase uses the longest rebalance timeout of all members.
func TestJoinPhaseWaitsForTheMostPatient(t *testing.T) {
	bubble(t, Options{}, func(b *fixture) {
		a, late, patient := b.steady("a"), b.steady("late"), b.steady("patient")
		patient.r.RebalanceTimeout = 2 * rebalance
		b.stable(a, late, patient)
		n := b.steady("n")
		calls := []*call[Joined]{n.join(), a.join(), patient.join()}
		b.wantAfter(2*rebalance, "generation begins", calls[0].answered)
		b.wantState(CompletingRebalance, a, patient, n)
	})
}

// A leader or follower that does not sync within the rebalance timeout is removed, and the others rebalance (E6).
func TestSyncPhaseEnds(t *testing.T) {
	t.Run("leader", func(t *testing.T) {
		bubble(t, Options{}, func(b *fixture) {
			leader, a := b.steady("leader"), b.steady("a")
			b.joinAll(leader, a)
			waiting := a.sync()
			b.wantAfter(rebalance, "sync is answered", waiting.answered)
			kit.Is(b, waiting.answer().Err, kafka.ErrRebalance)
			b.wantState(PreparingRebalance, a)
			kit.Is(b, leader.sync().answer().Err, kafka.ErrUnknownMember)
			kit.Check(b, a.join().answer().Err)
			b.syncAll(a)
		})
	})
	t.Run("follower", func(t *testing.T) {
		bubble(t, Options{}, func(b *fixture) {
			leader, a, f := b.steady("leader"), b.steady("a"), b.remote("f")
			f.r.SessionTimeout = 10 * rebalance
			b.joinAll(leader, a, f)
			kit.Check(b, leader.sync().answer().Err)
			kit.Advance(rebalance - moment)
			b.wantState(Stable, leader, a, f)
			kit.Check(b, f.sync().answer().Err)
			b.wantAfter(moment, "a is out", func() bool { return !b.has(a) })
			b.wantState(PreparingRebalance, leader, f)
			kit.Is(b, f.heartbeat(), kafka.ErrRebalance)
		})
	})
	t.Run("in time", func(t *testing.T) {
		bubble(t, Options{}, func(b *fixture) {
			leader, a := b.steady("leader"), b.steady("a")
			b.joinAll(leader, a)
			kit.Check(b, leader.sync().answer().Err)
			kit.Advance(rebalance - moment)
			kit.Check(b, a.sync().answer().Err)
			kit.Advance(10 * rebalance)
			b.wantState(Stable, leader, a)
		})
	})
}

// A group's first rebalance waits for more members. Arrivals extend the wait, up to the first
// member's rebalance timeout.
func TestInitialDelay(t *testing.T) {
	const delay = 3 * time.Second
	o := Options{InitialDelay: delay}
	t.Run("alone", func(t *testing.T) {
		bubble(t, o, func(b *fixture) {
			j := b.remote("a").join()
			b.wantAfter(delay, "generation begins", j.answered)
		})
	})
	t.Run("arrivals", func(t *testing.T) {
		bubble(t, o, func(b *fixture) {
			calls := []*call[Joined]{b.remote("a").join()}
			kit.Advance(2 * time.Second)
			calls = append(calls, b.remote("b").join(), b.steady("c").join())
			kit.Advance(3 * time.Second) // in the second step
			calls = append(calls, b.remote("d").join())
			b.wantAfter(4*time.Second, "generation begins", calls[0].answered) // with the third
			for _, c := range calls {
				if j := c.answer(); j.Err != nil || j.Generation != 1 {
					b.Fatalf("%+v", j)
				}
			}
		})
	})
	t.Run("no longer than the rebalance timeout", func(t *testing.T) {
		bubble(t, o, func(b *fixture) {
			first := b.remote("a")
			first.r.RebalanceTimeout = 10 * time.Second
			j := first.join()
			for range 9 {
				kit.Advance(time.Second)
				b.remote("more").join()
			}
			j.waits()
			b.wantAfter(time.Second, "generation begins", j.answered)
		})
	})
	t.Run("a short rebalance timeout", func(t *testing.T) {
		bubble(t, o, func(b *fixture) {
			first := b.remote("a")
			first.r.RebalanceTimeout = time.Second
			b.wantAfter(time.Second, "generation begins", first.join().answered)
		})
	})
	t.Run("not the second time", func(t *testing.T) {
		bubble(t, o, func(b *fixture) {
			a := b.remote("a")
			a.join()
			kit.Advance(delay)
			kit.Check(b, a.sync().answer().Err)
			n := b.remote("n").join()
			a.join()
			kit.Check(b, n.answer().Err)
		})
	})
	t.Run("again when it was empty", func(t *testing.T) {
		bubble(t, o, func(b *fixture) {
			a := b.remote("a")
			a.join()
			kit.Advance(delay)
			kit.Check(b, a.leave())
			j := b.remote("b").join()
			b.wantAfter(delay, "generation begins", j.answered)
		})
	})
	t.Run("no member is left", func(t *testing.T) {
		bubble(t, o, func(b *fixture) {
			a := b.remote("a")
			j := a.join()
			kit.Check(b, a.leave())
			kit.Is(b, j.answer().Err, kafka.ErrUnknownMember)
			b.wantState(Empty)
			b.wantAfter(delay, "generation begins", b.remote("n").join().answered)
		})
	})
}

// A new external member expires after five minutes in Join, even if it repeats the request.
func TestNewMemberExpiresInJoin(t *testing.T) {
	for name, twice := range map[string]bool{"once": false, "twice": true} {
		t.Run(name, func(t *testing.T) {
			bubble(t, Options{}, func(b *fixture) {
				slow, n, static := b.steady("slow"), b.remote("n"), b.remote("static").withInstanceID("i")
				slow.r.RebalanceTimeout = time.Hour
				b.stable(slow)
				calls := []*call[Joined]{n.join(), static.join()}
				if twice {
					kit.Advance(time.Minute)
					calls = append(calls, n.join(), static.join())
					kit.Advance(-time.Minute + newMemberTimeout - moment)
				} else {
					kit.Advance(newMemberTimeout - moment)
				}
				b.wantState(PreparingRebalance, slow, n, static)
				b.wantAfter(moment, "the new ones are out", func() bool { return !b.has(n) && !b.has(static) })
				for _, c := range calls {
					if err := c.answer().Err; err == nil {
						b.Fatal("no error")
					}
				}
				b.wantState(PreparingRebalance, slow)
			})
		})
	}
}
