package group

import (
	"fmt"
	"reflect"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/test/kit"
)

// A generation uses the protocol that most members prefer among those that all support.
func TestVote(t *testing.T) {
	for _, tc := range []struct {
		members string // each member's protocols by preference; spaces separate members
		want    string
	}{
		{"a", "a"},
		{"ab", "a"},
		{"ab ba ba", "b"},
		{"ab ab ba", "a"},
		{"ab b", "b"},
		{"ab ab b", "b"},
		{"abc bca cba", "a"},       // the oldest member breaks a tie
		{"cba abc bca", "c"},       //
		{"abc ac ca ca", "a"},      // b is known to one only
		{"bac ac ca", "a"},         // and its vote goes to what it likes next
		{"xab yab zba wba", "a"},   // two each
		{"xba yab zba wab", "b"},   //
		{"xab yab zba wba b", "b"}, //
	} {
		t.Run(tc.members, func(t *testing.T) {
			bubble(t, Options{}, func(b *fixture) {
				var as []*actor
				for i, ps := range strings.Fields(tc.members) {
					a := b.steady(fmt.Sprint(i))
					a.r.Protocols = protocols(strings.Split(ps, "")...)
					as = append(as, a)
				}
				b.joinAll(as...)
				for _, a := range as {
					if j := a.joined(); j.Protocol != tc.want || j.ProtocolType != ConsumerProtocol {
						b.Fatalf("%+v, want %s", j, tc.want)
					}
				}
				for _, m := range as[0].joined().Members {
					if string(m.Metadata) != "says to "+tc.want {
						b.Fatalf("%s", m.Metadata)
					}
				}
			})
		})
	}
}

// A member may change its protocols as long as all current members still have one in common.
func TestProtocolsChange(t *testing.T) {
	bubble(t, Options{}, func(b *fixture) {
		a, f := b.steady("a"), b.steady("f")
		a.r.Protocols, f.r.Protocols = protocols("x", "y"), protocols("x", "y")
		b.stable(a, f)
		f.r.Protocols = protocols("y")
		joins := []*call[Joined]{f.join(), a.join()}
		for _, j := range joins {
			if j.answer().Protocol != "y" {
				b.Fatalf("%+v", j.answer())
			}
		}
		a.r.Protocols = protocols("x")
		kit.Is(b, a.join().answer().Err, kafka.ErrInconsistentProtocol)
		b.wantState(CompletingRebalance, a, f) // refused, but still a member
		kit.Check(b, f.leave())
		if j := a.join().answer(); j.Err != nil || j.Protocol != "x" {
			b.Fatalf("%+v", j)
		}
		kit.Check(b, a.leave())
		c := b.steady("c")
		c.r.ProtocolType, c.r.Protocols = "connect", protocols("eager")
		if j := c.join().answer(); j.Err != nil || j.ProtocolType != "connect" || j.Protocol != "eager" {
			b.Fatalf("%+v", j)
		}
	})
}

// If a group has only a pending member id, the next member to join sets the protocol type, whatever the group's state.
func TestProtocolTypeOfAGroupThatAMemberIsAboutToJoin(t *testing.T) {
	bubble(t, Options{}, func(b *fixture) {
		a, slow, p := b.steady("a"), b.steady("slow"), b.remote("p")
		b.stable(a, slow)
		p.r.RequireMemberID, p.r.ProtocolType = true, ConsumerProtocol
		p.r.MemberID = p.join().answer().MemberID
		kit.Check(b, a.leave())
		kit.Check(b, slow.leave()) // the last one; the rebalance waits for p
		p.r.ProtocolType = "connect"
		j := p.join()
		kit.Advance(rebalance)
		if a := j.answer(); a.Err == nil && a.ProtocolType != "connect" {
			b.Fatalf("%+v", a)
		}
	})
}

