package stream_test

import (
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/testkit"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/streamtest"
)

var assignors = map[string]func() stream.Assignor{
	"range": stream.RangeAssignor, "round robin": stream.RoundRobinAssignor, "sticky": stream.StickyAssignor,
	"cooperative sticky": stream.CooperativeStickyAssignor,
}

// E1: members that know only eager assignors and such that know both agree on one that is shared.
func TestMembersWithDifferentAssignorsAgree(t *testing.T) {
	streamtest.Run(t, func(t *testing.T, eng *stream.Engine) {
		create(t, eng, "a", 12)
		both := []stream.Assignor{stream.CooperativeStickyAssignor(), stream.RoundRobinAssignor(), stream.RangeAssignor()}
		ms := []*member{
			newMember(t, eng, stream.ConsumerConfig{Assignors: both}),
			newMember(t, eng, stream.ConsumerConfig{Assignors: both[:2]}),
			newMember(t, eng, stream.ConsumerConfig{Assignors: both}),
		}
		settle(t, eng, ms...)
		testkit.Eq(t, "assignor", groupOf(t, eng).Assignor, "cooperative-sticky")
		owners(t, ms, 4, 4)
		late := newMember(t, eng, stream.ConsumerConfig{Assignors: both[1:2]})
		ms = append(ms, late)
		settle(t, eng, ms...)
		testkit.Eq(t, "assignor", groupOf(t, eng).Assignor, "roundrobin")
		testkit.Eq(t, "owned", len(owners(t, ms, 3, 3)), 12)

		stranger := newMember(t, eng, stream.ConsumerConfig{Assignors: both[2:], MaxWait: time.Minute})
		for range 2 {
			_, err := stranger.Poll(t.Context(), 1)
			wantErr(t, err, stream.ErrInconsistentProtocol)
			settle(t, eng, ms...)
			owners(t, ms, 3, 3)
		}
		testkit.Check(t, ms[1].Close(t.Context()))
		testkit.Check(t, late.Close(t.Context()))
		ms = []*member{ms[0], ms[2]}
		settle(t, eng, ms...)
		ms = append(ms, stranger) // now there is one that all know
		settle(t, eng, ms...)
		testkit.Eq(t, "assignor", groupOf(t, eng).Assignor, "range")
		testkit.Eq(t, "owned", len(owners(t, ms, 4, 4)), 12)
	})
}

// wantClosed is wantErr for ErrClosed on goroutines other than the test's own.
func wantClosed(t testing.TB, err error) {
	t.Helper()
	if !isClosed(err) {
		t.Errorf("error %v, want ErrClosed", err)
	}
}

// E5: a group is brought from an eager to a cooperative assignor member by member: nothing is lost, nobody stands
// still, and each partition has one owner all the time.
func TestRollingRestartFromEagerToCooperative(t *testing.T) {
	streamtest.Run(t, func(t *testing.T, eng *stream.Engine) {
		create(t, eng, "a", 12)
		steps := [][]stream.Assignor{
			{stream.RangeAssignor()},
			{stream.CooperativeStickyAssignor(), stream.RangeAssignor()},
			{stream.CooperativeStickyAssignor()},
		}
		var all []stream.Record
		ms := make([]*member, 4)
		start := func(i int, as []stream.Assignor) {
			ms[i] = newMember(t, eng, stream.ConsumerConfig{Assignors: as})
			ms[i].all = &all
		}
		for i := range ms {
			start(i, steps[0])
		}
		settle(t, eng, ms...)
		begin, n := time.Now(), 0
		write := func() {
			for _, p := range partitionsOf("a", 0, 12) {
				fill(t, eng, p, n, n+3)
			}
			n += 3
		}
		for _, to := range steps[1:] {
			for i := range ms {
				write()
				for _, m := range ms {
					m.turn(t) // all have records in hand when one goes
				}
				testkit.Check(t, ms[i].Close(t.Context()))
				start(i, to)
				write()
				settle(t, eng, ms...)
				owners(t, ms, 3, 3)
				for p, vs := range byPartition(all) {
					testkit.Eq(t, p.String(), vs, numbers(0, n))
				}
			}
		}
		testkit.Eq(t, "assignor", groupOf(t, eng).Assignor, "cooperative-sticky")
		testkit.Eq(t, "time that has passed", time.Since(begin), 0)
		// And now nobody gives up what stays.
		late := newMember(t, eng, stream.ConsumerConfig{Assignors: steps[2]})
		before := ms[0].Assignment()
		late.turn(t)
		ms[0].turn(t)
		testkit.Eq(t, "kept while the rebalance goes on", ms[0].Assignment(), before)
	})
}

