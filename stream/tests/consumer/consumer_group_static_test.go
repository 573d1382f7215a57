package consumer_test

import (
	"fmt"
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/internal/test/rig"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/streamtest"
)

// A static member that returns within its session timeout gets its partitions immediately, even after an engine
// restart. The other members and the generation are unaffected.
func TestStaticMemberComesBack(t *testing.T) {
	for _, restart := range []bool{false, true} {
		t.Run(fmt.Sprint("engine restarted ", restart), func(t *testing.T) {
			rig.InVirtualTime(t, func(t *testing.T, g *rig.TimedDir) {
				rig.Create(t, g.Eng, "a", 4)
				static := func(id string) *rig.GroupMember {
					return newListener(t, g.Eng, stream.ConsumerConfig{InstanceID: id, SessionTimeout: time.Minute})
				}
				ms := []*rig.GroupMember{static("x"), static("y")}
				rig.PollUntilStable(t, g.Eng, ms...)
				for round := range 3 {
					for i, id := range []string{"x", "y"} {
						before := rig.GroupOf(t, g.Eng)
						mine := ms[i].Assignment()
						oldID := ms[i].Group().MemberID
						ms[1-i].ListenerEvents()
						if restart {
							g.Reopen()
							time.Sleep(59 * time.Second)
							ms[1-i] = static([]string{"y", "x"}[i])
							ms[1-i].PollOnce(t)
						} else {
							kit.Check(t, ms[i].Close(t.Context()))
							time.Sleep(59 * time.Second)
						}
						for _, p := range mine {
							rig.Fill(t, g.Eng, p, round, round+1)
						}
						ms[i] = static(id)
						ms[i].PollOnce(t)
						kit.Eq(t, "assignment", ms[i].Assignment(), mine)
						kit.Eq(t, "read", len(ms[i].Read()), len(mine))
						kit.Eq(t, "heard", ms[i].ListenerEvents(), []string{fmt.Sprint("assigned ", mine)})
						ms[1-i].PollOnce(t)
						if !restart {
							kit.Eq(t, "the other one hears", ms[1-i].ListenerEvents(), nil)
						}
						after := rig.GroupOf(t, g.Eng)
						kit.Eq(t, "generation", after.Generation, before.Generation)
						kit.Eq(t, "state", after.State, "Stable")
						if ms[i].Group().MemberID == oldID {
							t.Error("the id has not changed")
						}
						kit.Eq(t, "instance", ms[i].Group().InstanceID, id)
						if restart {
							rig.PollUntilStable(t, g.Eng, ms...)
						}
					}
				}
			})
		})
	}
}

// A static member that does not come back within its session timeout loses its partitions to the others, then and not
// before.
func TestStaticMemberThatStaysAway(t *testing.T) {
	for _, restart := range []bool{false, true} {
		t.Run(fmt.Sprint("engine restarted ", restart), func(t *testing.T) {
			rig.InVirtualTime(t, func(t *testing.T, g *rig.TimedDir) {
				rig.Create(t, g.Eng, "a", 4)
				static := func(id string) *rig.GroupMember {
					return rig.NewMember(t, g.Eng, stream.ConsumerConfig{InstanceID: id, SessionTimeout: time.Minute})
				}
				x, y := static("x"), static("y")
				rig.PollUntilStable(t, g.Eng, x, y)
				if restart {
					g.Reopen()
					x = static("x")
				} else {
					kit.Check(t, y.Close(t.Context()))
				}
				kit.Advance(time.Minute - time.Millisecond)
				x.PollOnce(t)
				x.PollOnce(t)
				kit.Eq(t, "before", len(x.Assignment()), 2)
				kit.Advance(2 * time.Millisecond)
				rig.PollUntilStable(t, g.Eng, x)
				kit.Eq(t, "after", len(x.Assignment()), 4)
				y = static("y")
				rig.PollUntilStable(t, g.Eng, x, y)
				owners(t, []*rig.GroupMember{x, y}, 2, 2)
			})
		})
	}
}

