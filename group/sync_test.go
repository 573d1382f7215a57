package group

import (
	"errors"
	"reflect"
	"runtime"
	"testing"
	"testing/synctest"

	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/test/kit"
)

// A scene is a group in some state: a leader, a dynamic follower and a static one.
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
			kit.Check(s, a.leave())
		}
	}},
	{PreparingRebalance, func(s *scene) {
		s.stable(s.leader, s.remote, s.static)
		s.steady("n").join()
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
			s := &scene{
				fixture: b, leader: b.steady("leader"), remote: b.remote("remote"), static: b.remote("static").withInstanceID("i"),
			}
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

// identities lists the senders that a request may claim.
var identities = []struct {
	name string
	id   func(s *scene) Identity
}{
	{"right", func(s *scene) Identity { return s.of(s.remote) }},
	{"right static", func(s *scene) Identity { return s.of(s.static) }},
	{"right leader", func(s *scene) Identity { return s.of(s.leader) }},
	{"static without its instance id", func(s *scene) Identity { id := s.of(s.static); id.InstanceID = ""; return id }},
	{"unknown", func(s *scene) Identity { id := s.of(s.remote); id.MemberID = "unknown"; return id }},
	{"none", func(s *scene) Identity { id := s.of(s.remote); id.MemberID = ""; return id }},
	{"stale", func(s *scene) Identity { id := s.of(s.remote); id.Generation--; return id }},
	{"future", func(s *scene) Identity { id := s.of(s.remote); id.Generation++; return id }},
	{"no generation", func(s *scene) Identity { id := s.of(s.remote); id.Generation = -1; return id }},
	{"fenced", func(s *scene) Identity { id := s.of(s.static); id.MemberID = "old instance"; return id }},
	{"another instance", func(s *scene) Identity { id := s.of(s.remote); id.InstanceID = "j"; return id }},
	{"another's instance", func(s *scene) Identity { id := s.of(s.remote); id.InstanceID = "i"; return id }},
	{"stale leader", func(s *scene) Identity { id := s.of(s.leader); id.Generation--; return id }},
}

// of returns the identity of a member of the scene.
func (s *scene) of(a *actor) Identity {
	id := Identity{Group: groupName, MemberID: a.r.MemberID, InstanceID: a.r.InstanceID, Generation: s.generation}
	if id.MemberID == "" { // there is no group
		id.MemberID = "unknown"
	}
	return id
}

// Short names for responses.
var (
	unknown = kafka.ErrUnknownMember
	illegal = kafka.ErrIllegalGeneration
	fenced  = kafka.ErrFencedInstance
	again   = kafka.ErrRebalance
	fine    = (*kafka.Error)(nil)
	waiting = &kafka.Error{} // no answer yet
)

// answers holds, by state, the expected response for each of identities.
type answers map[State][]*kafka.Error

var allUnknown = []*kafka.Error{
	unknown, unknown, unknown, unknown, unknown, unknown, unknown, unknown, unknown, unknown, unknown, unknown, unknown,
}

// A stale generation, an unknown member or a fenced instance cannot heartbeat, sync or commit in any state. A refused
// request changes nothing (E2).
func TestWhichMembersAreAnswered(t *testing.T) {
	kit.Slow(t)
	for _, verb := range []struct {
		name string
		ask  func(s *scene, id Identity) error // kafka.ErrTimeout: no answer yet
		want answers
	}{
		{"Heartbeat", func(s *scene, id Identity) error { return s.c.Heartbeat(id) }, answers{
			Dead: allUnknown, Empty: allUnknown,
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
			Dead: allUnknown, Empty: allUnknown,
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
			Dead: allUnknown, Empty: allUnknown,
			// The member may not know of the rebalance yet.
			PreparingRebalance: {
				fine, fine, fine, fine, unknown, unknown, illegal, illegal, illegal, fenced, unknown, fenced, illegal,
			},
			// No member of the scene has had an assignment yet.
			CompletingRebalance: {
				again, again, again, again, unknown, unknown, illegal, illegal, illegal, fenced, unknown, fenced, illegal,
			},
			Stable: {
				fine, fine, fine, fine, unknown, unknown, illegal, illegal, illegal, fenced, unknown, fenced, illegal,
			},
		}},
		{"Leave", func(s *scene, id Identity) error { return s.c.Leave(id.Group, id.MemberID, id.InstanceID) }, answers{
			Dead: allUnknown, Empty: allUnknown,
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
							s.Fatalf("%v does not say that the instance is fenced", err)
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

// Without a member, offsets are committed only while the group has no members (E2).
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
				kit.Is(s, s.fence(Identity{Generation: -1}), kafka.ErrInvalidGroup)
			})
		})
	}
}

