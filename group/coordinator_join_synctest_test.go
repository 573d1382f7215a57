package group

import (
	"fmt"
	"maps"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/testkit"
)

// The protocol of a generation is, of those that all members know, the one that most of them like best.
func TestVote(t *testing.T) {
	for _, tc := range []struct {
		members string // by blank: each one's protocols, in its order
		want    string
	}{
		{"a", "a"},
		{"ab", "a"},
		{"ab ba ba", "b"},
		{"ab ab ba", "a"},
		{"ab b", "b"},
		{"ab ab b", "b"},
		{"abc bca cba", "a"},       // a tie is for the longest there to decide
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
					a := b.local(fmt.Sprint(i))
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

// A member may change what it knows, as long as there is one that all know; and what is known is asked of those who are
// there.
func TestProtocolsChange(t *testing.T) {
	bubble(t, Options{}, func(b *fixture) {
		a, f := b.local("a"), b.local("f")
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
		b.wantErr(a.join().answer().Err, kafka.ErrInconsistentProtocol)
		b.wantState(CompletingRebalance, a, f) // it is refused, not out
		testkit.Check(b, f.leave())
		if j := a.join().answer(); j.Err != nil || j.Protocol != "x" {
			b.Fatalf("%+v", j)
		}
		testkit.Check(b, a.leave())
		c := b.local("c")
		c.r.ProtocolType, c.r.Protocols = "connect", protocols("eager")
		if j := c.join().answer(); j.Err != nil || j.ProtocolType != "connect" || j.Protocol != "eager" {
			b.Fatalf("%+v", j)
		}
	})
}

// Who joins when nobody is there but an id that was given out decides about the kind of the group, whatever state the
// last one has left it in.
func TestProtocolTypeOfAGroupThatSomebodyIsAboutToJoin(t *testing.T) {
	bubble(t, Options{}, func(b *fixture) {
		a, slow, p := b.local("a"), b.local("slow"), b.remote("p")
		b.stable(a, slow)
		p.r.RequireMemberID, p.r.ProtocolType = true, ConsumerProtocol
		p.r.MemberID = p.join().answer().MemberID
		testkit.Check(b, a.leave())
		testkit.Check(b, slow.leave()) // the last one; the rebalance waits for p
		p.r.ProtocolType = "connect"
		j := p.join()
		b.advance(rebalance)
		if a := j.answer(); a.Err == nil && a.ProtocolType != "connect" {
			b.Fatalf("%+v", a)
		}
	})
}

// A group takes as many members as it may have, ids that were given out among them, and one more when one has left.
func TestGroupSize(t *testing.T) {
	bubble(t, Options{MaxSize: 3}, func(b *fixture) {
		a, s, p := b.local("a"), b.remote("s").withInstanceID("i"), b.remote("p")
		p.r.RequireMemberID = true
		b.stable(a, s)
		p.r.MemberID = p.join().answer().MemberID
		for _, more := range []*actor{b.local("more"), b.remote("more"), b.remote("more").withInstanceID("j")} {
			b.wantErr(more.join().answer().Err, kafka.ErrGroupFull)
		}
		b.wantState(Stable, a, s)
		next := s.nextInstance() // takes a place that is there
		testkit.Check(b, next.join().answer().Err)
		joins := []*call[Joined]{p.join(), a.join(), next.join()}
		for _, j := range joins {
			testkit.Check(b, j.answer().Err) // members of a full group go on
		}
		b.wantErr(b.local("more").join().answer().Err, kafka.ErrGroupFull)
		testkit.Check(b, a.leave())
		n := b.local("n")
		n.join()
		if !b.has(n) {
			b.Fatal("no place")
		}
	})
}

// Exactly one member leads a generation: the one that has led before, as long as it joins, else the one that has been
// there longest; but a local one that was the last to join, which is surely not at work, leads at once. It alone is
// told who is in, in a fixed order.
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
		testkit.Check(b, as[0].leave())
		joins := []*call[Joined]{as[3].join(), as[2].join(), as[1].join()}
		for _, j := range joins {
			testkit.Check(b, j.answer().Err)
		}
		leads(as[1], as[1:]...)
		b.syncAll(as[1:]...)
		as[3].r.Protocols = []Protocol{{"range", []byte("says to range")}, {"other", nil}} // changed
		joins = []*call[Joined]{as[3].join(), as[2].join()}
		b.advance(rebalance) // the leader does not come
		for _, j := range joins {
			testkit.Check(b, j.answer().Err)
		}
		leads(as[2], as[2:]...)
		n, m := b.local("n"), b.local("m")
		as = append(as[2:], n, m)
		joins = []*call[Joined]{n.join(), m.join(), as[0].join(), as[1].join()}
		for _, j := range joins {
			testkit.Check(b, j.answer().Err)
		}
		leads(as[0], as...)
		for _, last := range []*actor{n, m} {
			as[1].r.Protocols = protocols("range", last.r.ClientID) // changed
			joins = []*call[Joined]{as[1].join(), as[0].join()}
			for _, a := range []*actor{n, m} {
				if a != last {
					joins = append(joins, a.join())
				}
			}
			joins = append(joins, last.join())
			for _, j := range joins {
				testkit.Check(b, j.answer().Err)
			}
			leads(last, as...)
		}
	})
}

