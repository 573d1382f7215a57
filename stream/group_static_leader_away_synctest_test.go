package stream_test

import (
	"fmt"
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/testkit"
	"github.com/runnelmq/runnel/stream"
)

// E1, E6: a static leader that comes back sees what has been added to the topics of all members while it was away, also
// if the engine was closed so long: new partitions get an owner, and are read from their first record. If nothing was
// added nobody notices.
func TestStaticLeaderSeesWhatWasAddedWhileItWasAway(t *testing.T) {
	for name, tc := range map[string]struct {
		add   func(t *testing.T, eng *stream.Engine)
		added []stream.TopicPartition
	}{
		"nothing": {func(*testing.T, *stream.Engine) {}, nil},
		"partitions of its own topic": {func(t *testing.T, eng *stream.Engine) {
			testkit.Check(t, eng.Admin().AddPartitions(t.Context(), "a", 4))
		}, partitionsOf("a", 2, 4)},
		"partitions of a topic of another member": {func(t *testing.T, eng *stream.Engine) {
			testkit.Check(t, eng.Admin().AddPartitions(t.Context(), "b", 3))
		}, partitionsOf("b", 1, 3)},
		"a topic of another member": {
			func(t *testing.T, eng *stream.Engine) { create(t, eng, "c", 2) }, partitionsOf("c", 0, 2),
		},
		"a topic of nobody": {func(t *testing.T, eng *stream.Engine) { create(t, eng, "d", 2) }, nil},
	} {
		for _, restart := range []bool{false, true} {
			t.Run(fmt.Sprint(name, ", engine restarted ", restart), func(t *testing.T) {
				inTime(t, func(t *testing.T, g *timed) {
					create(t, g.eng, "a", 2)
					create(t, g.eng, "b", 1)
					static := func(id string, topics ...string) *member {
						return newMember(t, g.eng, stream.ConsumerConfig{
							InstanceID: id, SessionTimeout: time.Minute, Topics: topics, Reset: fromTheEnd, ManualCommit: true,
						})
					}
					leader, other := static("x", "a"), static("y", "a", "b", "c")
					settle(t, g.eng, leader, other)
					before := groupOf(t, g.eng)
					testkit.Eq(t, "leader", before.Leader, leader.Group().MemberID)
					if restart {
						g.reopen()
						other = static("y", "a", "b", "c")
					} else {
						testkit.Check(t, leader.Close(t.Context()))
					}
					tc.add(t, g.eng)
					for _, p := range tc.added {
						fill(t, g.eng, p, 0, 3)
					}
					for range 3 {
						other.turn(t)
						time.Sleep(10 * time.Second)
					}
					leader = static("x", "a")
					leader.turn(t)
					testkit.Eq(t, "leader, come back", groupOf(t, g.eng).Leader, leader.Group().MemberID)
					settle(t, g.eng, leader, other)
					ms := []*member{leader, other}
					time.Sleep(time.Minute)
					settle(t, g.eng, ms...)
					after := groupOf(t, g.eng)
					if len(tc.added) == 0 {
						testkit.Eq(t, "generation", after.Generation, before.Generation)
					}
					testkit.Eq(t, "owned", len(owners(t, ms, 1, 5)), 3+len(tc.added))
					read := byPartition(append(leader.got, other.got...))
					testkit.Eq(t, "partitions read", len(read), len(tc.added))
					for p, vs := range read {
						testkit.Eq(t, p.String(), vs, numbers(0, 3))
					}
				})
			})
		}
	}
}