// MaxSize counts members and pending ids. A member that leaves frees a slot.
func TestGroupSize(t *testing.T) {
	bubble(t, Options{MaxSize: 3}, func(b *fixture) {
		a, s, p := b.steady("a"), b.remote("s").withInstanceID("i"), b.remote("p")
		p.r.RequireMemberID = true
		b.stable(a, s)
		p.r.MemberID = p.join().answer().MemberID
		for _, more := range []*actor{b.steady("more"), b.remote("more"), b.remote("more").withInstanceID("j")} {
			kit.Is(b, more.join().answer().Err, kafka.ErrGroupFull)
		}
		b.wantState(Stable, a, s)
		next := s.nextInstance() // reuses a slot
		kit.Check(b, next.join().answer().Err)
		joins := []*call[Joined]{p.join(), a.join(), next.join()}
		for _, j := range joins {
			kit.Check(b, j.answer().Err) // members of a full group are not affected
		}
		kit.Is(b, b.steady("more").join().answer().Err, kafka.ErrGroupFull)
		kit.Check(b, a.leave())
		n := b.steady("n")
		n.join()
		if !b.has(n) {
			b.Fatal("no place")
		}
	})
}

// Each generation has one leader: the previous one if it joins, otherwise the oldest member. Only the leader
// gets the member list, in a fixed order.
func TestLeader(t *testing.T) {
	bubble(t, Options{}, func(b *fixture) {
		as := []*actor{b.remote("0"), b.remote("1"), b.remote("2").withInstanceID("i"), b.remote("3")}
		for _, a := range as {
			a.r.SessionTimeout = 10 * rebalance
		}
		leads := func(want *actor, as ...*actor) {
			b.Helper()
			generation := b.describe().Generation
			for _, a := range as {
				j := a.joined()
				if j.Generation != generation || j.Leader != want.r.MemberID || j.SkipAssignment ||
					(len(j.Members) > 0) != (a == want) {
					b.Fatalf("%s: %+v", a.r.ClientID, j)
				}
			}
			for i, m := range want.joined().Members {
				if a := as[i]; m.ID != a.r.MemberID || m.InstanceID != a.r.InstanceID || string(m.Metadata) != "says to range" {
					b.Fatalf("%d: %+v", i, m)
				}
			}
		}
		b.stable(as...)
		leads(as[0], as...)
		kit.Check(b, as[0].leave())
		joins := []*call[Joined]{as[3].join(), as[2].join(), as[1].join()}
		for _, j := range joins {
			kit.Check(b, j.answer().Err)
		}
		leads(as[1], as[1:]...)
		b.syncAll(as[1:]...)
		as[3].r.Protocols = []Protocol{{"range", []byte("says to range")}, {"other", nil}} // changed
		joins = []*call[Joined]{as[3].join(), as[2].join()}
		kit.Advance(rebalance) // the leader does not come
		for _, j := range joins {
			kit.Check(b, j.answer().Err)
		}
		leads(as[2], as[2:]...)
		n, m := b.steady("n"), b.steady("m")
		as = append(as[2:], n, m)
		joins = []*call[Joined]{n.join(), m.join(), as[0].join(), as[1].join()}
		for _, j := range joins {
			kit.Check(b, j.answer().Err)
		}
		leads(as[0], as...)
	})
}

// A follower that rejoins unchanged gets the current generation. A changed follower, or the leader, starts a new one.
func TestRejoinOfAStableGroup(t *testing.T) {
	bubble(t, Options{}, func(b *fixture) {
		leader, f := b.steady("leader"), b.remote("f")
		b.stable(leader, f)
		before := f.joined()
		if j := f.join().answer(); j.Err != nil || j.Generation != before.Generation || j.Leader != leader.r.MemberID ||
			len(j.Members) > 0 {
			b.Fatalf("%+v", j)
		}
		if s := f.sync().answer(); s.Err != nil || string(s.Assignment) != string(share(before.Generation, f.r.MemberID)) {
			b.Fatalf("%+v", s)
		}
		b.wantState(Stable, leader, f)
		for _, change := range []func(){
			func() { f.r.Protocols = []Protocol{{"range", []byte("something else")}} },
			func() { f.r.Protocols = append(slices.Clone(f.r.Protocols), Protocol{"other", nil}) },
			func() { f.r.Protocols = slices.Clone(f.r.Protocols); slices.Reverse(f.r.Protocols) },
		} {
			change()
			j := f.join()
			j.waits()
			b.wantState(PreparingRebalance, leader, f)
			leader.join()
			if a := j.answer(); a.Generation != before.Generation+1 {
				b.Fatalf("%+v", a)
			}
			b.syncAll(leader, f)
			before = f.joined()
		}
		j := leader.join()
		j.waits()
		kit.Is(b, f.heartbeat(), kafka.ErrRebalance)
		f.join()
		if a := j.answer(); a.Generation != before.Generation+1 || len(a.Members) != 2 {
			b.Fatalf("%+v", a)
		}
	})
}