// A follower that joins again and says what it has said gets the generation that there is; one that says something
// else, and the leader in any case, begin another one.
func TestRejoinOfAStableGroup(t *testing.T) {
	bubble(t, Options{}, func(b *fixture) {
		leader, f := b.local("leader"), b.remote("f")
		b.stable(leader, f)
		leader.wantNotified(1)
		before := f.joined()
		if j := f.join().answer(); j.Err != nil || j.Generation != before.Generation || j.Leader != leader.r.MemberID ||
			len(j.Members) > 0 {
			b.Fatalf("%+v", j)
		}
		if s := f.sync().answer(); s.Err != nil || string(s.Assignment) != string(share(before.Generation, f.r.MemberID)) {
			b.Fatalf("%+v", s)
		}
		b.wantState(Stable, leader, f)
		leader.wantNotified(0)
		for _, change := range []func(){
			func() { f.r.Protocols = []Protocol{{"range", []byte("something else")}} },
			func() { f.r.Protocols = append(slices.Clone(f.r.Protocols), Protocol{"other", nil}) },
			func() { f.r.Protocols = slices.Clone(f.r.Protocols); slices.Reverse(f.r.Protocols) },
		} {
			change()
			j := f.join()
			j.waits()
			b.wantState(PreparingRebalance, leader, f)
			leader.wantNotified(1)
			leader.join()
			if a := j.answer(); a.Generation != before.Generation+1 {
				b.Fatalf("%+v", a)
			}
			b.syncAll(leader, f)
			before = f.joined()
		}
		j := leader.join()
		j.waits()
		b.wantErr(f.heartbeat(), kafka.ErrRebalance)
		f.join()
		if a := j.answer(); a.Generation != before.Generation+1 || len(a.Members) != 2 {
			b.Fatalf("%+v", a)
		}
	})
}

// While the assignment is made, whoever joins again and says the same gets the same answer, the leader with all that it
// needs; something else begins another generation.
func TestRejoinWhileTheAssignmentIsMade(t *testing.T) {
	bubble(t, Options{}, func(b *fixture) {
		leader, f := b.local("leader"), b.remote("f")
		b.joinAll(leader, f)
		leader.wantNotified(1)
		for _, a := range []*actor{leader, f} {
			before := a.joined()
			if j := a.join().answer(); fmt.Sprint(j) != fmt.Sprint(before) {
				b.Fatalf("%+v, was %+v", j, before)
			}
		}
		leader.wantNotified(0)
		waiting := f.sync()
		n := b.local("n")
		n.join()
		b.wantErr(waiting.answer().Err, kafka.ErrRebalance)
		leader.wantNotified(1)
		leader.join()
		f.join()
		b.wantState(CompletingRebalance, leader, f, n)
		waiting = f.sync()
		leader.r.Protocols = protocols("range", "more")
		leader.join()
		b.wantErr(waiting.answer().Err, kafka.ErrRebalance)
		b.wantState(PreparingRebalance, leader, f, n)
	})
}

