package stream_test

import (
	"strings"
	"testing"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/streamtest"
)

// ResetLatest delivers the records that arrive between the assignment and the first poll, as far as they still exist.
// A committed offset takes precedence.
func TestResetLatestCountsFromTheAssignment(t *testing.T) {
	streamtest.Run(t, func(t *testing.T, eng *stream.Engine) {
		a := tp("a", 0)
		create(t, eng, "a", 1)
		fill(t, eng, a, 0, 2)
		subscriber := newConsumer(t, eng, stream.ConsumerConfig{Topics: []string{"a"}})
		overtaken := newConsumer(t, eng, stream.ConsumerConfig{Topics: []string{"a"}})
		member := newConsumer(t, eng, stream.ConsumerConfig{Group: "g", Topics: []string{"a"}})
		assigned := newConsumer(t, eng, stream.ConsumerConfig{})
		kit.Check(t, assigned.Assign(a))
		resumed := newConsumer(t, eng, stream.ConsumerConfig{Group: "h"})
		kit.Check(t, resumed.Assign(a))
		kit.Check(t, eng.Admin().SetOffsets(t.Context(), "h", stream.Offsets{a: {Offset: 1}}))
		fill(t, eng, a, 2, 5)

		kit.Eq(t, "subscriber", poll(t, subscriber, 0), numbers(2, 5))
		kit.Eq(t, "member", poll(t, member, 0), numbers(2, 5))
		kit.Eq(t, "its commit", committed(t, member, a), 2)
		kit.Eq(t, "assigned", poll(t, assigned, 0), numbers(2, 5))
		kit.Eq(t, "resumed", poll(t, resumed, 0), numbers(1, 5))
		kit.Check(t, eng.Admin().DeleteRecords(t.Context(), map[stream.TopicPartition]int64{a: 3}))
		kit.Eq(t, "overtaken", poll(t, overtaken, 0), numbers(3, 5))
	})
}

// A rebalance before the first read skips no record that arrived after the first assignment.
func TestResetLatestSurvivesARebalance(t *testing.T) {
	for _, a := range []stream.Assignor{stream.RangeAssignor(), stream.CooperativeStickyAssignor()} {
		streamtest.Run(t, func(t *testing.T, eng *stream.Engine) {
			create(t, eng, "a", 2)
			c := stream.ConsumerConfig{Reset: fromTheEnd, Assignors: []stream.Assignor{a}}
			first, second := newMember(t, eng, c), newMember(t, eng, c)
			fill(t, eng, tp("a", 0), 0, 1)
			fill(t, eng, tp("a", 1), 1, 2)
			pollUntilStable(t, eng, first, second)
			kit.Eq(t, a.Name(), sortedValues(first.read(), second.read()), numbers(0, 2))
		})
	}
}

// Without automatic commits, a member keeps its start in the partitions that an eager rebalance gives back to it.
func TestResetLatestSurvivesARebalanceWithoutCommits(t *testing.T) {
	streamtest.Run(t, func(t *testing.T, eng *stream.Engine) {
		create(t, eng, "a", 1)
		fill(t, eng, tp("a", 0), 0, 1)
		c := newConsumer(t, eng, stream.ConsumerConfig{
			Group: "g", Topics: []string{"a"}, ManualCommit: true, Assignors: []stream.Assignor{stream.RangeAssignor()},
		})
		fill(t, eng, tp("a", 0), 1, 3)
		kit.Check(t, eng.Admin().AddPartitions(t.Context(), "a", 2))
		kit.Eq(t, "records", poll(t, c, 0), numbers(1, 3))
	})
}

// Before the first poll, Explain counts only the records that ResetLatest will deliver.
func TestExplainCountsFromTheAssignment(t *testing.T) {
	streamtest.Run(t, func(t *testing.T, eng *stream.Engine) {
		a := tp("a", 0)
		create(t, eng, "a", 1)
		fill(t, eng, a, 0, 5)
		newConsumer(t, eng, stream.ConsumerConfig{Group: "g", Topics: []string{"a"}})
		fill(t, eng, a, 5, 7)
		if s := explained(t, eng, a, nil); !strings.Contains(s, "at offset 5") || !strings.Contains(s, "2 records") {
			t.Error(s)
		}
	})
}