// An external transaction may commit offsets without a member id, as older clients do, and from the start of a generation.
// A caller that does send an identity is checked (E2).
func TestFenceOfRemoteTransactions(t *testing.T) {
	for _, state := range []State{Dead, Empty, PreparingRebalance, CompletingRebalance, Stable} {
		t.Run(state.String(), func(t *testing.T) {
			onScene(t, state, func(s *scene) {
				ran := 0
				fence := func(id Identity) error { return s.c.FenceRemoteTxn(id, nil, func() error { ran++; return nil }) }
				kit.Check(s, fence(Identity{Group: groupName, Generation: -1}))
				want := 1
				if state == CompletingRebalance || state == Stable {
					kit.Check(s, fence(s.of(s.remote)))
					want++
					old := s.of(s.remote)
					old.Generation--
					kit.Is(s, fence(old), kafka.ErrIllegalGeneration)
				}
				kit.Is(s, fence(Identity{Group: groupName, MemberID: "unknown", Generation: 1}), kafka.ErrUnknownMember)
				if ran != want {
					s.Fatalf("ran %d times, want %d", ran, want)
				}
			})
		})
	}
}

// Fence runs fn once and returns its error (E2).
func TestFenceReturnsTheErrorOfWhatItGuards(t *testing.T) {
	onScene(t, Stable, func(s *scene) {
		reason := errors.New("reason")
		if err := s.c.Fence(s.of(s.remote), nil, func() error { return reason }); err != reason {
			s.Fatal(err)
		}
	})
}

// The protocol named in a Sync must be the group's (E2).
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
				kit.Is(s, c.answer().Err, tc.want)
			}
		})
	}
}

// A classic member may commit until the next generation starts (E2).
func TestHowLongAGenerationLasts(t *testing.T) {
	bubble(t, Options{}, func(b *fixture) {
		a, f, n, m := b.steady("a"), b.remote("f"), b.steady("n"), b.steady("m")
		b.stable(a, f)
		before := a.identity()
		remote := f.identity()
		n.join()
		kit.Is(b, b.fence(before), nil)
		kit.Is(b, b.fence(remote), nil)
		a.join()
		kit.Is(b, b.fence(before), nil)
		f.join()
		b.wantState(CompletingRebalance, a, f, n)
		kit.Is(b, b.fence(remote), illegal)
		kit.Is(b, a.fence(), again)
		kit.Is(b, f.fence(), again)
		kit.Is(b, n.fence(), again)
		joins := []*call[Joined]{m.join()} // the generation of three never has an assignment
		b.wantState(PreparingRebalance, a, f, n, m)
		kit.Is(b, b.fence(remote), illegal)
		for _, x := range []*actor{a, f, n} {
			joins = append(joins, x.join())
		}
		for _, j := range joins {
			kit.Check(b, j.answer().Err)
		}
		kit.Check(b, a.sync().answer().Err)
		b.wantState(Stable, a, f, n, m)
		kit.Is(b, b.fence(before), illegal)
		kit.Check(b, a.sync().answer().Err)
		kit.Is(b, a.fence(), nil)
	})
}

// A member that missed a whole generation cannot commit its old partitions, which have other owners by now (E1, E2).
func TestNoCommitPastAGenerationThatWasMissed(t *testing.T) {
	bubble(t, Options{}, func(b *fixture) {
		lead, slow, n := b.steady("lead"), b.steady("slow"), b.steady("n")
		b.stable(lead, slow)
		before := slow.identity()
		joins := []*call[Joined]{n.join(), slow.join(), lead.join()}
		for _, j := range joins {
			kit.Check(b, j.answer().Err)
		}
		kit.Check(b, lead.sync().answer().Err)
		kit.Check(b, n.sync().answer().Err)
		kit.Is(b, n.fence(), nil)
		kit.Is(b, b.fence(before), illegal)
		// And the one after it begins, without slow having asked for its assignment.
		joins = []*call[Joined]{lead.join(), n.join(), slow.join()}
		kit.Is(b, b.fence(before), illegal)
		for _, j := range joins {
			kit.Check(b, j.answer().Err)
		}
		b.wantState(CompletingRebalance, lead, slow, n)
		kit.Is(b, b.fence(before), illegal)
		kit.Is(b, n.fence(), again)
	})
}

// The group stays locked while Fence runs its function, even if it has no members.
func TestNothingHappensWhileFenceRuns(t *testing.T) {
	for _, sc := range scenes {
		if sc.state != Dead && sc.state != Empty && sc.state != Stable {
			continue
		}
		t.Run(sc.state.String(), func(t *testing.T) {
			onScene(t, sc.state, func(s *scene) {
				id := s.of(s.remote)
				if sc.state != Stable {
					id = Identity{Group: groupName, Generation: -1}
				}
				entered := make(chan struct{})
				n := s.steady("n")
				joins := newCall[Joined](s.fixture, nil)
				err := s.c.Fence(id, nil, func() error {
					go func() {
						s.c.Join(n.r, joins.done)
						close(entered)
					}()
					for range 1000 {
						runtime.Gosched()
						select {
						case <-entered:
							s.Error("a member has joined")
							return nil
						default:
						}
					}
					return nil
				})
				kit.Check(s, err)
				<-entered
				synctest.Wait()
			})
		})
	}
}

// Every Sync returns what the leader first sent for the member. Assignments from followers, and the leader's second,
// are ignored.
func TestAssignmentIsTheLeaders(t *testing.T) {
	bubble(t, Options{}, func(b *fixture) {
		leader, f, n := b.steady("leader"), b.remote("f"), b.steady("n")
		b.joinAll(leader, f, n)
		send := func(a *actor, what string) *call[Synced] {
			c := newCall[Synced](b, nil)
			as := map[string][]byte{"unknown": []byte("x"), n.r.MemberID: nil}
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