// A Join or Sync that is sent again takes the place of the one before: each is answered once.
func TestDuplicates(t *testing.T) {
	bubble(t, Options{}, func(b *fixture) {
		leader, f := b.local("leader"), b.remote("f")
		b.stable(leader, f)
		n := b.local("n")
		joins := []*call[Joined]{n.join(), n.join(), f.join(), f.join(), n.join()}
		for _, j := range []int{0, 1, 2} {
			b.wantErr(joins[j].answer().Err, kafka.ErrRebalance)
		}
		joins[3].waits()
		joins[4].waits()
		b.wantState(PreparingRebalance, leader, f, n)
		leader.join()
		for _, j := range joins[3:] {
			testkit.Check(b, j.answer().Err)
		}
		syncs := []*call[Synced]{f.sync(), f.sync(), n.sync()}
		b.wantErr(syncs[0].answer().Err, kafka.ErrRebalance)
		testkit.Check(b, leader.sync().answer().Err)
		for _, s := range syncs[1:] {
			testkit.Check(b, s.answer().Err)
		}
		testkit.Check(b, f.sync().answer().Err) // once more
		b.wantState(Stable, leader, f, n)
	})
}

// Every member gets of the assignment what the leader has sent for it, as often as it asks; a follower's word about it
// counts nothing, nor does the leader's second.
func TestAssignmentIsTheLeaders(t *testing.T) {
	bubble(t, Options{}, func(b *fixture) {
		leader, f, n := b.local("leader"), b.remote("f"), b.local("n")
		b.joinAll(leader, f, n)
		send := func(a *actor, what string) *call[Synced] {
			c := newCall[Synced](b, nil)
			as := map[string][]byte{"nobody": []byte("x"), n.r.MemberID: nil}
			for _, to := range []*actor{leader, f} {
				as[to.r.MemberID] = []byte(what + " to " + to.r.ClientID)
			}
			b.c.Sync(SyncRequest{Identity: a.identity(), Assignments: as}, c.done)
			return c
		}
		early := send(f, "follower")
		early.waits()
		gets := func(c *call[Synced], want string) {
			b.Helper()
			if s := c.answer(); s.Err != nil || string(s.Assignment) != want || s.Protocol != "range" ||
				s.ProtocolType != ConsumerProtocol {
				b.Fatalf("%+v, want %s", s, want)
			}
		}
		gets(send(leader, "leader"), "leader to leader")
		gets(early, "leader to f")
		gets(n.sync(), "")
		gets(send(leader, "second"), "leader to leader")
		gets(send(f, "second"), "leader to f")
	})
}

// Since when topics are wanted, and by whom it was first, is told with every generation, until the group has been
// empty.
func TestSince(t *testing.T) {
	bubble(t, Options{}, func(b *fixture) {
		a, f := b.local("a"), b.local("f")
		a.r.Since = map[string]int64{"x": 7, "y": 8}
		f.r.Since = map[string]int64{"y": 5, "z": 9}
		b.stable(a)
		first := a.joined().Since
		b.joinAll(a, f)
		want := map[string]int64{"x": 7, "y": 5, "z": 9}
		if !maps.Equal(first, a.r.Since) || !maps.Equal(a.joined().Since, want) || !maps.Equal(f.joined().Since, want) {
			b.Fatalf("%v, then %v and %v", first, a.joined().Since, f.joined().Since)
		}
		testkit.Check(b, a.leave())
		testkit.Check(b, f.leave())
		if j := a.nextInstance().join().answer(); !maps.Equal(j.Since, a.r.Since) {
			b.Fatalf("%+v", j)
		}
	})
}

// Generations rise over everything that happens to a group, its being empty included.
func TestGenerationsRise(t *testing.T) {
	bubble(t, Options{}, func(b *fixture) {
		last := int32(0)
		for range 5 {
			a, f := b.local("a"), b.remote("f")
			for _, j := range []Joined{a.join().answer(), func() Joined { c := f.join(); a.join(); return c.answer() }()} {
				if j.Generation <= last {
					b.Fatalf("%d after %d", j.Generation, last)
				}
				last = j.Generation
			}
			testkit.Check(b, a.leave())
			testkit.Check(b, f.leave())
			d := b.describe()
			if d.State != Empty || d.Generation <= last || d.EmptySince != time.Now().UnixMilli() {
				b.Fatalf("%+v", d)
			}
		}
	})
}