// A partition that an assignor of the user's own gives to several members is read by all of them.
func TestOwnAssignorGivesAPartitionToSeveralMembers(t *testing.T) {
	for _, cooperative := range []bool{false, true} {
		t.Run(fmt.Sprint("cooperative ", cooperative), func(t *testing.T) {
			streamtest.Run(t, func(t *testing.T, eng *stream.Engine) {
				create(t, eng, "a", 2)
				all := ownAssignor{cooperative,
					func(ms []stream.GroupMember, partitions map[string]int32) map[string][]stream.TopicPartition {
						out := map[string][]stream.TopicPartition{}
						for _, m := range ms {
							out[m.ID] = partitionsOf("a", 0, partitions["a"])
						}
						return out
					}}
				var ms []*member
				for i := range 3 {
					ms = append(ms, newListener(t, eng, stream.ConsumerConfig{Assignors: []stream.Assignor{all}, ManualCommit: true}))
					settle(t, eng, ms...)
					fill(t, eng, tp("a", 0), i, i+1)
					settle(t, eng, ms...)
					for _, m := range ms {
						testkit.Eq(t, "assignment", m.Assignment(), partitionsOf("a", 0, 2))
					}
				}
				if cooperative {
					// Nobody has given anything up, so nobody has read anything twice.
					for i, m := range ms {
						testkit.Eq(t, fmt.Sprint("heard by ", i), m.news(), []string{"assigned [a-0 a-1]"})
						testkit.Eq(t, fmt.Sprint("read by ", i), m.read(), numbers(0, 3))
					}
				}
			})
		})
	}
}

// An assignor may answer with nonsense: unknown members, topics and partitions are passed over, what nobody is given
// nobody has, and the group goes on.
func TestOwnAssignorThatAnswersNonsense(t *testing.T) {
	for name, answer := range map[string]func(id string) map[string][]stream.TopicPartition{
		"nothing": func(string) map[string][]stream.TopicPartition { return nil },
		"somebody else": func(string) map[string][]stream.TopicPartition {
			return map[string][]stream.TopicPartition{"x": {tp("a", 0)}}
		},
		"strange partitions": func(id string) map[string][]stream.TopicPartition {
			return map[string][]stream.TopicPartition{id: {tp("b", 0), tp("a", 7), tp("a", -1)}}
		},
	} {
		t.Run(name, func(t *testing.T) {
			streamtest.Run(t, func(t *testing.T, eng *stream.Engine) {
				create(t, eng, "a", 2)
				own := ownAssignor{true, func(ms []stream.GroupMember, _ map[string]int32) map[string][]stream.TopicPartition {
					return answer(ms[0].ID)
				}}
				m := newMember(t, eng, stream.ConsumerConfig{Assignors: []stream.Assignor{own, stream.RangeAssignor()}})
				settle(t, eng, m)
				testkit.Eq(t, "assignment", len(m.Assignment()), 0)
				testkit.Eq(t, "explained", explained(t, eng, tp("a", 0), nil), "no member has it; caught up")
				better := newMember(t, eng, stream.ConsumerConfig{Assignors: []stream.Assignor{stream.RangeAssignor()}})
				settle(t, eng, m, better)
				owners(t, []*member{m, better}, 1, 1)
			})
		})
	}
}

// A panic in an assignor is an error of the leader's poll. Nothing crashes, and the group recovers when the assignor
// does.
func TestAssignorThatPanics(t *testing.T) {
	streamtest.Run(t, func(t *testing.T, eng *stream.Engine) {
		create(t, eng, "a", 4)
		fill(t, eng, tp("a", 0), 0, 3)
		bad := true
		own := ownAssignor{true, func(ms []stream.GroupMember, partitions map[string]int32) map[string][]stream.TopicPartition {
			if bad {
				panic("on purpose")
			}
			return stream.CooperativeStickyAssignor().Assign(ms, partitions)
		}}
		c := stream.ConsumerConfig{Assignors: []stream.Assignor{own}}
		ms := []*member{newMember(t, eng, c), newMember(t, eng, c)}
		failed := 0
		for range 4 {
			for _, m := range ms {
				if _, err := m.Poll(t.Context(), 0); err != nil {
					wantErr(t, err, stream.ErrInconsistentProtocol)
					containsAll(t, err, "on purpose", "own")
					failed++
				}
			}
		}
		if failed < 2 {
			t.Errorf("%d polls failed", failed)
		}
		bad = false
		settle(t, eng, ms...)
		owners(t, ms, 2, 2)
		testkit.Eq(t, "read", sortedValues(ms[0].read(), ms[1].read()), numbers(0, 3))
		// A group that works goes on when the leader's assignor panics later.
		bad = true
		third := newMember(t, eng, stream.ConsumerConfig{Assignors: []stream.Assignor{own}})
		ms = append(ms, third)
		for range 3 {
			for _, m := range ms {
				_, _ = m.Poll(t.Context(), 0)
			}
		}
		bad = false
		settle(t, eng, ms...)
		testkit.Eq(t, "owned", len(owners(t, ms, 1, 2)), 4)
	})
}

