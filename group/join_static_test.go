package group

import (
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/testkit"
)

// eachKind runs fn with remote and with local members.
func eachKind(t *testing.T, fn func(b *fixture, member func(string) *actor)) {
	t.Helper()
	t.Run("remote", func(t *testing.T) { bubble(t, Options{}, func(b *fixture) { fn(b, b.remote) }) })
	t.Run("local", func(t *testing.T) { bubble(t, Options{}, func(b *fixture) { fn(b, b.local) }) })
}

// A restarted static member gets its assignment back without a rebalance. The old instance is fenced in every call, and
// notified if it is local (E2).
func TestStaticMemberComesBack(t *testing.T) {
	eachKind(t, func(b *fixture, member func(string) *actor) {
		leader, s := b.local("leader"), member("s").withInstanceID("i")
		b.stable(leader, s)
		leader.wantNotified(1)
		before := b.describe()
		s.told.Store(0)
		next := s.nextInstance()
		j := next.join().answer()
		if j.Err != nil || j.Generation != before.Generation || j.Leader != leader.r.MemberID ||
			j.MemberID == s.r.MemberID || j.SkipAssignment || len(j.Members) > 0 {
			b.Fatalf("%+v", j)
		}
		if y := next.sync().answer(); y.Err != nil || string(y.Assignment) != string(share(before.Generation, s.r.MemberID)) {
			b.Fatalf("%+v", y)
		}
		b.wantState(Stable, leader, next)
		leader.wantNotified(0)
		next.wantNotified(0)
		if s.r.Notify != nil {
			s.wantNotified(1)
		}
		b.wantErr(s.heartbeat(), fenced)
		b.wantErr(s.fence(), fenced)
		b.wantErr(s.sync().answer().Err, fenced)
		b.wantErr(s.join().answer().Err, fenced)
		b.wantErr(s.leave(), fenced)
		b.wantState(Stable, leader, next)
		b.wantErr(next.fence(), nil)
	})
}

// The waiting calls of a static member's old instance are fenced (E2).
func TestStaticMemberComesBackWhileItsLastInstanceWaits(t *testing.T) {
	eachKind(t, func(b *fixture, member func(string) *actor) {
		leader, s := b.local("leader"), member("s").withInstanceID("i")
		b.stable(leader)
		join := s.join()
		next := s.nextInstance()
		joins := []*call[Joined]{next.join()}
		b.wantErr(join.answer().Err, fenced)
		joins[0].waits()
		b.wantState(PreparingRebalance, leader, next)
		joins = append(joins, leader.join())
		for _, j := range joins {
			testkit.Check(b, j.answer().Err)
		}
		sync := next.sync()
		third := next.nextInstance()
		joins = []*call[Joined]{third.join()} // the leader has been told of the second
		b.wantErr(sync.answer().Err, fenced)
		b.wantState(PreparingRebalance, leader, third)
		leader.join()
		testkit.Check(b, joins[0].answer().Err)
		b.syncAll(leader, third)
	})
}

// A restarted static leader stays the leader and is told to skip the assignment.
func TestStaticLeaderComesBack(t *testing.T) {
	eachKind(t, func(b *fixture, member func(string) *actor) {
		s, f := member("s").withInstanceID("i"), b.local("f")
		b.stable(s, f)
		generation := s.joined().Generation
		f.wantNotified(0)
		next := s.nextInstance()
		j := next.join().answer()
		if j.Err != nil || j.Generation != generation || j.Leader != next.r.MemberID || !j.SkipAssignment ||
			len(j.Members) != 2 {
			b.Fatalf("%+v", j)
		}
		if y := next.sync().answer(); string(y.Assignment) != string(share(generation, s.r.MemberID)) {
			b.Fatalf("%+v", y)
		}
		f.wantNotified(0)
		joins := []*call[Joined]{next.join(), f.join()} // as any leader's, this begins another generation
		for _, j := range joins {
			if a := j.answer(); a.Generation != generation+1 || a.SkipAssignment {
				b.Fatalf("%+v", a)
			}
		}
		b.syncAll(next, f)
	})
}