// A second instance with the same name fences the first permanently. The first reports this, loses its partitions and
// cannot commit (E2).
func TestSecondStaticMemberFencesTheFirst(t *testing.T) {
	streamtest.Run(t, func(t *testing.T, eng *stream.Engine) {
		rig.Create(t, eng, "a", 2)
		rig.Fill(t, eng, rig.TP("a", 0), 0, 3)
		c := stream.ConsumerConfig{InstanceID: "x", ManualCommit: true}
		other := rig.NewMember(t, eng, stream.ConsumerConfig{InstanceID: "y"})
		first := newListener(t, eng, c)
		rig.PollUntilStable(t, eng, other, first)
		other.Read()
		mine := first.Assignment()
		rig.Fill(t, eng, mine[0], 3, 6)
		rs := kit.Must(first.Poll(t.Context(), 0))(t)
		first.ListenerEvents()
		second := newListener(t, eng, c)
		second.PollOnce(t)
		kit.Eq(t, "the second has", second.Assignment(), mine)
		kit.Is(t, first.Commit(t.Context()), stream.ErrFenced)
		kit.Is(t, first.CommitRecords(t.Context(), rs...), stream.ErrFenced)
		for range 3 {
			_, err := first.Poll(t.Context(), 1)
			kit.Is(t, err, stream.ErrFenced)
			if !stream.IsFatal(err) || stream.IsRetriable(err) {
				t.Errorf("%v is not fatal", err)
			}
		}
		kit.Eq(t, "heard", first.ListenerEvents(), []string{fmt.Sprint("lost ", mine)})
		for _, err := range first.Records(t.Context()) { // ends with it
			kit.Is(t, err, stream.ErrFenced)
		}
		kit.Check(t, first.Close(t.Context()))
		second.PollOnce(t)
		other.PollOnce(t)
		kit.Eq(t, "the second keeps", second.Assignment(), mine)
		kit.Check(t, second.Commit(t.Context()))
	})
}

// A waiting poll learns at once that it is fenced.
func TestFencedPollEndsAtOnce(t *testing.T) {
	streamtest.Run(t, func(t *testing.T, eng *stream.Engine) {
		rig.Create(t, eng, "a", 1)
		c := stream.ConsumerConfig{InstanceID: "x", MaxWait: rig.Forever}
		first := rig.NewMember(t, eng, c)
		ended := make(chan error, 1)
		go func() { _, err := first.Poll(t.Context(), 1); ended <- err }()
		time.Sleep(time.Second)
		rig.WantDuration(t, "fencing", 0, func() {
			second := rig.NewMember(t, eng, c)
			kit.Is(t, <-ended, stream.ErrFenced)
			kit.Eq(t, "second", len(second.Assignment()), 1)
		})
	})
}

// A static member returns without a new generation. Partitions added later to any member's
// topics get an owner.
func TestStaticMemberThatIsBackSeesNewPartitions(t *testing.T) {
	for _, restart := range []bool{false, true} {
		t.Run(fmt.Sprint("engine restarted ", restart), func(t *testing.T) {
			rig.InVirtualTime(t, func(t *testing.T, g *rig.TimedDir) {
				rig.Create(t, g.Eng, "a", 1)
				static := func(id string) *rig.GroupMember {
					return rig.NewMember(t, g.Eng, stream.ConsumerConfig{InstanceID: id, SessionTimeout: time.Minute})
				}
				first, other := static("first"), static("other")
				rig.PollUntilStable(t, g.Eng, first, other)
				generation := rig.GroupOf(t, g.Eng).Generation
				if restart {
					g.Reopen()
					other = static("other")
				} else {
					kit.Check(t, first.Close(t.Context()))
				}
				first = static("first")
				rig.PollUntilStable(t, g.Eng, first, other)
				kit.Eq(t, "generation", rig.GroupOf(t, g.Eng).Generation, generation)
				kit.Check(t, g.Eng.Admin().AddPartitions(t.Context(), "a", 4))
				rig.PollUntilStable(t, g.Eng, first, other)
				owners(t, []*rig.GroupMember{first, other}, 2, 2)
			})
		})
	}
}

