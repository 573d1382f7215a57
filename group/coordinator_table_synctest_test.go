package group

import (
	"errors"
	"reflect"
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/testkit"
)

// A scene is a group in some state: a remote, a local and a static member, of which the local one leads.
type scene struct {
	*fixture
	leader, remote, static *actor
	generation             int32
}

// scenes are ways to bring a group into each of its states.
var scenes = []struct {
	state State
	make  func(s *scene)
}{
	{Dead, func(s *scene) {}},
	{Empty, func(s *scene) {
		s.stable(s.leader, s.remote, s.static)
		for _, a := range []*actor{s.leader, s.remote, s.static} {
			testkit.Check(s, a.leave())
		}
	}},
	{PreparingRebalance, func(s *scene) {
		s.stable(s.leader, s.remote, s.static)
		s.local("n").join()
	}},
	{CompletingRebalance, func(s *scene) { s.joinAll(s.leader, s.remote, s.static) }},
	{Stable, func(s *scene) { s.stable(s.leader, s.remote, s.static) }},
}

func onScene(t *testing.T, state State, fn func(s *scene)) {
	t.Helper()
	for _, sc := range scenes {
		if sc.state != state {
			continue
		}
		bubble(t, Options{}, func(b *fixture) {
			s := &scene{fixture: b, leader: b.local("leader"), remote: b.remote("remote"), static: b.remote("static").withInstanceID("i")}
			sc.make(s)
			d := b.describe()
			if d.State != state {
				b.Fatalf("%v, want %v", d.State, state)
			}
			s.generation = d.Generation
			fn(s)
		})
	}
}

// identities are the identities that a request may come with.
var identities = []struct {
	name string
	id   func(s *scene) Identity
}{
	{"right", func(s *scene) Identity { return s.of(s.remote) }},
	{"right static", func(s *scene) Identity { return s.of(s.static) }},
	{"right local", func(s *scene) Identity { return s.of(s.leader) }},
	{"static without its instance id", func(s *scene) Identity { id := s.of(s.static); id.InstanceID = ""; return id }},
	{"unknown", func(s *scene) Identity { id := s.of(s.remote); id.MemberID = "nobody"; return id }},
	{"none", func(s *scene) Identity { id := s.of(s.remote); id.MemberID = ""; return id }},
	{"stale", func(s *scene) Identity { id := s.of(s.remote); id.Generation--; return id }},
	{"future", func(s *scene) Identity { id := s.of(s.remote); id.Generation++; return id }},
	{"no generation", func(s *scene) Identity { id := s.of(s.remote); id.Generation = -1; return id }},
	{"fenced", func(s *scene) Identity { id := s.of(s.static); id.MemberID = "its last life"; return id }},
	{"another instance", func(s *scene) Identity { id := s.of(s.remote); id.InstanceID = "j"; return id }},
	{"another's instance", func(s *scene) Identity { id := s.of(s.remote); id.InstanceID = "i"; return id }},
	{"stale local", func(s *scene) Identity { id := s.of(s.leader); id.Generation--; return id }},
}

// of is what a member of the scene says of itself.
func (s *scene) of(a *actor) Identity {
	id := Identity{Group: groupName, MemberID: a.r.MemberID, InstanceID: a.r.InstanceID, Generation: s.generation}
	if id.MemberID == "" { // there is no group
		id.MemberID = "nobody"
	}
	return id
}

// Short names of what a request is answered with.
var (
	unknown = kafka.ErrUnknownMember
	illegal = kafka.ErrIllegalGeneration
	fenced  = kafka.ErrFencedInstance
	again   = kafka.ErrRebalance
	fine    = (*kafka.Error)(nil)
	waiting = &kafka.Error{} // no answer yet
)

// answers holds, for a state, what each of who gets.
type answers map[State][]*kafka.Error

var nobody = []*kafka.Error{
	unknown, unknown, unknown, unknown, unknown, unknown, unknown, unknown, unknown, unknown, unknown, unknown, unknown,
}

