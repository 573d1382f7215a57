package consumer_test

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/internal/test/rig"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/streamtest"
)

// A handler that exceeds MaxPollInterval causes an event each time. Explain says so until the record is committed,
// even if the program replaces its consumer.
func TestSlowHandlerIsVisible(t *testing.T) {
	events := make(chan string, 10)
	streamtest.Run(t, func(t *testing.T, eng *stream.Engine) {
		a := rig.TP("a", 0)
		says := func(want string) {
			t.Helper()
			if s := rig.Explained(t, eng, a, nil); !strings.Contains(s, want) || strings.Contains(s, "caught up") {
				t.Errorf("got %q, want %q", s, want)
			}
		}
		rig.Create(t, eng, "a", 2)
		rig.Fill(t, eng, a, 0, 1)
		config := stream.ConsumerConfig{MaxPollInterval: time.Second}
		m := rig.NewMember(t, eng, config)
		m.PollOnce(t)
		for _, want := range []string{"MaxPollInterval (1s), last at a-0 offset 0", "2 times"} {
			id := m.Group().MemberID
			time.Sleep(2 * time.Second)
			says(want)
			kit.Eq(t, "events", len(events), 1)
			kit.Eq(t, "event", <-events, "g "+id+" a-0 0 1s")
			kit.Check(t, m.Close(t.Context()))
			m = rig.NewMember(t, eng, config)
			kit.Eq(t, "delivered again", rig.Values(m.PollOnce(t)), rig.Numbers(0, 1))
			says(want)
		}
		names := map[string]stream.Consumer{"M": m}
		kit.Eq(t, "other partition", rig.Explained(t, eng, rig.TP("a", 1), names), "member M is caught up at offset 0")
		kit.Check(t, m.Commit(t.Context()))
		kit.Eq(t, "after the commit", rig.Explained(t, eng, a, names), "member M is caught up at offset 1")

		rig.Fill(t, eng, a, 1, 2)
		time.Sleep(2 * time.Second)
		says("MaxPollInterval") // nothing repeats, but the member is still out

		kit.Must(eng.Admin().ResetOffsets(t.Context(), "g", stream.ToStart()))(t)
		kit.Eq(t, "blamed for a rewind", strings.Contains(rig.Explained(t, eng, a, nil), "MaxPollInterval"), false)
	}, streamtest.WithOptions(stream.Options{Events: stream.Events{
		PollTimeout: func(group, member string, tp stream.TopicPartition, offset int64, elapsed time.Duration) {
			events <- fmt.Sprintf("%s %s %s %d %v", group, member, tp, offset, elapsed)
			panic("must not keep the member in its group")
		},
	}}))
}

// Explain does not blame an old poll timeout when the group's offset goes back for another reason.
func TestOldPollTimeoutIsNotBlamed(t *testing.T) {
	for _, how := range []string{"CommitOffsets", "DeleteOffsets"} {
		t.Run(how, func(t *testing.T) {
			streamtest.Run(t, func(t *testing.T, eng *stream.Engine) {
				ctx, a := t.Context(), rig.TP("a", 0)
				rig.Create(t, eng, "a", 1)
				rig.Fill(t, eng, a, 0, 1)
				m := rig.NewMember(t, eng, stream.ConsumerConfig{MaxPollInterval: time.Second})
				m.PollOnce(t)
				if how == "DeleteOffsets" {
					kit.Check(t, m.Commit(ctx))
				}
				time.Sleep(2 * time.Second)
				kit.Check(t, m.Close(ctx))
				if how == "DeleteOffsets" {
					kit.Check(t, eng.Admin().DeleteOffsets(ctx, "g", a))
				}
				m = rig.NewMember(t, eng, stream.ConsumerConfig{})
				m.PollOnce(t)
				if how == "CommitOffsets" {
					kit.Check(t, m.Commit(ctx))
					kit.Check(t, m.CommitOffsets(ctx, stream.Offsets{a: {LeaderEpoch: -1}}))
				}
				if s := rig.Explained(t, eng, a, nil); strings.Contains(s, "MaxPollInterval") {
					t.Error(s)
				}
			})
		})
	}
}
