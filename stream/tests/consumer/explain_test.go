package consumer_test

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/storage/vfs"
	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/internal/test/rig"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/streamtest"
)

// Explain has a sentence for each cause that keeps records from being delivered, with the member, the amount and the
// duration.
func TestExplainSaysWhy(t *testing.T) {
	for name, tc := range map[string]struct {
		act  func(t *testing.T, eng *stream.Engine, m *rig.GroupMember) map[string]stream.Consumer // names of members other than "m"
		want string
	}{
		"caught up": {func(t *testing.T, eng *stream.Engine, m *rig.GroupMember) map[string]stream.Consumer {
			m.PollOnce(t)
			time.Sleep(time.Second)
			return nil
		}, "member m is caught up at offset 5"},
		"behind": {func(t *testing.T, eng *stream.Engine, m *rig.GroupMember) map[string]stream.Consumer {
			_ = kit.Must(m.Poll(t.Context(), 2))(t)
			time.Sleep(1500 * time.Millisecond)
			return nil
		}, "member m is at offset 2 and has not asked for more (last poll 1.5s ago, limit 16s); 3 records wait, the first for 1.5s"},
		"never polled": {func(t *testing.T, eng *stream.Engine, m *rig.GroupMember) map[string]stream.Consumer {
			time.Sleep(2 * time.Second)
			return nil
		}, "member m is at offset 0 and has not asked for more (last poll 2s ago, limit 16s); 5 records wait, the first for 2s"},
		"given and not taken": {func(t *testing.T, eng *stream.Engine, m *rig.GroupMember) map[string]stream.Consumer {
			y := rig.NewMember(t, eng, stream.ConsumerConfig{MaxPollInterval: time.Minute})
			time.Sleep(time.Second)
			kit.Check(t, m.Close(t.Context()))
			time.Sleep(2 * time.Second)
			return map[string]stream.Consumer{"y": y}
		}, "it has waited 2s for member y (last poll 3s ago, limit 1m0s) to take it; 5 records wait, the first for 3s"},
		"paused": {func(t *testing.T, eng *stream.Engine, m *rig.GroupMember) map[string]stream.Consumer {
			_ = kit.Must(m.Poll(t.Context(), 1))(t)
			m.Pause(rig.TP("a", 0))
			time.Sleep(3 * time.Second)
			m.Pause(rig.TP("a", 0)) // it was already
			time.Sleep(time.Second)
			return nil
		}, "paused by the application for 4s at offset 1; 4 records wait, the first for 4s"},
		"no member": {func(t *testing.T, eng *stream.Engine, m *rig.GroupMember) map[string]stream.Consumer {
			_ = kit.Must(m.Poll(t.Context(), 2))(t)
			rig.Finish(m)
			kit.Check(t, m.Close(t.Context()))
			time.Sleep(time.Minute)
			return nil
		}, "the group has no member; 3 records wait, the first for 1m0s"},
		"unassigned": {func(t *testing.T, eng *stream.Engine, m *rig.GroupMember) map[string]stream.Consumer {
			_ = kit.Must(m.Poll(t.Context(), 2))(t)
			kit.Check(t, m.Commit(t.Context()))
			kit.Check(t, m.Subscribe("b"))
			m.PollOnce(t)
			return nil
		}, "no member has it; 3 records wait, the first for 0s"},
		"static": {func(t *testing.T, eng *stream.Engine, m *rig.GroupMember) map[string]stream.Consumer {
			kit.Check(t, m.Close(t.Context()))
			time.Sleep(time.Second)
			m.Consumer = rig.NewConsumer(t, eng, stream.ConsumerConfig{
				Group: "g", Topics: []string{"a"}, InstanceID: "s", Reset: stream.ResetEarliest,
			})
			kit.Check(t, m.Close(t.Context()))
			time.Sleep(time.Second)
			return nil
		}, "static member * has closed and has not come back; 5 records wait, the first for 2s"},
		"reading": {func(t *testing.T, eng *stream.Engine, m *rig.GroupMember) map[string]stream.Consumer {
			ctx, cancel := context.WithCancel(t.Context())
			kit.Check(t, m.Close(t.Context()))
			x := rig.NewMember(t, eng, stream.ConsumerConfig{MinBytes: 1 << 20, MaxWait: rig.Forever})
			done := make(chan struct{})
			go func() {
				defer close(done)
				_, _ = x.Poll(ctx, 1)
			}()
			t.Cleanup(func() { cancel(); <-done })
			time.Sleep(time.Second)
			return map[string]stream.Consumer{"x": x}
		}, "member x is reading at offset 0; 5 records wait, the first for 1s"},
		"stopped": {func(t *testing.T, eng *stream.Engine, m *rig.GroupMember) map[string]stream.Consumer {
			kit.Check(t, m.Close(t.Context()))
			x := rig.NewMember(t, eng, stream.ConsumerConfig{Reset: stream.ResetNone})
			_, err := x.Poll(t.Context(), 1)
			kit.Is(t, err, stream.ErrNoOffset)
			return map[string]stream.Consumer{"x": x}
		}, "member x stopped at offset 0 until Seek or Resume: a-0: " + stream.ErrNoOffset.Error()},
	} {
		t.Run(name, func(t *testing.T) {
			streamtest.Run(t, func(t *testing.T, eng *stream.Engine) {
				rig.Create(t, eng, "a", 1)
				rig.Create(t, eng, "b", 1)
				rig.Fill(t, eng, rig.TP("a", 0), 0, 5)
				m := rig.NewMember(t, eng, stream.ConsumerConfig{MaxPollInterval: limit})
				names := tc.act(t, eng, m)
				if names == nil {
					names = map[string]stream.Consumer{}
				}
				names["m"] = m
				text := rig.Explained(t, eng, rig.TP("a", 0), names)
				if name == "static" {
					for _, mi := range rig.GroupOf(t, eng).Members {
						text = strings.ReplaceAll(text, mi.MemberID, "*")
					}
				}
				kit.Eq(t, "explained", text, tc.want)
			})
		})
	}
}

