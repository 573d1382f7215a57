package cluster_test

import (
	"context"
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
)

// An operator describes a group, sets its offsets while it is empty, and deletes it. Consumers start at those offsets.
func TestGroupAdmin(t *testing.T) { everywhere(t, scenarioGroupAdmin) }

func scenarioGroupAdmin(t *testing.T, c stream.Client, _ func() stream.Client) {
	create(t, c, "t", 2)
	fill(t, c, tp("t", 0), 0, 10)
	fill(t, c, tp("t", 1), 0, 10)
	a := c.Admin()
	kit.Check(t, a.SetOffsets(t.Context(), "g", stream.Offsets{
		tp("t", 0): {Offset: 8, LeaderEpoch: -1, Metadata: "moved"}, tp("t", 1): {Offset: 9, LeaderEpoch: -1},
	}))
	kit.ErrorOf(t, "unknown partition", a.SetOffsets(t.Context(), "g", stream.Offsets{tp("t", 2): {}}), stream.ErrUnknownTopic)
	kit.ErrorOf(t, "no name", a.SetOffsets(t.Context(), "", stream.Offsets{tp("t", 0): {}}), stream.ErrInvalidGroup)
	gs := kit.Must(a.Groups(t.Context()))(t)
	kit.Eq(t, "groups", len(gs), 1)
	kit.Eq(t, "group", []any{gs[0].Group, gs[0].State, gs[0].Offsets[tp("t", 0)]}, []any{
		"g", "Empty", stream.OffsetMetadata{Offset: 8, LeaderEpoch: -1, Metadata: "moved"},
	})

	co := newConsumer(t, c, stream.ConsumerConfig{Group: "g", Topics: []string{"t"}, Reset: stream.ResetEarliest})
	kit.Eq(t, "records", len(gather(t, co, 3)), 3)
	kit.Eq(t, "state", kit.Must(a.Groups(t.Context(), "g"))(t)[0].State, "Stable")
	kit.ErrorOf(t, "set under a member", a.SetOffsets(t.Context(), "g", stream.Offsets{tp("t", 0): {Offset: 1}}),
		stream.ErrGroupNotEmpty)
	kit.Check(t, co.Commit(t.Context()))
	kit.Check(t, co.Close(t.Context()))

	kit.Check(t, a.DeleteOffsets(t.Context(), "g", tp("t", 0)))
	co = newConsumer(t, c, stream.ConsumerConfig{Group: "g", Reset: stream.ResetEarliest})
	at := kit.Must(co.Committed(t.Context(), tp("t", 0), tp("t", 1)))(t)
	kit.Eq(t, "offsets left", []int64{int64(len(at)), at[tp("t", 1)].Offset}, []int64{1, 10})
	kit.Check(t, a.DeleteGroup(t.Context(), "g"))
	kit.Eq(t, "offsets of no group", len(kit.Must(co.Committed(t.Context(), tp("t", 0), tp("t", 1)))(t)), 0)
	kit.Check(t, co.Close(t.Context()))
	kit.Eq(t, "groups", len(kit.Must(a.Groups(t.Context()))(t)), 0)

	kit.Check(t, a.SetOffsets(t.Context(), "h", stream.Offsets{tp("t", 0): {Offset: 5}}))
	kit.Check(t, a.DeleteTopic(t.Context(), "t"))
	create(t, c, "t", 2)
	co = newConsumer(t, c, stream.ConsumerConfig{Group: "h"})
	kit.Eq(t, "offsets in a deleted topic", len(kit.Must(co.Committed(t.Context(), tp("t", 0)))(t)), 0)
	kit.Check(t, co.Close(t.Context()))
}

// Two members share the partitions of a group. When one leaves, the other gets its uncommitted records.
func TestTwoMembers(t *testing.T) { everywhere(t, scenarioTwoMembers) }

func scenarioTwoMembers(t *testing.T, c stream.Client, dial func() stream.Client) {
	create(t, c, "t", 4)
	for i := range 4 {
		fill(t, c, tp("t", int32(i)), 0, 5)
	}
	cfg := stream.ConsumerConfig{
		Group: "g", Topics: []string{"t"}, Reset: stream.ResetEarliest, ManualCommit: true, MaxWait: 20 * time.Millisecond,
	}
	one := newConsumer(t, c, cfg)
	gather(t, one, 20)
	two := newConsumer(t, dial(), cfg)
	ctx, cancel := context.WithTimeout(t.Context(), hang)
	defer cancel()
	for len(one.Assignment()) != 2 || len(two.Assignment()) != 2 || one.Group().Generation != two.Group().Generation {
		for _, co := range []stream.Consumer{one, two} {
			if _, err := co.Poll(ctx, 1); err != nil {
				t.Fatalf("assignments are %v and %v: %v", one.Assignment(), two.Assignment(), err)
			}
		}
	}
	if one.Group().MemberID == two.Group().MemberID {
		t.Fatalf("members are %+v and %+v", one.Group(), two.Group())
	}
	kit.Check(t, one.Close(t.Context()))
	kit.Check(t, two.Close(t.Context()))
	two = newConsumer(t, c, cfg)
	kit.Eq(t, "records again", len(gather(t, two, 20)), 20) // nothing has been committed
	kit.Check(t, two.Close(t.Context()))
}
