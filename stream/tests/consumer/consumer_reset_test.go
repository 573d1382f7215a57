package consumer_test

import (
	"strings"
	"testing"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/internal/test/rig"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/streamtest"
)

// ResetLatest delivers the records that arrive between the assignment and the first poll, as far as they still exist.
// A committed offset takes precedence.
func TestResetLatestCountsFromTheAssignment(t *testing.T) {
	streamtest.Run(t, func(t *testing.T, eng *stream.Engine) {
		a := rig.TP("a", 0)
		rig.Create(t, eng, "a", 1)
		rig.Fill(t, eng, a, 0, 2)
		subscriber := rig.NewConsumer(t, eng, stream.ConsumerConfig{Topics: []string{"a"}})
		overtaken := rig.NewConsumer(t, eng, stream.ConsumerConfig{Topics: []string{"a"}, Reset: stream.ResetLatest})
		member := rig.NewConsumer(t, eng, stream.ConsumerConfig{Group: "g", Reset: stream.ResetLatest, Topics: []string{"a"}})
		assigned := rig.NewConsumer(t, eng, stream.ConsumerConfig{})
		kit.Check(t, assigned.Assign(a))
		resumed := rig.NewConsumer(t, eng, stream.ConsumerConfig{Group: "h", Reset: stream.ResetLatest})
		kit.Check(t, resumed.Assign(a))
		kit.Check(t, eng.Admin().SetOffsets(t.Context(), "h", stream.Offsets{a: {Offset: 1}}))
		rig.Fill(t, eng, a, 2, 5)

		kit.Eq(t, "subscriber", rig.Poll(t, subscriber, 0), rig.Numbers(2, 5))
		kit.Eq(t, "member", rig.Poll(t, member, 0), rig.Numbers(2, 5))
		kit.Eq(t, "its commit", rig.Committed(t, member, a), 2)
		kit.Eq(t, "assigned", rig.Poll(t, assigned, 0), rig.Numbers(2, 5))
		kit.Eq(t, "resumed", rig.Poll(t, resumed, 0), rig.Numbers(1, 5))
		kit.Check(t, eng.Admin().DeleteRecords(t.Context(), map[stream.TopicPartition]int64{a: 3}))
		kit.Eq(t, "overtaken", rig.Poll(t, overtaken, 0), rig.Numbers(3, 5))
	})
}

// A rebalance before the first read skips no record that arrived after the first assignment.
func TestResetLatestSurvivesARebalance(t *testing.T) {
	for _, a := range []stream.Assignor{stream.RangeAssignor(), stream.CooperativeStickyAssignor()} {
		streamtest.Run(t, func(t *testing.T, eng *stream.Engine) {
			rig.Create(t, eng, "a", 2)
			c := stream.ConsumerConfig{Reset: stream.ResetLatest, Assignors: []stream.Assignor{a}}
			first, second := rig.NewMember(t, eng, c), rig.NewMember(t, eng, c)
			rig.Fill(t, eng, rig.TP("a", 0), 0, 1)
			rig.Fill(t, eng, rig.TP("a", 1), 1, 2)
			rig.PollUntilStable(t, eng, first, second)
			kit.Eq(t, a.Name(), sortedValues(first.Read(), second.Read()), rig.Numbers(0, 2))
		})
	}
}

// Without automatic commits, a member keeps its start in the partitions that an eager rebalance gives back to it.
func TestResetLatestSurvivesARebalanceWithoutCommits(t *testing.T) {
	streamtest.Run(t, func(t *testing.T, eng *stream.Engine) {
		rig.Create(t, eng, "a", 1)
		rig.Fill(t, eng, rig.TP("a", 0), 0, 1)
		c := rig.NewConsumer(t, eng, stream.ConsumerConfig{
			Group: "g", Topics: []string{"a"}, Reset: stream.ResetLatest, ManualCommit: true, Assignors: []stream.Assignor{stream.RangeAssignor()},
		})
		rig.Fill(t, eng, rig.TP("a", 0), 1, 3)
		kit.Check(t, eng.Admin().AddPartitions(t.Context(), "a", 2))
		kit.Eq(t, "records", rig.Poll(t, c, 0), rig.Numbers(1, 3))
	})
}

// Before the first poll, Explain counts only the records that ResetLatest will deliver.
func TestExplainCountsFromTheAssignment(t *testing.T) {
	streamtest.Run(t, func(t *testing.T, eng *stream.Engine) {
		a := rig.TP("a", 0)
		rig.Create(t, eng, "a", 1)
		rig.Fill(t, eng, a, 0, 5)
		rig.NewConsumer(t, eng, stream.ConsumerConfig{Group: "g", Reset: stream.ResetLatest, Topics: []string{"a"}})
		rig.Fill(t, eng, a, 5, 7)
		if s := rig.Explained(t, eng, a, nil); !strings.Contains(s, "at offset 5") || !strings.Contains(s, "2 records") {
			t.Error(s)
		}
	})
}