// E2: a stale generation or member, or a fenced instance, can neither heartbeat, nor get an assignment, nor commit, in
// any state; and what is refused changes nothing.
func TestWhoIsAnswered(t *testing.T) {
	for _, verb := range []struct {
		name string
		ask  func(s *scene, id Identity) error // kafka.ErrTimeout: no answer yet
		want answers
	}{
		{"Heartbeat", func(s *scene, id Identity) error { return s.c.Heartbeat(id) }, answers{
			Dead: nobody, Empty: nobody,
			PreparingRebalance: {
				again, again, again, again, unknown, unknown, illegal, illegal, illegal, fenced, unknown, fenced, illegal,
			},
			CompletingRebalance: {
				fine, fine, fine, fine, unknown, unknown, illegal, illegal, illegal, fenced, unknown, fenced, illegal,
			},
			Stable: {
				fine, fine, fine, fine, unknown, unknown, illegal, illegal, illegal, fenced, unknown, fenced, illegal,
			},
		}},
		{"Sync", func(s *scene, id Identity) error {
			c := newCall[Synced](s.fixture, nil)
			s.c.Sync(SyncRequest{Identity: id, Assignments: map[string][]byte{}}, c.done)
			if !c.answered() {
				return waiting
			}
			return c.answer().Err
		}, answers{
			Dead: nobody, Empty: nobody,
			PreparingRebalance: {
				again, again, again, again, unknown, unknown, illegal, illegal, illegal, fenced, unknown, fenced, illegal,
			},
			CompletingRebalance: {
				waiting, waiting, fine, waiting, unknown, unknown, illegal, illegal, illegal, fenced, unknown, fenced, illegal,
			},
			Stable: {
				fine, fine, fine, fine, unknown, unknown, illegal, illegal, illegal, fenced, unknown, fenced, illegal,
			},
		}},
		{"Fence", func(s *scene, id Identity) error { return s.fence(id) }, answers{
			Dead: nobody, Empty: nobody,
			// The rebalance may not have been heard of.
			PreparingRebalance: {
				fine, fine, fine, fine, unknown, unknown, illegal, illegal, illegal, fenced, unknown, fenced, illegal,
			},
			// Nobody in the scene has had an assignment yet.
			CompletingRebalance: {
				again, again, again, again, unknown, unknown, illegal, illegal, illegal, fenced, unknown, fenced, illegal,
			},
			Stable: {
				fine, fine, fine, fine, unknown, unknown, illegal, illegal, illegal, fenced, unknown, fenced, illegal,
			},
		}},
		{"Leave", func(s *scene, id Identity) error { return s.c.Leave(id.Group, id.MemberID, id.InstanceID) }, answers{
			Dead: nobody, Empty: nobody,
			PreparingRebalance:  {fine, fine, fine, fine, unknown, unknown, fine, fine, fine, fenced, unknown, fenced, fine},
			CompletingRebalance: {fine, fine, fine, fine, unknown, unknown, fine, fine, fine, fenced, unknown, fenced, fine},
			Stable:              {fine, fine, fine, fine, unknown, unknown, fine, fine, fine, fenced, unknown, fenced, fine},
		}},
	} {
		for state, want := range verb.want {
			for i, w := range identities {
				t.Run(verb.name+"/"+state.String()+"/"+w.name, func(t *testing.T) {
					onScene(t, state, func(s *scene) {
						before := s.describe()
						err := verb.ask(s, w.id(s))
						if want[i] == fine && err != nil || want[i] != fine && !errors.Is(err, want[i]) {
							s.Fatalf("%v, want %v", err, want[i])
						}
						if want[i] == fenced && !errors.Is(err, kafka.ErrFenced) {
							s.Fatalf("%v does not say that its life is over", err)
						}
						if after := s.describe(); err != nil && want[i] != waiting && !reflect.DeepEqual(before, after) {
							s.Fatalf("%+v\nwas %+v", after, before)
						}
					})
				})
			}
		}
	}
}

