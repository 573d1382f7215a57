package group

import (
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/testkit"
)

// A remote member that is new gets an id to join with, which is good for its session timeout. A rebalance waits for it
// as for a member; a group that is stable does not care.
func TestPendingMember(t *testing.T) {
	pend := func(b *fixture) *actor {
		b.Helper()
		p := b.remote("p")
		p.r.RequireMemberID = true
		j := p.join().answer()
		b.wantErr(j.Err, kafka.ErrMemberIDRequired)
		if j.MemberID == "" || j.Generation != -1 {
			b.Fatalf("%+v", j)
		}
		p.r.MemberID = j.MemberID
		return p
	}
	t.Run("joins", func(t *testing.T) {
		bubble(t, Options{}, func(b *fixture) {
			p := pend(b)
			b.advance(session - moment)
			id := p.r.MemberID
			j := p.join().answer()
			if testkit.Check(b, j.Err); j.MemberID != id {
				b.Fatalf("%+v, want %s", j, id)
			}
			b.advance(session - moment)
			b.wantState(CompletingRebalance, p)
		})
	})
	t.Run("too late", func(t *testing.T) {
		bubble(t, Options{}, func(b *fixture) {
			p := pend(b)
			b.advance(session)
			b.wantErr(p.join().answer().Err, kafka.ErrUnknownMember)
			if d := b.describe(); d.State != Dead {
				b.Fatalf("%+v", d) // nothing is left of it
			}
		})
	})
	t.Run("stable", func(t *testing.T) {
		bubble(t, Options{}, func(b *fixture) {
			a := b.local("a")
			b.stable(a)
			pend(b)
			b.advance(2 * session)
			b.wantState(Stable, a)
			a.wantNotified(0)
		})
	})
	t.Run("leaves a stable group", func(t *testing.T) {
		bubble(t, Options{}, func(b *fixture) {
			a := b.local("a")
			b.stable(a)
			testkit.Check(b, pend(b).leave())
			b.wantState(Stable, a)
			a.wantNotified(0)
		})
	})
	t.Run("while the assignment is made", func(t *testing.T) {
		bubble(t, Options{}, func(b *fixture) {
			a := b.local("a")
			b.joinAll(a)
			pend(b)
			b.advance(2 * session)
			b.wantState(CompletingRebalance, a)
		})
	})
	t.Run("a rebalance waits", func(t *testing.T) {
		bubble(t, Options{}, func(b *fixture) {
			a, n := b.local("a"), b.local("n")
			b.stable(a)
			p := pend(b)
			b.advance(time.Second)
			calls := []*call[Joined]{n.join(), a.join()}
			calls[0].waits()
			b.wantAfter(session-time.Second, "generation begins", calls[0].answered)
			b.wantState(CompletingRebalance, a, n)
			b.wantErr(p.join().answer().Err, kafka.ErrUnknownMember)
		})
	})
	t.Run("a rebalance goes on when it leaves", func(t *testing.T) {
		bubble(t, Options{}, func(b *fixture) {
			a, n := b.local("a"), b.local("n")
			b.stable(a)
			p := pend(b)
			calls := []*call[Joined]{n.join(), a.join()}
			calls[0].waits()
			testkit.Check(b, p.leave())
			testkit.Check(b, calls[0].answer().Err)
			b.wantState(CompletingRebalance, a, n)
		})
	})
	t.Run("no longer than the rebalance timeout", func(t *testing.T) {
		bubble(t, Options{}, func(b *fixture) {
			a, p := b.local("a"), b.remote("p")
			b.stable(a)
			p.r.RequireMemberID, p.r.SessionTimeout = true, 10*rebalance
			p.r.MemberID = p.join().answer().MemberID
			n := b.local("n")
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
			testkit.Check(b, s.join().answer().Err)
		})
	})
}