type ownAssignor struct {
	cooperative bool
	assign      func(ms []stream.GroupMember, partitions map[string]int32) map[string][]stream.TopicPartition
}

func (ownAssignor) Name() string        { return "own" }
func (a ownAssignor) Cooperative() bool { return a.cooperative }
func (a ownAssignor) Assign(ms []stream.GroupMember, partitions map[string]int32) map[string][]stream.TopicPartition {
	return a.assign(ms, partitions)
}

// E1: a leader whose assignor fails in a rebalance is out of the group, and others get what it had. It hears that it
// has lost everything before anybody else has it, reads and commits none of it, and can join again.
func TestLeaderWhoseAssignorFailsIsOut(t *testing.T) {
	for _, cooperative := range []bool{true, false} {
		t.Run(fmt.Sprint("cooperative ", cooperative), func(t *testing.T) {
			streamtest.Run(t, func(t *testing.T, eng *stream.Engine) {
				create(t, eng, "a", 4)
				bad := false
				own := func(fails bool) stream.ConsumerConfig {
					return stream.ConsumerConfig{ManualCommit: true, Assignors: []stream.Assignor{ownAssignor{cooperative,
						func(ms []stream.GroupMember, partitions map[string]int32) map[string][]stream.TopicPartition {
							if bad && fails {
								panic("on purpose")
							}
							return stream.CooperativeStickyAssignor().Assign(ms, partitions)
						}}}}
				}
				leader := newListener(t, eng, own(true))
				settle(t, eng, leader)
				testkit.Eq(t, "heard", leader.news(), []string{"assigned [a-0 a-1 a-2 a-3]"})
				for _, p := range partitionsOf("a", 0, 4) {
					fill(t, eng, p, 0, 5)
				}
				testkit.Eq(t, "read", len(leader.turn(t)), 20)
				bad = true
				other := newMember(t, eng, own(false))
				testkit.Eq(t, "the other one has", other.Assignment(), nil)
				_, err := leader.Poll(t.Context(), 0)
				wantErr(t, err, stream.ErrInconsistentProtocol)
				containsAll(t, err, "on purpose")
				testkit.Eq(t, "the leader has", leader.Assignment(), nil)
				testkit.Eq(t, "member", leader.Group().MemberID, "")
				wantErr(t, leader.Commit(t.Context()), stream.ErrUnknownMember)
				settle(t, eng, other)
				testkit.Eq(t, "the other one has", other.Assignment(), partitionsOf("a", 0, 4))
				testkit.Eq(t, "and reads", len(other.read()), 20) // nothing was committed
				bad = false
				for _, p := range partitionsOf("a", 0, 4) {
					fill(t, eng, p, 5, 6)
				}
				rs, err := leader.Poll(t.Context(), 0) // joins again
				testkit.Check(t, err)
				testkit.Eq(t, "read by who has nothing", values(rs), []string{})
				heard := []string{"lost [a-0 a-1 a-2 a-3]"}
				if !cooperative { // it has given up everything for the rebalance
					heard = []string{"revoked [a-0 a-1 a-2 a-3]"}
				}
				testkit.Eq(t, "heard", leader.news(), heard)
				settle(t, eng, leader, other)
				owners(t, []*member{leader, other}, 2, 2)
			})
		})
	}
}

// StickyAssignor lets members keep as much as can be, also when a rebalance for which they have given up everything is
// overtaken by another one before anybody has an assignment.
func TestStickyMembersKeepWhatTheyHadAcrossRebalances(t *testing.T) {
	for overtaken := range 3 {
		t.Run(fmt.Sprint("overtaken ", overtaken, " times"), func(t *testing.T) {
			streamtest.Run(t, func(t *testing.T, eng *stream.Engine) {
				create(t, eng, "a", 60)
				sticky := func() *member {
					return newMember(t, eng, stream.ConsumerConfig{Assignors: []stream.Assignor{stream.StickyAssignor()}})
				}
				ms := []*member{sticky(), sticky()}
				var leave []*member
				for range overtaken {
					leave = append(leave, sticky())
				}
				settle(t, eng, append(ms, leave...)...)
				had := [][]stream.TopicPartition{ms[0].Assignment(), ms[1].Assignment()}
				ms = append(ms, sticky())
				for i, x := range leave {
					for _, m := range append(ms, leave[i+1:]...) {
						m.turn(t)
					}
					testkit.Check(t, x.Close(t.Context())) // now all have joined, and who leads does not poll
					testkit.Eq(t, "state", groupOf(t, eng).State, "CompletingRebalance")
					ms = append(ms, sticky())
				}
				settle(t, eng, ms...)
				share := 60 / len(ms)
				owners(t, ms, share, share)
				for i, tps := range had {
					kept := 0
					for _, p := range ms[i].Assignment() {
						if slices.Contains(tps, p) {
							kept++
						}
					}
					testkit.Eq(t, fmt.Sprint("kept by ", i), kept, share)
				}
			})
		})
	}
}