// In CompletingRebalance an unchanged Join gets the same response again, with the member list for the leader. A changed
// one starts a new generation.
func TestRejoinWhileTheAssignmentIsMade(t *testing.T) {
	bubble(t, Options{}, func(b *fixture) {
		leader, f := b.steady("leader"), b.remote("f")
		b.joinAll(leader, f)
		for _, a := range []*actor{leader, f} {
			before := a.joined()
			if j := a.join().answer(); fmt.Sprint(j) != fmt.Sprint(before) {
				b.Fatalf("%+v, was %+v", j, before)
			}
		}
		waiting := f.sync()
		n := b.steady("n")
		n.join()
		kit.Is(b, waiting.answer().Err, kafka.ErrRebalance)
		leader.join()
		f.join()
		b.wantState(CompletingRebalance, leader, f, n)
		waiting = f.sync()
		leader.r.Protocols = protocols("range", "more")
		leader.join()
		kit.Is(b, waiting.answer().Err, kafka.ErrRebalance)
		b.wantState(PreparingRebalance, leader, f, n)
	})
}

// A repeated Join or Sync replaces the earlier one. Each is answered once.
func TestDuplicates(t *testing.T) {
	bubble(t, Options{}, func(b *fixture) {
		leader, f := b.steady("leader"), b.remote("f")
		b.stable(leader, f)
		n := b.steady("n")
		joins := []*call[Joined]{n.join(), n.join(), f.join(), f.join(), n.join()}
		for _, j := range []int{0, 1, 2} {
			kit.Is(b, joins[j].answer().Err, kafka.ErrRebalance)
		}
		joins[3].waits()
		joins[4].waits()
		b.wantState(PreparingRebalance, leader, f, n)
		leader.join()
		for _, j := range joins[3:] {
			kit.Check(b, j.answer().Err)
		}
		syncs := []*call[Synced]{f.sync(), f.sync(), n.sync()}
		kit.Is(b, syncs[0].answer().Err, kafka.ErrRebalance)
		kit.Check(b, leader.sync().answer().Err)
		for _, s := range syncs[1:] {
			kit.Check(b, s.answer().Err)
		}
		kit.Check(b, f.sync().answer().Err) // once more
		b.wantState(Stable, leader, f, n)
	})
}

// The generation rises through every change of a group, including becoming empty (E2).
func TestGenerationsRise(t *testing.T) {
	bubble(t, Options{}, func(b *fixture) {
		last := int32(0)
		for range 5 {
			a, f := b.steady("a"), b.remote("f")
			for _, j := range []Joined{a.join().answer(), func() Joined { c := f.join(); a.join(); return c.answer() }()} {
				if j.Generation <= last {
					b.Fatalf("%d after %d", j.Generation, last)
				}
				last = j.Generation
			}
			kit.Check(b, a.leave())
			kit.Check(b, f.leave())
			d := b.describe()
			if d.State != Empty || d.Generation <= last || d.EmptySince != time.Now().UnixMilli() {
				b.Fatalf("%+v", d)
			}
		}
	})
}

