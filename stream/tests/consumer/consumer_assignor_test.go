package consumer_test

import (
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/internal/test/rig"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/streamtest"
)

var assignors = map[string]func() stream.Assignor{
	"range": stream.RangeAssignor, "round robin": stream.RoundRobinAssignor, "sticky": stream.StickyAssignor,
	"cooperative sticky": stream.CooperativeStickyAssignor,
}

// Members with only eager assignors and members with both kinds agree on a common one (E1).
func TestMembersWithDifferentAssignorsAgree(t *testing.T) {
	streamtest.Run(t, func(t *testing.T, eng *stream.Engine) {
		rig.Create(t, eng, "a", 12)
		both := []stream.Assignor{stream.CooperativeStickyAssignor(), stream.RoundRobinAssignor(), stream.RangeAssignor()}
		ms := []*rig.GroupMember{
			rig.NewMember(t, eng, stream.ConsumerConfig{Assignors: both}),
			rig.NewMember(t, eng, stream.ConsumerConfig{Assignors: both[:2]}),
			rig.NewMember(t, eng, stream.ConsumerConfig{Assignors: both}),
		}
		rig.PollUntilStable(t, eng, ms...)
		kit.Eq(t, "assignor", rig.GroupOf(t, eng).Assignor, "cooperative-sticky")
		owners(t, ms, 4, 4)
		late := rig.NewMember(t, eng, stream.ConsumerConfig{Assignors: both[1:2]})
		ms = append(ms, late)
		rig.PollUntilStable(t, eng, ms...)
		kit.Eq(t, "assignor", rig.GroupOf(t, eng).Assignor, "roundrobin")
		kit.Eq(t, "owned", len(owners(t, ms, 3, 3)), 12)

		stranger := rig.NewMember(t, eng, stream.ConsumerConfig{Assignors: both[2:], MaxWait: time.Minute})
		for range 2 {
			_, err := stranger.Poll(t.Context(), 1)
			kit.Is(t, err, stream.ErrInconsistentProtocol)
			rig.PollUntilStable(t, eng, ms...)
			owners(t, ms, 3, 3)
		}
		kit.Check(t, ms[1].Close(t.Context()))
		kit.Check(t, late.Close(t.Context()))
		ms = []*rig.GroupMember{ms[0], ms[2]}
		rig.PollUntilStable(t, eng, ms...)
		ms = append(ms, stranger) // now all members share an assignor
		rig.PollUntilStable(t, eng, ms...)
		kit.Eq(t, "assignor", rig.GroupOf(t, eng).Assignor, "range")
		kit.Eq(t, "owned", len(owners(t, ms, 4, 4)), 12)
	})
}

// A group migrates from an eager to a cooperative assignor one member at a time. No record is lost, no member stalls,
// and each partition always has one owner (E5).
func TestRollingRestartFromEagerToCooperative(t *testing.T) {
	streamtest.Run(t, func(t *testing.T, eng *stream.Engine) {
		rig.Create(t, eng, "a", 12)
		steps := [][]stream.Assignor{
			{stream.RangeAssignor()},
			{stream.CooperativeStickyAssignor(), stream.RangeAssignor()},
			{stream.CooperativeStickyAssignor()},
		}
		var all []stream.Record
		ms := make([]*rig.GroupMember, 4)
		start := func(i int, as []stream.Assignor) {
			ms[i] = rig.NewMember(t, eng, stream.ConsumerConfig{Assignors: as})
			ms[i].All = &all
		}
		for i := range ms {
			start(i, steps[0])
		}
		rig.PollUntilStable(t, eng, ms...)
		begin, n := time.Now(), 0
		write := func() {
			for _, p := range rig.PartitionsOf("a", 0, 12) {
				rig.Fill(t, eng, p, n, n+3)
			}
			n += 3
		}
		for _, to := range steps[1:] {
			for i := range ms {
				write()
				for _, m := range ms {
					m.PollOnce(t) // all members are processing records when one leaves
				}
				kit.Check(t, ms[i].Commit(t.Context()))
				kit.Check(t, ms[i].Close(t.Context()))
				start(i, to)
				write()
				rig.PollUntilStable(t, eng, ms...)
				owners(t, ms, 3, 3)
				for p, vs := range byPartition(all) {
					kit.Eq(t, p.String(), vs, rig.Numbers(0, n))
				}
			}
		}
		kit.Eq(t, "assignor", rig.GroupOf(t, eng).Assignor, "cooperative-sticky")
		kit.Eq(t, "time that has passed", time.Since(begin), 0)
		// Now no member revokes a partition that it keeps.
		late := rig.NewMember(t, eng, stream.ConsumerConfig{Assignors: steps[2]})
		before := ms[0].Assignment()
		late.PollOnce(t)
		ms[0].PollOnce(t)
		if kept := ms[0].Assignment(); len(kept) < 2 || !slices.Equal(kept, before[:len(kept)]) {
			t.Errorf("of %v it has kept %v", before, kept)
		}
	})
}

