package group

import (
	"testing"

	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/test/kit"
)

// A restarted static member gets its assignment back without a rebalance. The old instance is fenced in every call
// (E2).
func TestStaticMemberComesBack(t *testing.T) {
	bubble(t, Options{}, func(b *fixture) {
		leader, s := b.steady("leader"), b.remote("s").withInstanceID("i")
		b.stable(leader, s)
		before := b.describe()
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
		kit.Is(b, s.heartbeat(), fenced)
		kit.Is(b, s.fence(), fenced)
		kit.Is(b, s.sync().answer().Err, fenced)
		kit.Is(b, s.join().answer().Err, fenced)
		kit.Is(b, s.leave(), fenced)
		b.wantState(Stable, leader, next)
		kit.Is(b, next.fence(), nil)
	})
}

// The waiting calls of a static member's old instance are fenced (E2).
func TestStaticMemberComesBackWhileItsLastInstanceWaits(t *testing.T) {
	bubble(t, Options{}, func(b *fixture) {
		leader, s := b.steady("leader"), b.remote("s").withInstanceID("i")
		b.stable(leader)
		join := s.join()
		next := s.nextInstance()
		joins := []*call[Joined]{next.join()}
		kit.Is(b, join.answer().Err, fenced)
		joins[0].waits()
		b.wantState(PreparingRebalance, leader, next)
		joins = append(joins, leader.join())
		for _, j := range joins {
			kit.Check(b, j.answer().Err)
		}
		sync := next.sync()
		third := next.nextInstance()
		joins = []*call[Joined]{third.join()} // the leader has been told of the second
		kit.Is(b, sync.answer().Err, fenced)
		b.wantState(PreparingRebalance, leader, third)
		leader.join()
		kit.Check(b, joins[0].answer().Err)
		b.syncAll(leader, third)
	})
}

// A restarted static leader stays the leader and is told to skip the assignment.
func TestStaticLeaderComesBack(t *testing.T) {
	bubble(t, Options{}, func(b *fixture) {
		s, f := b.remote("s").withInstanceID("i"), b.steady("f")
		b.stable(s, f)
		generation := s.joined().Generation
		next := s.nextInstance()
		j := next.join().answer()
		if j.Err != nil || j.Generation != generation || j.Leader != next.r.MemberID || !j.SkipAssignment ||
			len(j.Members) != 2 {
			b.Fatalf("%+v", j)
		}
		if y := next.sync().answer(); string(y.Assignment) != string(share(generation, s.r.MemberID)) {
			b.Fatalf("%+v", y)
		}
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
			bubble(t, Options{}, func(b *fixture) {
				leader, s := b.steady("leader"), b.remote("s").withInstanceID("i")
				leader.r.Protocols, s.r.Protocols = subscription("", "t"), subscription("", "t", "u")
				b.stable(leader, s)
				next := s.nextInstance()
				next.r.Protocols = tc.ps
				j := next.join()
				if j.answered() == tc.changed {
					b.Fatalf("answered %v", j.answered())
				}
				if !tc.changed {
					b.wantState(Stable, leader, next)
					return
				}
				b.wantState(PreparingRebalance, leader, next)
				leader.join()
				kit.Check(b, j.answer().Err)
				b.syncAll(leader, next)
			})
		})
	}
}

// A silent static member stays in the group for its session timeout. Then the others share its partitions.
func TestStaticMemberIsAwaited(t *testing.T) {
	gone := func(t *testing.T, fn func(b *fixture, leader, s *actor)) {
		t.Helper()
		bubble(t, Options{}, func(b *fixture) {
			leader, s := b.steady("leader"), b.remote("s").withInstanceID("i")
			b.stable(leader, s)
			fn(b, leader, s)
		})
	}
	t.Run("too long", func(t *testing.T) {
		gone(t, func(b *fixture, leader, s *actor) {
			b.wantAfter(session, "it is out", func() bool { return !b.has(s) })
			next := s.nextInstance()
			j := next.join()
			j.waits()
			leader.join()
			kit.Check(b, j.answer().Err)
			b.syncAll(leader, next)
		})
	})
	t.Run("in time", func(t *testing.T) {
		gone(t, func(b *fixture, leader, s *actor) {
			kit.Advance(session - moment)
			next := s.nextInstance()
			kit.Check(b, next.join().answer().Err)
			kit.Check(b, next.sync().answer().Err)
			b.wantState(Stable, leader, next)
			b.wantAfter(session, "it is out", func() bool { return !b.has(next) })
		})
	})
	t.Run("while others rebalance", func(t *testing.T) {
		gone(t, func(b *fixture, leader, s *actor) {
			n := b.steady("n")
			n.r.RebalanceTimeout, leader.r.RebalanceTimeout = session, session
			joins := []*call[Joined]{n.join(), leader.join()}
			joins[0].waits()
			kit.Advance(session / 2)
			joins = append(joins, s.nextInstance().join())
			for _, j := range joins {
				kit.Check(b, j.answer().Err)
			}
		})
	})
	t.Run("removed", func(t *testing.T) {
		gone(t, func(b *fixture, leader, s *actor) {
			kit.Check(b, b.c.Leave(groupName, "", "i"))
			b.wantState(PreparingRebalance, leader)
		})
	})
}

// A static member that does not join in time stays in the next generation and can fetch its assignment later. If all
// members are absent, the group waits until their sessions expire.
func TestStaticMembersMissAGeneration(t *testing.T) {
	bubble(t, Options{}, func(b *fixture) {
		leader, s := b.steady("leader"), b.remote("s").withInstanceID("i")
		s.r.SessionTimeout = 5 * rebalance
		b.stable(leader, s)
		n := b.steady("n")
		joins := []*call[Joined]{n.join(), leader.join()}
		b.wantAfter(rebalance, "generation begins", joins[0].answered)
		if j := leader.joined(); len(j.Members) != 3 {
			b.Fatalf("%+v", j)
		}
		kit.Is(b, s.heartbeat(), illegal) // it has to join
		kit.Check(b, leader.sync().answer().Err)
		kit.Check(b, n.sync().answer().Err)
		kit.Advance(rebalance) // nor is it out for not having asked for its assignment
		b.wantState(Stable, leader, s, n)
		next := s.nextInstance()
		j := next.join().answer()
		if j.Err != nil || j.Generation != leader.joined().Generation {
			b.Fatalf("%+v", j)
		}
		kit.Check(b, next.sync().answer().Err)
		b.wantState(Stable, leader, next, n)
	})
	bubble(t, Options{}, func(b *fixture) {
		s1, s2 := b.remote("s1").withInstanceID("1"), b.remote("s2").withInstanceID("2")
		s1.r.SessionTimeout, s2.r.SessionTimeout = 5*rebalance, 3*rebalance
		b.stable(s1, s2)
		n := b.steady("n")
		j := n.join()
		kit.Check(b, n.leave())
		kit.Is(b, j.answer().Err, kafka.ErrUnknownMember)
		kit.Advance(3*rebalance - moment)
		b.wantState(PreparingRebalance, s1, s2)
		b.wantAfter(moment, "s2 is out", func() bool { return !b.has(s2) })
		b.wantAfter(2*rebalance, "s1 is out", func() bool { return !b.has(s1) })
		b.wantState(Empty)
	})
}