// The group notices partitions added to any member's topics while a static member is away, even across an engine
// restart. They get an owner and are read from their first record. If none were added, the group is unaffected (E1,
// E6).
func TestStaticMemberSeesWhatWasAddedWhileItWasAway(t *testing.T) {
	for name, tc := range map[string]struct {
		add   func(t *testing.T, eng *stream.Engine)
		added []stream.TopicPartition
	}{
		"nothing": {func(*testing.T, *stream.Engine) {}, nil},
		"partitions of its own topic": {func(t *testing.T, eng *stream.Engine) {
			kit.Check(t, eng.Admin().AddPartitions(t.Context(), "a", 4))
		}, rig.PartitionsOf("a", 2, 4)},
		"partitions of a topic of another member": {func(t *testing.T, eng *stream.Engine) {
			kit.Check(t, eng.Admin().AddPartitions(t.Context(), "b", 3))
		}, rig.PartitionsOf("b", 1, 3)},
		"a topic of another member": {
			func(t *testing.T, eng *stream.Engine) { rig.Create(t, eng, "c", 2) }, rig.PartitionsOf("c", 0, 2),
		},
		"a topic without subscribers": {func(t *testing.T, eng *stream.Engine) { rig.Create(t, eng, "d", 2) }, nil},
	} {
		for _, restart := range []bool{false, true} {
			t.Run(fmt.Sprint(name, ", engine restarted ", restart), func(t *testing.T) {
				rig.InVirtualTime(t, func(t *testing.T, g *rig.TimedDir) {
					rig.Create(t, g.Eng, "a", 2)
					rig.Create(t, g.Eng, "b", 1)
					static := func(id string, topics ...string) *rig.GroupMember {
						return rig.NewMember(t, g.Eng, stream.ConsumerConfig{
							InstanceID: id, SessionTimeout: time.Minute, Topics: topics, Reset: stream.ResetLatest, ManualCommit: true,
						})
					}
					first, other := static("x", "a"), static("y", "a", "b", "c")
					rig.PollUntilStable(t, g.Eng, first, other)
					before := rig.GroupOf(t, g.Eng)
					if restart {
						g.Reopen()
						other = static("y", "a", "b", "c")
					} else {
						kit.Check(t, first.Close(t.Context()))
					}
					tc.add(t, g.Eng)
					for _, p := range tc.added {
						rig.Fill(t, g.Eng, p, 0, 3)
					}
					for range 3 {
						other.PollOnce(t)
						kit.Check(t, other.Commit(t.Context())) // it stands in for the absent member
						time.Sleep(10 * time.Second)
					}
					first = static("x", "a")
					first.PollOnce(t)
					rig.PollUntilStable(t, g.Eng, first, other)
					ms := []*rig.GroupMember{first, other}
					time.Sleep(time.Minute)
					rig.PollUntilStable(t, g.Eng, ms...)
					after := rig.GroupOf(t, g.Eng)
					if len(tc.added) == 0 {
						kit.Eq(t, "generation", after.Generation, before.Generation)
					}
					kit.Eq(t, "owned", len(owners(t, ms, 1, 5)), 3+len(tc.added))
					read := byPartition(append(first.Got, other.Got...))
					kit.Eq(t, "partitions read", len(read), len(tc.added))
					for p, vs := range read {
						kit.Eq(t, p.String(), vs, rig.Numbers(0, 3))
					}
				})
			})
		}
	}
}

// If the engine restarts and a partition is added while a static member is away, the member reads it from its first
// record.
func TestPartitionAddedWhileAStaticMemberIsAway(t *testing.T) {
	rig.InVirtualTime(t, func(t *testing.T, g *rig.TimedDir) {
		rig.Create(t, g.Eng, "a", 2)
		c := stream.ConsumerConfig{InstanceID: "x", Reset: stream.ResetLatest, ManualCommit: true}
		rig.PollUntilStable(t, g.Eng, rig.NewMember(t, g.Eng, c))
		g.Reopen()
		kit.Check(t, g.Eng.Admin().AddPartitions(t.Context(), "a", 3))
		rig.Fill(t, g.Eng, rig.TP("a", 2), 0, 3)
		m := rig.NewMember(t, g.Eng, c)
		rig.PollUntilStable(t, g.Eng, m)
		kit.Eq(t, "read", m.Read(), rig.Numbers(0, 3))
	})
}