// A new external member gets an id to join with, valid for its session timeout. A rebalance waits for it as for a member;
// a stable group is unaffected.
func TestPendingMember(t *testing.T) {
	pend := func(b *fixture) *actor {
		b.Helper()
		p := b.remote("p")
		p.r.RequireMemberID = true
		j := p.join().answer()
		kit.Is(b, j.Err, kafka.ErrMemberIDRequired)
		if j.MemberID == "" || j.Generation != -1 {
			b.Fatalf("%+v", j)
		}
		p.r.MemberID = j.MemberID
		return p
	}
	t.Run("joins", func(t *testing.T) {
		bubble(t, Options{}, func(b *fixture) {
			p := pend(b)
			kit.Advance(session - moment)
			id := p.r.MemberID
			j := p.join().answer()
			kit.Check(b, j.Err)
			if j.MemberID != id {
				b.Fatalf("%+v, want %s", j, id)
			}
			kit.Advance(session - moment)
			b.wantState(CompletingRebalance, p)
		})
	})
	t.Run("too late", func(t *testing.T) {
		bubble(t, Options{}, func(b *fixture) {
			p := pend(b)
			kit.Advance(session)
			kit.Is(b, p.join().answer().Err, kafka.ErrUnknownMember)
			if d := b.describe(); d.State != Dead {
				b.Fatalf("%+v", d) // nothing is left of it
			}
		})
	})
	t.Run("stable", func(t *testing.T) {
		bubble(t, Options{}, func(b *fixture) {
			a := b.steady("a")
			b.stable(a)
			pend(b)
			kit.Advance(2 * session)
			b.wantState(Stable, a)
		})
	})
	t.Run("leaves a stable group", func(t *testing.T) {
		bubble(t, Options{}, func(b *fixture) {
			a := b.steady("a")
			b.stable(a)
			kit.Check(b, pend(b).leave())
			b.wantState(Stable, a)
		})
	})
	t.Run("while the assignment is made", func(t *testing.T) {
		bubble(t, Options{}, func(b *fixture) {
			a := b.steady("a")
			b.joinAll(a)
			pend(b)
			kit.Advance(2 * session)
			b.wantState(CompletingRebalance, a)
		})
	})
	t.Run("a rebalance waits", func(t *testing.T) {
		bubble(t, Options{}, func(b *fixture) {
			a, n := b.steady("a"), b.steady("n")
			b.stable(a)
			p := pend(b)
			kit.Advance(time.Second)
			calls := []*call[Joined]{n.join(), a.join()}
			calls[0].waits()
			b.wantAfter(session-time.Second, "generation begins", calls[0].answered)
			b.wantState(CompletingRebalance, a, n)
			kit.Is(b, p.join().answer().Err, kafka.ErrUnknownMember)
		})
	})
	t.Run("a rebalance goes on when it leaves", func(t *testing.T) {
		bubble(t, Options{}, func(b *fixture) {
			a, n := b.steady("a"), b.steady("n")
			b.stable(a)
			p := pend(b)
			calls := []*call[Joined]{n.join(), a.join()}
			calls[0].waits()
			kit.Check(b, p.leave())
			kit.Check(b, calls[0].answer().Err)
			b.wantState(CompletingRebalance, a, n)
		})
	})
	t.Run("no longer than the rebalance timeout", func(t *testing.T) {
		bubble(t, Options{}, func(b *fixture) {
			a, p := b.steady("a"), b.remote("p")
			b.stable(a)
			p.r.RequireMemberID, p.r.SessionTimeout = true, 10*rebalance
			p.r.MemberID = p.join().answer().MemberID
			n := b.steady("n")
			calls := []*call[Joined]{n.join(), a.join()}
			b.wantAfter(rebalance, "generation begins", calls[0].answered)
			b.wantState(CompletingRebalance, a, n)
			p.join().waits() // its id is still good
			b.wantState(PreparingRebalance, a, n, p)
		})
	})
	t.Run("a static one needs none", func(t *testing.T) {
		bubble(t, Options{}, func(b *fixture) {
			s := b.remote("s").withInstanceID("i")
			s.r.RequireMemberID = true
			kit.Check(b, s.join().answer().Err)
		})
	})
}

