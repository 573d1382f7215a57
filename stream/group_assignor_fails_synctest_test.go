package stream_test

import (
	"fmt"
	"testing"

	"github.com/runnelmq/runnel/internal/testkit"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/streamtest"
)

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