// Explain distinguishes records that are not yet durable from a partition that is offline after a storage error. It
// names the owner.
func TestExplainWhatIsNotDurableAndWhatHasFailed(t *testing.T) {
	rig.OnSlowDisk(t, 1, func(t *testing.T, d *rig.SlowDisk, eng *stream.Engine) {
		rig.Fill(t, eng, rig.TP("a", 0), 0, 3)
		m := rig.NewMember(t, eng, stream.ConsumerConfig{Visibility: stream.Durable, ManualCommit: true})
		m.PollOnce(t)
		names := map[string]stream.Consumer{"m": m}
		kit.Eq(t, "explained", rig.Explained(t, eng, rig.TP("a", 0), names),
			"member m has read everything that is durable, up to offset 0; 3 records are not synced yet")
		kit.Check(t, rig.NewConsumer(t, eng, stream.ConsumerConfig{Group: "other"}).CommitOffsets(t.Context(),
			stream.Offsets{rig.TP("a", 0): {Offset: 3}}))
		m.PollOnce(t)
		kit.Eq(t, "explained", rig.Explained(t, eng, rig.TP("a", 0), names), "member m is caught up at offset 3")
		xs := kit.Must(eng.Admin().Explain(t.Context(), "g"))(t)
		kit.Eq(t, "owner", []any{len(xs), xs[0].TopicPartition, xs[0].Member}, []any{1, rig.TP("a", 0), m.Group().MemberID})

		d.Inject(vfs.Failing(vfs.OpSync, "/a-0/", errors.New("injected")))
		_, err := rig.NewProducer(t, eng, stream.ProducerConfig{}).ProduceSync(t.Context(), &stream.Record{Topic: "a"})
		kit.Is(t, err, stream.ErrPartitionFailed)
		text := rig.Explained(t, eng, rig.TP("a", 0), nil)
		if !strings.HasPrefix(text, "the partition is offline after a storage error: ") || !strings.Contains(text, "injected") {
			t.Errorf("explained: %s", text)
		}
		d.Inject(nil)
		time.Sleep(time.Minute)
		kit.Eq(t, "state", kit.Must(eng.Admin().Health(t.Context(), rig.TP("a", 0)))(t)[0].State, stream.PartitionOK)
	})
}

// Explain lists partitions in order, including those with offsets but no subscriber and those with a subscriber but no
// offset.
func TestExplainNamesEveryPartition(t *testing.T) {
	streamtest.Run(t, func(t *testing.T, eng *stream.Engine) {
		rig.Create(t, eng, "a", 11)
		rig.Create(t, eng, "b", 2)
		kit.Check(t, eng.Admin().SetOffsets(t.Context(), "g", stream.Offsets{rig.TP("b", 1): {}}))
		ms := []*rig.GroupMember{rig.NewMember(t, eng, stream.ConsumerConfig{}), rig.NewMember(t, eng, stream.ConsumerConfig{})}
		rig.PollUntilStable(t, eng, ms...)
		var got []stream.TopicPartition
		owner := owners(t, ms, 5, 6)
		for _, x := range kit.Must(eng.Admin().Explain(t.Context(), "g"))(t) {
			got = append(got, x.TopicPartition)
			id := ""
			if m := owner[x.TopicPartition]; m != nil {
				id = m.Group().MemberID
			}
			kit.Eq(t, fmt.Sprint(x.TopicPartition), x.Member, id)
		}
		kit.Eq(t, "partitions", got, slices.Concat(rig.PartitionsOf("a", 0, 11), rig.PartitionsOf("b", 1, 2)))
	})
}