// If a custom assignor gives a partition to several members, all of them read it.
func TestOwnAssignorGivesAPartitionToSeveralMembers(t *testing.T) {
	for _, cooperative := range []bool{false, true} {
		t.Run(fmt.Sprint("cooperative ", cooperative), func(t *testing.T) {
			streamtest.Run(t, func(t *testing.T, eng *stream.Engine) {
				rig.Create(t, eng, "a", 2)
				all := ownAssignor{cooperative,
					func(ms []stream.GroupMember, partitions map[string]int32) map[string][]stream.TopicPartition {
						out := map[string][]stream.TopicPartition{}
						for _, m := range ms {
							out[m.ID] = rig.PartitionsOf("a", 0, partitions["a"])
						}
						return out
					}}
				var ms []*rig.GroupMember
				for i := range 3 {
					ms = append(ms, newListener(t, eng, stream.ConsumerConfig{Assignors: []stream.Assignor{all}, ManualCommit: true}))
					rig.PollUntilStable(t, eng, ms...)
					rig.Fill(t, eng, rig.TP("a", 0), i, i+1)
					rig.PollUntilStable(t, eng, ms...)
					for _, m := range ms {
						kit.Eq(t, "assignment", m.Assignment(), rig.PartitionsOf("a", 0, 2))
					}
				}
				if cooperative {
					// Nothing was revoked, so nothing was read twice.
					for i, m := range ms {
						kit.Eq(t, fmt.Sprint("heard by ", i), m.ListenerEvents(), []string{"assigned [a-0 a-1]"})
						kit.Eq(t, fmt.Sprint("read by ", i), m.Read(), rig.Numbers(0, 3))
					}
				}
			})
		})
	}
}

// The group survives an invalid assignment. Unknown members, topics and partitions are ignored, and unassigned
// partitions have no owner.
func TestOwnAssignorThatAnswersNonsense(t *testing.T) {
	for name, answer := range map[string]func(id string) map[string][]stream.TopicPartition{
		"nothing": func(string) map[string][]stream.TopicPartition { return nil },
		"another member": func(string) map[string][]stream.TopicPartition {
			return map[string][]stream.TopicPartition{"x": {rig.TP("a", 0)}}
		},
		"strange partitions": func(id string) map[string][]stream.TopicPartition {
			return map[string][]stream.TopicPartition{id: {rig.TP("b", 0), rig.TP("a", 7), rig.TP("a", -1)}}
		},
	} {
		t.Run(name, func(t *testing.T) {
			streamtest.Run(t, func(t *testing.T, eng *stream.Engine) {
				rig.Create(t, eng, "a", 2)
				own := ownAssignor{true, func(ms []stream.GroupMember, _ map[string]int32) map[string][]stream.TopicPartition {
					return answer(ms[0].ID)
				}}
				m := rig.NewMember(t, eng, stream.ConsumerConfig{Assignors: []stream.Assignor{own, stream.RangeAssignor()}})
				rig.PollUntilStable(t, eng, m)
				kit.Eq(t, "assignment", len(m.Assignment()), 0)
				kit.Eq(t, "explained", rig.Explained(t, eng, rig.TP("a", 0), nil), "no member has it; caught up")
				better := rig.NewMember(t, eng, stream.ConsumerConfig{Assignors: []stream.Assignor{stream.RangeAssignor()}})
				rig.PollUntilStable(t, eng, m, better)
				owners(t, []*rig.GroupMember{m, better}, 1, 1)
			})
		})
	}
}