// Join refuses unknown members, fenced instances and members that do not fit the group (E2).
func TestJoinAdmission(t *testing.T) {
	for name, tc := range map[string]struct {
		change func(s *scene, r *JoinRequest)
		want   *kafka.Error
		in     []State
	}{
		"unknown": {
			func(s *scene, r *JoinRequest) { r.MemberID = "unknown" }, unknown,
			[]State{Dead, Empty, PreparingRebalance, CompletingRebalance, Stable},
		},
		"unknown static": {func(s *scene, r *JoinRequest) {
			r.MemberID, r.InstanceID = "unknown", "j"
		}, unknown, []State{Dead, Empty, PreparingRebalance, CompletingRebalance, Stable}},
		"fenced": {func(s *scene, r *JoinRequest) {
			r.MemberID, r.InstanceID = "old instance", "i"
		}, fenced, []State{PreparingRebalance, CompletingRebalance, Stable}},
		"another instance": {
			func(s *scene, r *JoinRequest) { r.InstanceID = "j" }, unknown,
			[]State{PreparingRebalance, CompletingRebalance, Stable},
		},
		"another's": {
			func(s *scene, r *JoinRequest) { r.InstanceID = "i" }, fenced,
			[]State{PreparingRebalance, CompletingRebalance, Stable},
		},
		"protocol type": {
			func(s *scene, r *JoinRequest) { r.ProtocolType = "connect" }, kafka.ErrInconsistentProtocol,
			[]State{PreparingRebalance, CompletingRebalance, Stable},
		},
		"protocol": {func(s *scene, r *JoinRequest) {
			r.Protocols = protocols("x", "y")
		}, kafka.ErrInconsistentProtocol, []State{PreparingRebalance, CompletingRebalance, Stable}},
		"new protocol": {func(s *scene, r *JoinRequest) { r.MemberID, r.Protocols = "", protocols("x", "y") },
			kafka.ErrInconsistentProtocol,
			[]State{PreparingRebalance, CompletingRebalance, Stable}},
		"no protocol type": {func(s *scene, r *JoinRequest) { r.MemberID, r.ProtocolType = "", "" },
			kafka.ErrInconsistentProtocol,
			[]State{Dead, Empty, PreparingRebalance, CompletingRebalance, Stable}},
		"no protocols": {func(s *scene, r *JoinRequest) { r.MemberID, r.Protocols = "", nil }, kafka.ErrInconsistentProtocol,
			[]State{Dead, Empty, PreparingRebalance, CompletingRebalance, Stable}},
		"short session": {func(s *scene, r *JoinRequest) {
			r.SessionTimeout = MinSessionTimeout - 1
		}, kafka.ErrSessionTimeout, []State{Dead, Empty, Stable}},
		"long session": {func(s *scene, r *JoinRequest) {
			r.SessionTimeout = MaxSessionTimeout + 1
		}, kafka.ErrSessionTimeout, []State{Dead, Empty, Stable}},
		"no group": {func(s *scene, r *JoinRequest) { r.Group = "" }, kafka.ErrInvalidGroup, []State{Dead, Stable}},
	} {
		for _, state := range tc.in {
			t.Run(name+"/"+state.String(), func(t *testing.T) {
				onScene(t, state, func(s *scene) {
					before := s.describe()
					a := s.fixture.remote("a")
					a.r.MemberID = s.remote.r.MemberID
					tc.change(s, &a.r)
					j := a.join().answer()
					kit.Is(s, j.Err, tc.want)
					if j.Generation != -1 || j.MemberID != a.r.MemberID {
						s.Fatalf("%+v", j)
					}
					if after := s.describe(); !reflect.DeepEqual(before, after) {
						s.Fatalf("%+v\nwas %+v", after, before)
					}
				})
			})
		}
	}
}

// The session timeout bounds are inclusive.
func TestSessionTimeoutBounds(t *testing.T) {
	bubble(t, Options{}, func(b *fixture) {
		for _, d := range []time.Duration{MinSessionTimeout, MaxSessionTimeout} {
			a := b.remote("a")
			a.r.SessionTimeout = d
			kit.Check(b, a.join().answer().Err)
			kit.Check(b, a.leave())
		}
	})
}