// Explain covers non-members that read for a group, each owner of a shared partition, and missing topics.
func TestExplainOfSeveralReaders(t *testing.T) {
	streamtest.Run(t, func(t *testing.T, eng *stream.Engine) {
		rig.Create(t, eng, "a", 1)
		rig.Fill(t, eng, rig.TP("a", 0), 0, 5)
		texts := func() (all []string) {
			for _, x := range kit.Must(eng.Admin().Explain(t.Context(), "g"))(t) {
				all = append(all, strings.ReplaceAll(x.String(), "member "+x.Member, "it"))
			}
			return all
		}
		alone := rig.NewConsumer(t, eng, stream.ConsumerConfig{Group: "g", Reset: stream.ResetEarliest})
		kit.Check(t, alone.Assign(rig.TP("a", 0)))
		_ = kit.Must(alone.Poll(t.Context(), 2))(t)
		kit.Eq(t, "before the first commit", texts(), []string{
			"a-0: a consumer that has chosen it by Assign is reading at offset 2; 3 records wait, the first for 0s",
		})
		kit.Check(t, alone.Close(t.Context()))
		toAll := []stream.Assignor{ownAssignor{false,
			func(ms []stream.GroupMember, _ map[string]int32) map[string][]stream.TopicPartition {
				out := map[string][]stream.TopicPartition{}
				for _, m := range ms {
					out[m.ID] = rig.PartitionsOf("a", 0, 1)
				}
				return out
			}}}
		c := stream.ConsumerConfig{Topics: []string{"a", "mistyped"}, Assignors: toAll}
		x, y := rig.NewMember(t, eng, c), rig.NewMember(t, eng, c)
		rig.PollUntilStable(t, eng, x, y)
		y.Pause(rig.TP("a", 0))
		all := texts()
		slices.Sort(all)
		kit.Eq(t, "explained", all, []string{
			"a-0: it is caught up at offset 5",
			"a-0: paused by the application for 0s at offset 5; caught up",
			"mistyped-0: it is subscribed to, and there is no topic of this name",
		})
	})
}

// Explain names the transaction that blocks a read-committed consumer, with its producer, offset and age.
// Read-uncommitted consumers are not blocked (B2).
func TestExplainHeldReaders(t *testing.T) {
	streamtest.Run(t, func(t *testing.T, eng *stream.Engine) {
		rig.Create(t, eng, "a", 1)
		rig.Fill(t, eng, rig.TP("a", 0), 0, 2)
		tx := rig.Begin(t, rig.TxnProducer(t, eng, "payments"))
		rig.Put(t, tx, rig.TP("a", 0), "open")
		rig.Fill(t, eng, rig.TP("a", 0), 3, 5)
		kit.Check(t, eng.Admin().SetOffsets(t.Context(), "g", rig.OffsetAt(rig.TP("a", 0), 0)))
		say := func(when string, m *rig.GroupMember, want ...string) {
			t.Helper()
			text := rig.Explained(t, eng, rig.TP("a", 0), map[string]stream.Consumer{"m": m})
			for _, w := range want {
				if !strings.Contains(text, w) {
					t.Errorf("%s: %q does not say %q", when, text, w)
				}
			}
		}
		nonMember := &rig.GroupMember{Consumer: rig.NewConsumer(t, eng, stream.ConsumerConfig{Group: "g"})}
		say("without members", nonMember, "no member", "at offset 2 by the open transaction payments of producer")
		m := rig.NewMember(t, eng, stream.ConsumerConfig{Isolation: stream.ReadCommitted, ManualCommit: true})
		kit.Eq(t, "polled", rig.Values(m.PollOnce(t)), rig.Numbers(0, 2))
		time.Sleep(7 * time.Second)
		info := kit.Must(eng.Admin().Transactions(t.Context()))(t)[0]
		say("held", m, "member m is held at offset 2 by the open transaction payments of producer "+
			fmt.Sprintf("%d, epoch %d", info.ProducerID, info.ProducerEpoch), "7s old")
		kit.Check(t, m.Close(t.Context()))
		m = rig.NewMember(t, eng, stream.ConsumerConfig{Isolation: stream.ReadUncommitted, ManualCommit: true})
		kit.Eq(t, "polled", len(m.PollOnce(t)), 5)
		if text := rig.Explained(t, eng, rig.TP("a", 0), nil); strings.Contains(text, "transaction") {
			t.Errorf("read-uncommitted consumer: %s", text)
		}
		kit.Check(t, tx.Commit(t.Context()))
		kit.Check(t, m.Close(t.Context()))
		m = rig.NewMember(t, eng, stream.ConsumerConfig{Isolation: stream.ReadCommitted, ManualCommit: true})
		kit.Eq(t, "polled", len(m.PollOnce(t)), 5)
		m.PollOnce(t)
		say("at the end, behind a marker", m, "caught up at offset 6")
	})
}