// A restarted static member causes a rebalance if its topics or the selected protocol change.
func TestStaticMemberComesBackChanged(t *testing.T) {
	subscription := func(user string, topics ...string) []Protocol {
		s := Subscription{Topics: topics, UserData: []byte(user)}
		return []Protocol{{"range", s.Append(nil)}}
	}
	for name, tc := range map[string]struct {
		ps      []Protocol
		changed bool
	}{
		"the same":                    {subscription("", "t", "u"), false},
		"in another order":            {subscription("", "u", "t"), false},
		"with other user data":        {subscription("x", "t", "u"), false},
		"a topic more":                {subscription("", "t", "u", "v"), true},
		"a topic less":                {subscription("", "t"), true},
		"another protocol beside it":  {append(subscription("", "t", "u"), Protocol{"more", nil}), false},
		"bytes that are no subscribe": {protocols("range"), true},
	} {
		t.Run(name, func(t *testing.T) {
			eachKind(t, func(b *fixture, member func(string) *actor) {
				leader, s := b.local("leader"), member("s").withInstanceID("i")
				leader.r.Protocols, s.r.Protocols = subscription("", "t"), subscription("", "t", "u")
				b.stable(leader, s)
				leader.wantNotified(1)
				next := s.nextInstance()
				next.r.Protocols = tc.ps
				j := next.join()
				if j.answered() == tc.changed {
					b.Fatalf("answered %v", j.answered())
				}
				if !tc.changed {
					b.wantState(Stable, leader, next)
					leader.wantNotified(0)
					return
				}
				b.wantState(PreparingRebalance, leader, next)
				leader.wantNotified(1)
				leader.join()
				testkit.Check(b, j.answer().Err)
				b.syncAll(leader, next)
			})
		})
	}
}

// A silent or detached static member stays in the group for its session timeout. Then the others share its partitions.
func TestStaticMemberIsAwaited(t *testing.T) {
	gone := func(t *testing.T, fn func(b *fixture, leader, s *actor)) {
		t.Helper()
		eachKind(t, func(b *fixture, member func(string) *actor) {
			leader, s := b.local("leader"), member("s").withInstanceID("i")
			b.stable(leader, s)
			leader.wantNotified(1)
			if s.r.Notify != nil {
				b.detach(s)
			}
			fn(b, leader, s)
		})
	}
	t.Run("too long", func(t *testing.T) {
		gone(t, func(b *fixture, leader, s *actor) {
			b.wantAfter(session, "it is out", func() bool { return !b.has(s) })
			leader.wantNotified(1)
			next := s.nextInstance()
			j := next.join()
			j.waits()
			leader.join()
			testkit.Check(b, j.answer().Err)
			b.syncAll(leader, next)
		})
	})
	t.Run("in time", func(t *testing.T) {
		gone(t, func(b *fixture, leader, s *actor) {
			b.advance(session - moment)
			next := s.nextInstance()
			testkit.Check(b, next.join().answer().Err)
			testkit.Check(b, next.sync().answer().Err)
			leader.wantNotified(0)
			if s.r.Notify == nil {
				b.wantAfter(session, "it is out", func() bool { return !b.has(next) })
				return
			}
			b.advance(time.Hour)
			b.wantState(Stable, leader, next)
			s.wantNotified(0) // it has closed
		})
	})
	t.Run("while others rebalance", func(t *testing.T) {
		gone(t, func(b *fixture, leader, s *actor) {
			n := b.local("n")
			n.r.RebalanceTimeout, leader.r.RebalanceTimeout = session, session
			joins := []*call[Joined]{n.join(), leader.join()}
			joins[0].waits()
			b.advance(session / 2)
			joins = append(joins, s.nextInstance().join())
			for _, j := range joins {
				testkit.Check(b, j.answer().Err)
			}
		})
	})
	t.Run("removed", func(t *testing.T) {
		gone(t, func(b *fixture, leader, s *actor) {
			testkit.Check(b, b.c.Leave(groupName, "", "i"))
			b.wantState(PreparingRebalance, leader)
		})
	})
}