// A panic in an assignor is an error of the poll that runs it. Nothing crashes, and the group recovers when the assignor
// does.
func TestAssignorThatPanics(t *testing.T) {
	streamtest.Run(t, func(t *testing.T, eng *stream.Engine) {
		rig.Create(t, eng, "a", 4)
		rig.Fill(t, eng, rig.TP("a", 0), 0, 3)
		bad := true
		own := ownAssignor{true, func(ms []stream.GroupMember, partitions map[string]int32) map[string][]stream.TopicPartition {
			if bad {
				panic("on purpose")
			}
			return stream.CooperativeStickyAssignor().Assign(ms, partitions)
		}}
		c := stream.ConsumerConfig{Assignors: []stream.Assignor{own}}
		ms := []*rig.GroupMember{rig.NewMember(t, eng, c), rig.NewMember(t, eng, c)}
		failed := 0
		for range 4 {
			for _, m := range ms {
				if _, err := m.Poll(t.Context(), 0); err != nil {
					kit.Is(t, err, stream.ErrInconsistentProtocol)
					kit.Contains(t, err.Error(), "on purpose", "own")
					failed++
				}
			}
		}
		if failed < 2 {
			t.Errorf("%d polls failed", failed)
		}
		bad = false
		rig.PollUntilStable(t, eng, ms...)
		owners(t, ms, 2, 2)
		kit.Eq(t, "read", sortedValues(ms[0].Read(), ms[1].Read()), rig.Numbers(0, 3))
		// A group that works continues when the assignor panics later.
		bad = true
		third := rig.NewMember(t, eng, stream.ConsumerConfig{Assignors: []stream.Assignor{own}})
		ms = append(ms, third)
		for range 3 {
			for _, m := range ms {
				_, _ = m.Poll(t.Context(), 0)
			}
		}
		bad = false
		rig.PollUntilStable(t, eng, ms...)
		kit.Eq(t, "owned", len(owners(t, ms, 1, 2)), 4)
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

// A member whose assignor fails in a rebalance is removed from the group. It learns of the loss before other members
// get its partitions, neither reads nor commits them, and can rejoin (E1).
func TestMemberWhoseAssignorFailsIsOut(t *testing.T) {
	for _, cooperative := range []bool{true, false} {
		t.Run(fmt.Sprint("cooperative ", cooperative), func(t *testing.T) {
			streamtest.Run(t, func(t *testing.T, eng *stream.Engine) {
				rig.Create(t, eng, "a", 4)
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
				failing := newListener(t, eng, own(true))
				rig.PollUntilStable(t, eng, failing)
				kit.Eq(t, "heard", failing.ListenerEvents(), []string{"assigned [a-0 a-1 a-2 a-3]"})
				for _, p := range rig.PartitionsOf("a", 0, 4) {
					rig.Fill(t, eng, p, 0, 5)
				}
				kit.Eq(t, "read", len(failing.PollOnce(t)), 20)
				bad = true
				other := rig.NewMember(t, eng, own(false))
				kit.Check(t, failing.Subscribe("a", "b")) // its next poll runs the assignor
				kit.Eq(t, "the other one has", other.Assignment(), nil)
				_, err := failing.Poll(t.Context(), 0)
				kit.Is(t, err, stream.ErrInconsistentProtocol)
				kit.Contains(t, err.Error(), "on purpose")
				kit.Eq(t, "it has", failing.Assignment(), nil)
				kit.Eq(t, "member", failing.Group().MemberID, "")
				kit.Is(t, failing.Commit(t.Context()), stream.ErrUnknownMember)
				rig.PollUntilStable(t, eng, other)
				kit.Eq(t, "the other one has", other.Assignment(), rig.PartitionsOf("a", 0, 4))
				kit.Eq(t, "and reads", len(other.Read()), 20) // nothing was committed
				bad = false
				for _, p := range rig.PartitionsOf("a", 0, 4) {
					rig.Fill(t, eng, p, 5, 6)
				}
				rs, err := failing.Poll(t.Context(), 0) // joins again
				kit.Check(t, err)
				kit.Eq(t, "read by the member without partitions", rig.Values(rs), []string{})
				kit.Eq(t, "heard", failing.ListenerEvents(), []string{"lost [a-0 a-1 a-2 a-3]"})
				rig.PollUntilStable(t, eng, failing, other)
				owners(t, []*rig.GroupMember{failing, other}, 2, 2)
			})
		})
	}
}

// StickyAssignor moves as few partitions as possible, even if the group changes again before all members have polled.
func TestStickyMembersKeepWhatTheyHadAcrossRebalances(t *testing.T) {
	for overtaken := range 3 {
		t.Run(fmt.Sprint("overtaken ", overtaken, " times"), func(t *testing.T) {
			streamtest.Run(t, func(t *testing.T, eng *stream.Engine) {
				rig.Create(t, eng, "a", 60)
				sticky := func() *rig.GroupMember {
					return rig.NewMember(t, eng, stream.ConsumerConfig{Assignors: []stream.Assignor{stream.StickyAssignor()}})
				}
				ms := []*rig.GroupMember{sticky(), sticky()}
				var leave []*rig.GroupMember
				for range overtaken {
					leave = append(leave, sticky())
				}
				rig.PollUntilStable(t, eng, append(ms, leave...)...)
				had := [][]stream.TopicPartition{ms[0].Assignment(), ms[1].Assignment()}
				ms = append(ms, sticky())
				for i, x := range leave {
					for _, m := range append(ms, leave[i+1:]...) {
						m.PollOnce(t)
					}
					kit.Check(t, x.Close(t.Context()))
					ms = append(ms, sticky())
				}
				rig.PollUntilStable(t, eng, ms...)
				share := 60 / len(ms)
				owners(t, ms, share, share)
				for i, tps := range had {
					kept := 0
					for _, p := range ms[i].Assignment() {
						if slices.Contains(tps, p) {
							kept++
						}
					}
					kit.Eq(t, fmt.Sprint("kept by ", i), kept, share)
				}
			})
		})
	}
}
