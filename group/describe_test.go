package group

import (
	"fmt"
	"reflect"
	"testing"

	"github.com/runnelmq/runnel/internal/test/kit"
)

// Before the first generation selects a protocol, Describe reports each member's metadata for its preferred protocol.
func TestDescriptionBeforeTheFirstGeneration(t *testing.T) {
	bubble(t, Options{InitialDelay: rebalance}, func(b *fixture) {
		f, n := b.remote("f"), b.remote("n")
		f.r.Protocols, n.r.Protocols = protocols("sticky", "range"), protocols("range")
		said := func(state State, want ...string) {
			b.Helper()
			b.wantState(state, f, n)
			for i, m := range b.describe().Members {
				if string(m.Metadata) != want[i] {
					b.Fatalf("%v: %q, want %q", state, m.Metadata, want[i])
				}
			}
		}
		f.join()
		n.join()
		said(PreparingRebalance, "says to sticky", "says to range")
		kit.Advance(rebalance)
		said(CompletingRebalance, "says to range", "says to range")
	})
}

// WithLock passes the group's description. After a removal, a member that was about to join gets a new group.
func TestHold(t *testing.T) {
	for _, sc := range scenes {
		onScene(t, sc.state, func(s *scene) {
			before := s.describe()
			ran := 0
			withLock := func() (removed bool) {
				kit.Check(s, s.c.WithLock(groupName, func(d Description) (bool, error) {
					ran++
					if before.State != Dead && !reflect.DeepEqual(d, before) {
						s.Fatalf("%+v, it was %+v", d, before)
					}
					if removed = len(d.Members) == 0; !removed {
						return false, nil
					}
					b := s.store.NewBatch()
					b.DeleteGroup(groupName)
					return true, b.Commit(true)
				}))
				return removed
			}
			if removed := withLock(); removed != (sc.state == Dead || sc.state == Empty) || ran != 1 {
				s.Fatal(removed, ran)
			} else if !removed {
				if d := s.describe(); !reflect.DeepEqual(d, before) {
					s.Fatalf("%+v, it was %+v", d, before)
				}
				return
			}
			if d := s.describe(); d.State != Dead {
				s.Fatalf("%+v", d)
			}
			p := s.remote
			p.r.MemberID, p.r.RequireMemberID = "", true
			p.r.MemberID = p.join().answer().MemberID
			before = s.describe()
			withLock()
			kit.Check(s, p.join().answer().Err)
		})
	}
}

// Names and Describe cover all groups, including empty ones.
func TestNamesAndDescriptions(t *testing.T) {
	bubble(t, Options{}, func(b *fixture) {
		a, s := b.steady("a"), b.remote("s").withInstanceID("i")
		b.stable(a, s)
		other := b.steady("other")
		other.r.Group = "new"
		other.join()
		past := b.steady("past")
		past.r.Group = "past"
		past.join()
		past.sync()
		kit.Check(b, past.leave())
		names := kit.Must(b.c.Names())(b)
		got := map[string]State{}
		for _, n := range names {
			d := kit.Must(b.c.Describe(n))(b)
			got[n] = d.State
		}
		if want := map[string]State{
			groupName: Stable, "new": CompletingRebalance, "past": Empty,
		}; fmt.Sprint(got) != fmt.Sprint(want) || len(names) != 3 {
			b.Fatalf("%v %v, want %v", names, got, want)
		}
		d := b.describe()
		if d.Leader != a.r.MemberID || d.Protocol != "range" || d.ProtocolType != ConsumerProtocol || d.Generation != 2 ||
			d.EmptySince != 0 {
			b.Fatalf("%+v", d)
		}
		for i, x := range []*actor{a, s} {
			m := d.Members[i]
			if m.InstanceID != x.r.InstanceID || m.ClientID != x.r.ClientID || m.Host != x.r.Host || m.Local || m.Waiting ||
				string(m.Metadata) != "says to range" || string(m.Assignment) != string(share(2, x.r.MemberID)) {
				b.Fatalf("%+v", m)
			}
		}
		a.join()
		if d := b.describe(); !d.Members[0].Waiting || d.Members[1].Waiting {
			b.Fatalf("%+v", d)
		}
	})
}

// WithLock puts a group into memory before it locks it. Until then the name is not a group's: it may be about to be a
// queue's.
func TestGroupThatIsAboutToBeHeldIsNotDescribed(t *testing.T) {
	bubble(t, Options{}, func(b *fixture) {
		kit.Must(b.c.find(groupName, true))(b)
		kit.Eq(b, "state", b.describe().State, Dead)
	})
}
