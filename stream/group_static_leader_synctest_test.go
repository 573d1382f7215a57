package stream_test

import (
	"fmt"
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/testkit"
	"github.com/runnelmq/runnel/stream"
)

// A static leader that has come back and kept its assignment leads on: partitions that are added afterwards, to its own
// topics or those of others, are given to somebody.
func TestStaticLeaderThatIsBackSeesNewPartitions(t *testing.T) {
	for _, restart := range []bool{false, true} {
		t.Run(fmt.Sprint("engine restarted ", restart), func(t *testing.T) {
			inTime(t, func(t *testing.T, g *timed) {
				create(t, g.eng, "a", 1)
				static := func(id string) *member {
					return newMember(t, g.eng, stream.ConsumerConfig{InstanceID: id, SessionTimeout: time.Minute})
				}
				leader, other := static("leader"), static("other")
				settle(t, g.eng, leader, other)
				generation := groupOf(t, g.eng).Generation
				if restart {
					g.reopen()
					other = static("other")
				} else {
					testkit.Check(t, leader.Close(t.Context()))
				}
				leader = static("leader")
				settle(t, g.eng, leader, other)
				testkit.Eq(t, "generation", groupOf(t, g.eng).Generation, generation)
				testkit.Check(t, g.eng.Admin().AddPartitions(t.Context(), "a", 4))
				settle(t, g.eng, leader, other)
				owners(t, []*member{leader, other}, 2, 2)
			})
		})
	}
}
