package stream_test

import (
	"fmt"
	"slices"
	"testing"

	"github.com/runnelmq/runnel/internal/testkit"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/streamtest"
)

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
