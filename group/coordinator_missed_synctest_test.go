package group

import (
	"testing"

	"github.com/runnelmq/runnel/internal/testkit"
)

// The Sync that comes with a Join is answered once: with the assignment of the generation that the Join has led to. A
// static member that misses the next generation, and keeps its place, hears nothing of that one.
func TestSyncThatCameWithAJoinIsAnsweredOnce(t *testing.T) {
	bubble(t, Options{}, func(b *fixture) {
		leader, s, n := b.remote("leader"), b.local("s").withInstanceID("i"), b.remote("n")
		leader.r.SessionTimeout = 10 * rebalance
		testkit.Check(b, leader.join().answer().Err)
		synced := newCall[Synced](b, nil)
		s.r.Synced = synced.done
		joins := []*call[Joined]{s.join(), leader.join()}
		for _, j := range joins {
			testkit.Check(b, j.answer().Err)
		}
		synced.waits()
		generation := leader.joined().Generation
		testkit.Check(b, leader.sync().answer().Err)
		if y := synced.answer(); string(y.Assignment) != string(share(generation, s.r.MemberID)) {
			b.Fatalf("%+v", y)
		}
		joins = []*call[Joined]{n.join(), leader.join()}
		b.advance(rebalance)
		for _, j := range joins {
			if a := j.answer(); a.Err != nil || a.Generation != generation+1 {
				b.Fatalf("%+v", a)
			}
		}
		b.syncAmong(leader, n)
		b.wantState(Stable, leader, s, n)
		synced.answer() // one and no more
		// It has missed a generation, and does not join in the next one either.
		joins = []*call[Joined]{leader.join(), n.join()}
		b.advance(rebalance)
		for _, j := range joins {
			testkit.Check(b, j.answer().Err)
		}
		synced.answer()
		// When it joins again it is answered anew.
		again := newCall[Synced](b, nil)
		s.r.Synced = again.done
		joins = []*call[Joined]{s.join(), leader.join(), n.join()}
		for _, j := range joins {
			testkit.Check(b, j.answer().Err)
		}
		generation = leader.joined().Generation
		b.syncAmong(leader, n)
		if y := again.answer(); string(y.Assignment) != string(share(generation, s.r.MemberID)) {
			b.Fatalf("%+v", y)
		}
		synced.answer()
	})
}

// syncAmong has some of a generation's actors ask for what is theirs, the leader last.
func (b *fixture) syncAmong(leader *actor, as ...*actor) {
	b.Helper()
	var calls []*call[Synced]
	for _, a := range as {
		calls = append(calls, a.sync())
	}
	for _, c := range append(calls, leader.sync()) {
		testkit.Check(b, c.answer().Err)
	}
}