// E2: a Join is refused for the same reasons, and for a member that the group has no use for.
func TestWhoMayJoin(t *testing.T) {
	for name, tc := range map[string]struct {
		change func(s *scene, r *JoinRequest)
		want   *kafka.Error
		in     []State
	}{
		"unknown": {
			func(s *scene, r *JoinRequest) { r.MemberID = "nobody" }, unknown,
			[]State{Dead, Empty, PreparingRebalance, CompletingRebalance, Stable},
		},
		"unknown static": {func(s *scene, r *JoinRequest) {
			r.MemberID, r.InstanceID = "nobody", "j"
		}, unknown, []State{Dead, Empty, PreparingRebalance, CompletingRebalance, Stable}},
		"fenced": {func(s *scene, r *JoinRequest) {
			r.MemberID, r.InstanceID = "its last life", "i"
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
					s.wantErr(j.Err, tc.want)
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

// The bounds of a session are good ones, and do not bind local members.
func TestSessionTimeoutBounds(t *testing.T) {
	bubble(t, Options{}, func(b *fixture) {
		for i, d := range []time.Duration{MinSessionTimeout, MaxSessionTimeout, time.Millisecond} {
			a := b.remote("a")
			if i == 2 {
				a = b.local("a")
			}
			a.r.SessionTimeout = d
			testkit.Check(b, a.join().answer().Err)
			testkit.Check(b, a.leave())
		}
	})
}

// E2: without a member, offsets are committed only while the group has no members.
func TestFenceWithoutMember(t *testing.T) {
	for state, want := range map[State]*kafka.Error{
		Dead: fine, Empty: fine, PreparingRebalance: unknown, CompletingRebalance: unknown, Stable: unknown,
	} {
		t.Run(state.String(), func(t *testing.T) {
			onScene(t, state, func(s *scene) {
				err := s.fence(Identity{Group: groupName, Generation: -1})
				if want == fine && err != nil || want != fine && !errors.Is(err, want) {
					s.Fatalf("%v, want %v", err, want)
				}
				s.wantErr(s.fence(Identity{Generation: -1}), kafka.ErrInvalidGroup)
			})
		})
	}
}

// Remote transactions: clients of older protocols do not say who the member is, and a generation counts from its
// beginning. Whoever says who it is, is fenced.
func TestFenceOfForeignTransactions(t *testing.T) {
	for _, state := range []State{Dead, Empty, PreparingRebalance, CompletingRebalance, Stable} {
		t.Run(state.String(), func(t *testing.T) {
			onScene(t, state, func(s *scene) {
				ran := 0
				fence := func(id Identity) error { return s.c.FenceRemoteTxn(id, func() error { ran++; return nil }) }
				testkit.Check(s, fence(Identity{Group: groupName, Generation: -1}))
				want := 1
				if state == CompletingRebalance || state == Stable {
					testkit.Check(s, fence(s.of(s.remote)))
					want++
					old := s.of(s.remote)
					old.Generation--
					s.wantErr(fence(old), kafka.ErrIllegalGeneration)
				}
				s.wantErr(fence(Identity{Group: groupName, MemberID: "nobody", Generation: 1}), kafka.ErrUnknownMember)
				if ran != want {
					s.Fatalf("ran %d times, want %d", ran, want)
				}
			})
		})
	}
}

// E2: what fn returns is what Fence returns, and it has run once.
func TestFenceReturnsTheErrorOfWhatItGuards(t *testing.T) {
	onScene(t, Stable, func(s *scene) {
		reason := errors.New("reason")
		if err := s.c.Fence(s.of(s.remote), func() error { return reason }); err != reason {
			s.Fatal(err)
		}
	})
}

// E2: whatever protocol a Sync says it is for is the group's.
func TestSyncSaysTheProtocol(t *testing.T) {
	for _, state := range []State{CompletingRebalance, Stable} {
		onScene(t, state, func(s *scene) {
			for _, tc := range []struct {
				kind, protocol string
				want           error
			}{
				{"connect", "range", kafka.ErrInconsistentProtocol}, {ConsumerProtocol, "x", kafka.ErrInconsistentProtocol},
				{"", "x", kafka.ErrInconsistentProtocol}, {ConsumerProtocol, "range", nil},
			} {
				c := newCall[Synced](s.fixture, nil)
				s.c.Sync(SyncRequest{
					Identity: s.of(s.leader), ProtocolType: tc.kind, Protocol: tc.protocol, Assignments: map[string][]byte{},
				}, c.done)
				s.wantErr(c.answer().Err, tc.want)
			}
		})
	}
}

// E2: a local member may commit what it owns until the next generation has its assignment, whatever becomes of
// generations between that never have one; a remote one until the next generation begins.
func TestHowLongAGenerationLasts(t *testing.T) {
	bubble(t, Options{}, func(b *fixture) {
		a, f, n, m := b.local("a"), b.remote("f"), b.local("n"), b.local("m")
		b.stable(a, f)
		before := a.identity()
		remote := f.identity()
		n.join()
		b.wantErr(b.fence(before), nil)
		b.wantErr(b.fence(remote), nil)
		a.join()
		b.wantErr(b.fence(before), nil)
		f.join()
		b.wantState(CompletingRebalance, a, f, n)
		b.wantErr(b.fence(before), nil)
		b.wantErr(b.fence(remote), illegal)
		b.wantErr(a.fence(), again)
		b.wantErr(f.fence(), again)
		b.wantErr(n.fence(), again)
		joins := []*call[Joined]{m.join()} // the generation of three never has an assignment
		b.wantState(PreparingRebalance, a, f, n, m)
		b.wantErr(b.fence(before), nil)
		b.wantErr(b.fence(remote), illegal)
		for _, x := range []*actor{a, f, n} {
			joins = append(joins, x.join())
		}
		for _, j := range joins {
			testkit.Check(b, j.answer().Err)
		}
		b.wantErr(b.fence(before), nil)
		testkit.Check(b, b.leader(a, f, n, m).sync().answer().Err)
		b.wantState(Stable, a, f, n, m)
		b.wantErr(b.fence(before), illegal)
		testkit.Check(b, a.sync().answer().Err)
		b.wantErr(a.fence(), nil)
	})
}

// E1, E2: a member that has slept through a whole generation cannot commit what it owned before: that is somebody
// else's by now.
func TestNoCommitPastAGenerationThatWasMissed(t *testing.T) {
	bubble(t, Options{}, func(b *fixture) {
		lead, slow, n := b.local("lead"), b.local("slow"), b.local("n")
		b.stable(lead, slow)
		before := slow.identity()
		joins := []*call[Joined]{n.join(), slow.join(), lead.join()}
		for _, j := range joins {
			testkit.Check(b, j.answer().Err)
		}
		b.wantErr(b.fence(before), nil) // nobody has anything of it yet
		testkit.Check(b, lead.sync().answer().Err)
		testkit.Check(b, n.sync().answer().Err)
		b.wantErr(n.fence(), nil)
		b.wantErr(b.fence(before), illegal)
		// And the one after it begins, without slow having asked for its assignment.
		joins = []*call[Joined]{lead.join(), n.join(), slow.join()}
		b.wantErr(b.fence(before), illegal)
		for _, j := range joins {
			testkit.Check(b, j.answer().Err)
		}
		b.wantState(CompletingRebalance, lead, slow, n)
		b.wantErr(b.fence(before), illegal)
		b.wantErr(n.fence(), again)
	})
}
