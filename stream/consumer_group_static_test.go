package stream_test

import (
	"fmt"
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/streamtest"
)

// A static member that returns within its session timeout gets its partitions immediately, even after an engine
// restart. The other members and the generation are unaffected.
func TestStaticMemberComesBack(t *testing.T) {
	for _, restart := range []bool{false, true} {
		t.Run(fmt.Sprint("engine restarted ", restart), func(t *testing.T) {
			inVirtualTime(t, func(t *testing.T, g *timedDir) {
				create(t, g.eng, "a", 4)
				static := func(id string) *groupMember {
					return newListener(t, g.eng, stream.ConsumerConfig{InstanceID: id, SessionTimeout: time.Minute})
				}
				ms := []*groupMember{static("x"), static("y")}
				pollUntilStable(t, g.eng, ms...)
				for round := range 3 {
					for i, id := range []string{"x", "y"} {
						before := groupOf(t, g.eng)
						mine := ms[i].Assignment()
						oldID := ms[i].Group().MemberID
						ms[1-i].listenerEvents()
						if restart {
							g.reopen()
							time.Sleep(59 * time.Second)
							ms[1-i] = static([]string{"y", "x"}[i])
							ms[1-i].pollOnce(t)
						} else {
							kit.Check(t, ms[i].Close(t.Context()))
							time.Sleep(59 * time.Second)
						}
						for _, p := range mine {
							fill(t, g.eng, p, round, round+1)
						}
						ms[i] = static(id)
						ms[i].pollOnce(t)
						kit.Eq(t, "assignment", ms[i].Assignment(), mine)
						kit.Eq(t, "read", len(ms[i].read()), len(mine))
						kit.Eq(t, "heard", ms[i].listenerEvents(), []string{fmt.Sprint("assigned ", mine)})
						ms[1-i].pollOnce(t)
						if !restart {
							kit.Eq(t, "the other one hears", ms[1-i].listenerEvents(), nil)
						}
						after := groupOf(t, g.eng)
						kit.Eq(t, "generation", after.Generation, before.Generation)
						kit.Eq(t, "state", after.State, "Stable")
						if ms[i].Group().MemberID == oldID {
							t.Error("the id has not changed")
						}
						kit.Eq(t, "instance", ms[i].Group().InstanceID, id)
						if restart {
							pollUntilStable(t, g.eng, ms...)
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
			inVirtualTime(t, func(t *testing.T, g *timedDir) {
				create(t, g.eng, "a", 4)
				static := func(id string) *groupMember {
					return newMember(t, g.eng, stream.ConsumerConfig{InstanceID: id, SessionTimeout: time.Minute})
				}
				x, y := static("x"), static("y")
				pollUntilStable(t, g.eng, x, y)
				if restart {
					g.reopen()
					x = static("x")
				} else {
					kit.Check(t, y.Close(t.Context()))
				}
				kit.Advance(time.Minute - time.Millisecond)
				x.pollOnce(t)
				x.pollOnce(t)
				kit.Eq(t, "before", len(x.Assignment()), 2)
				kit.Advance(2 * time.Millisecond)
				pollUntilStable(t, g.eng, x)
				kit.Eq(t, "after", len(x.Assignment()), 4)
				y = static("y")
				pollUntilStable(t, g.eng, x, y)
				owners(t, []*groupMember{x, y}, 2, 2)
			})
		})
	}
}

// A second instance with the same name fences the first permanently. The first reports this, loses its partitions and
// cannot commit (E2).
func TestSecondStaticMemberFencesTheFirst(t *testing.T) {
	streamtest.Run(t, func(t *testing.T, eng *stream.Engine) {
		create(t, eng, "a", 2)
		fill(t, eng, tp("a", 0), 0, 3)
		c := stream.ConsumerConfig{InstanceID: "x", ManualCommit: true}
		other := newMember(t, eng, stream.ConsumerConfig{InstanceID: "y"})
		first := newListener(t, eng, c)
		pollUntilStable(t, eng, other, first)
		other.read()
		mine := first.Assignment()
		fill(t, eng, mine[0], 3, 6)
		rs := kit.Must(first.Poll(t.Context(), 0))(t)
		first.listenerEvents()
		second := newListener(t, eng, c)
		second.pollOnce(t)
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
		kit.Eq(t, "heard", first.listenerEvents(), []string{fmt.Sprint("lost ", mine)})
		for _, err := range first.Records(t.Context()) { // ends with it
			kit.Is(t, err, stream.ErrFenced)
		}
		kit.Check(t, first.Close(t.Context()))
		second.pollOnce(t)
		other.pollOnce(t)
		kit.Eq(t, "the second keeps", second.Assignment(), mine)
		kit.Check(t, second.Commit(t.Context()))
	})
}

// A waiting poll learns at once that it is fenced.
func TestFencedPollEndsAtOnce(t *testing.T) {
	streamtest.Run(t, func(t *testing.T, eng *stream.Engine) {
		create(t, eng, "a", 1)
		c := stream.ConsumerConfig{InstanceID: "x", MaxWait: forever}
		first := newMember(t, eng, c)
		ended := make(chan error, 1)
		go func() { _, err := first.Poll(t.Context(), 1); ended <- err }()
		time.Sleep(time.Second)
		wantDuration(t, "fencing", 0, func() {
			second := newMember(t, eng, c)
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
			inVirtualTime(t, func(t *testing.T, g *timedDir) {
				create(t, g.eng, "a", 1)
				static := func(id string) *groupMember {
					return newMember(t, g.eng, stream.ConsumerConfig{InstanceID: id, SessionTimeout: time.Minute})
				}
				first, other := static("first"), static("other")
				pollUntilStable(t, g.eng, first, other)
				generation := groupOf(t, g.eng).Generation
				if restart {
					g.reopen()
					other = static("other")
				} else {
					kit.Check(t, first.Close(t.Context()))
				}
				first = static("first")
				pollUntilStable(t, g.eng, first, other)
				kit.Eq(t, "generation", groupOf(t, g.eng).Generation, generation)
				kit.Check(t, g.eng.Admin().AddPartitions(t.Context(), "a", 4))
				pollUntilStable(t, g.eng, first, other)
				owners(t, []*groupMember{first, other}, 2, 2)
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
		}, partitionsOf("a", 2, 4)},
		"partitions of a topic of another member": {func(t *testing.T, eng *stream.Engine) {
			kit.Check(t, eng.Admin().AddPartitions(t.Context(), "b", 3))
		}, partitionsOf("b", 1, 3)},
		"a topic of another member": {
			func(t *testing.T, eng *stream.Engine) { create(t, eng, "c", 2) }, partitionsOf("c", 0, 2),
		},
		"a topic without subscribers": {func(t *testing.T, eng *stream.Engine) { create(t, eng, "d", 2) }, nil},
	} {
		for _, restart := range []bool{false, true} {
			t.Run(fmt.Sprint(name, ", engine restarted ", restart), func(t *testing.T) {
				inVirtualTime(t, func(t *testing.T, g *timedDir) {
					create(t, g.eng, "a", 2)
					create(t, g.eng, "b", 1)
					static := func(id string, topics ...string) *groupMember {
						return newMember(t, g.eng, stream.ConsumerConfig{
							InstanceID: id, SessionTimeout: time.Minute, Topics: topics, Reset: fromTheEnd, ManualCommit: true,
						})
					}
					first, other := static("x", "a"), static("y", "a", "b", "c")
					pollUntilStable(t, g.eng, first, other)
					before := groupOf(t, g.eng)
					if restart {
						g.reopen()
						other = static("y", "a", "b", "c")
					} else {
						kit.Check(t, first.Close(t.Context()))
					}
					tc.add(t, g.eng)
					for _, p := range tc.added {
						fill(t, g.eng, p, 0, 3)
					}
					for range 3 {
						other.pollOnce(t)
						kit.Check(t, other.Commit(t.Context())) // it stands in for the absent member
						time.Sleep(10 * time.Second)
					}
					first = static("x", "a")
					first.pollOnce(t)
					pollUntilStable(t, g.eng, first, other)
					ms := []*groupMember{first, other}
					time.Sleep(time.Minute)
					pollUntilStable(t, g.eng, ms...)
					after := groupOf(t, g.eng)
					if len(tc.added) == 0 {
						kit.Eq(t, "generation", after.Generation, before.Generation)
					}
					kit.Eq(t, "owned", len(owners(t, ms, 1, 5)), 3+len(tc.added))
					read := byPartition(append(first.got, other.got...))
					kit.Eq(t, "partitions read", len(read), len(tc.added))
					for p, vs := range read {
						kit.Eq(t, p.String(), vs, numbers(0, 3))
					}
				})
			})
		}
	}
}

// If the engine restarts and a partition is added while a static member is away, the member reads it from its first
// record.
func TestPartitionAddedWhileAStaticMemberIsAway(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, g *timedDir) {
		create(t, g.eng, "a", 2)
		c := stream.ConsumerConfig{InstanceID: "x", Reset: fromTheEnd, ManualCommit: true}
		pollUntilStable(t, g.eng, newMember(t, g.eng, c))
		g.reopen()
		kit.Check(t, g.eng.Admin().AddPartitions(t.Context(), "a", 3))
		fill(t, g.eng, tp("a", 2), 0, 3)
		m := newMember(t, g.eng, c)
		pollUntilStable(t, g.eng, m)
		kit.Eq(t, "read", m.read(), numbers(0, 3))
	})
}