// A static member that does not join in time stays in the next generation and can fetch its assignment later. If all
// members are absent, the group waits until their sessions expire.
func TestStaticMembersMissAGeneration(t *testing.T) {
	bubble(t, Options{}, func(b *fixture) {
		leader, s := b.local("leader"), b.remote("s").withInstanceID("i")
		s.r.SessionTimeout = 5 * rebalance
		b.stable(leader, s)
		n := b.local("n")
		joins := []*call[Joined]{n.join(), leader.join()}
		b.wantAfter(rebalance, "generation begins", joins[0].answered)
		if j := leader.joined(); len(j.Members) != 3 {
			b.Fatalf("%+v", j)
		}
		b.wantErr(s.heartbeat(), illegal) // it has to join
		testkit.Check(b, leader.sync().answer().Err)
		testkit.Check(b, n.sync().answer().Err)
		b.advance(rebalance) // nor is it out for not having asked for its assignment
		b.wantState(Stable, leader, s, n)
		next := s.nextInstance()
		j := next.join().answer()
		if j.Err != nil || j.Generation != leader.joined().Generation {
			b.Fatalf("%+v", j)
		}
		testkit.Check(b, next.sync().answer().Err)
		b.wantState(Stable, leader, next, n)
	})
	bubble(t, Options{}, func(b *fixture) {
		s1, s2 := b.remote("s1").withInstanceID("1"), b.remote("s2").withInstanceID("2")
		s1.r.SessionTimeout, s2.r.SessionTimeout = 5*rebalance, 3*rebalance
		b.stable(s1, s2)
		n := b.local("n")
		j := n.join()
		testkit.Check(b, n.leave())
		b.wantErr(j.answer().Err, kafka.ErrUnknownMember)
		b.advance(3*rebalance - moment)
		b.wantState(PreparingRebalance, s1, s2)
		b.wantAfter(moment, "s2 is out", func() bool { return !b.has(s2) })
		b.wantAfter(2*rebalance, "s1 is out", func() bool { return !b.has(s1) })
		b.wantState(Empty)
	})
}

// A local member is notified once of each rebalance and of its removal, unless it knows already. That includes a static
// member that another caller removes by instance id.
func TestLocalMembersAreTold(t *testing.T) {
	bubble(t, Options{}, func(b *fixture) {
		a, f, n := b.local("a"), b.local("f"), b.local("n")
		a.join()
		a.wantNotified(0)
		b.syncAll(a)
		f.join()
		a.wantNotified(1)
		f.wantNotified(0)
		n.join() // a has been told, f waits already
		a.wantNotified(0)
		f.wantNotified(0)
		a.join()
		for _, x := range []*actor{a, f, n} {
			x.wantNotified(0)
		}
		b.syncAll(a, f, n)
		f.join() // unchanged
		b.advance(time.Hour)
		for _, x := range []*actor{a, f, n} {
			x.wantNotified(0)
		}
		testkit.Check(b, f.leave())
		f.wantNotified(0)
		a.wantNotified(1)
		n.wantNotified(1)
		n.join()
		b.advance(rebalance)
		a.wantNotified(1) // out
		n.wantNotified(0)
		b.wantState(CompletingRebalance, n)
		b.c.Close()
		n.wantNotified(1)
		a.wantNotified(0)
	})
	bubble(t, Options{}, func(b *fixture) {
		a, s := b.local("a"), b.local("s").withInstanceID("i")
		b.stable(a, s)
		a.wantNotified(1)
		testkit.Check(b, b.c.Leave(groupName, "", "i"))
		a.wantNotified(1)
		s.wantNotified(1)
		b.wantErr(s.heartbeat(), unknown)
	})
}

// Detach answers waiting calls, stops notifications and ignores unknown members.
func TestDetach(t *testing.T) {
	bubble(t, Options{}, func(b *fixture) {
		a, s := b.local("a"), b.local("s").withInstanceID("i")
		b.c.Detach("nothing", "unknown")
		b.stable(a)
		b.c.Detach(groupName, "unknown")
		join := s.join()
		b.detach(s)
		b.wantErr(join.answer().Err, kafka.ErrClosed)
		b.wantState(PreparingRebalance, a, s)
		next := s.nextInstance()
		joins := []*call[Joined]{next.join(), a.join()}
		for _, j := range joins {
			testkit.Check(b, j.answer().Err)
		}
		sync := next.sync()
		b.detach(next)
		b.wantErr(sync.answer().Err, kafka.ErrClosed)
		testkit.Check(b, a.sync().answer().Err)
		b.wantAfter(session, "it is out", func() bool { return !b.has(next) })
		s.wantNotified(0)
		next.wantNotified(0)
	})
}
