package consumer_test

import (
	"context"
	"fmt"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/internal/test/rig"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/streamtest"
)

// duringRelease calls body in a loop body for a-1, while the commit that releases a-0 waits for a sync.
func duringRelease(t *testing.T, syncTime time.Duration, body func(t *testing.T, eng *stream.Engine, m, next *rig.GroupMember)) {
	rig.OnSlowDisk(t, 2, func(t *testing.T, d *rig.SlowDisk, eng *stream.Engine) {
		rig.Fill(t, eng, rig.TP("a", 0), 0, 1)
		rig.Fill(t, eng, rig.TP("a", 1), 0, 1)
		d.OnSync(func(string) { time.Sleep(syncTime) })
		m := rig.NewMember(t, eng, stream.ConsumerConfig{MaxPollInterval: limit})
		for r, err := range m.Records(t.Context()) {
			kit.Check(t, err)
			if r.Partition == 1 {
				next := rig.NewMember(t, eng, stream.ConsumerConfig{})
				synctest.Wait()
				body(t, eng, m, next)
				return
			}
		}
	})
}

// No call in a loop body fails because another partition is being released. The next owner does not repeat its record.
func TestCallsDuringARelease(t *testing.T) {
	ctx := context.Background()
	for name, tc := range map[string]struct {
		call      func(m *rig.GroupMember) error
		committed int64
	}{
		"Commit": {func(m *rig.GroupMember) error { return m.Commit(ctx) }, 1},
		"CommitAsync": {func(m *rig.GroupMember) error {
			done := make(chan error)
			m.CommitAsync(nil, func(_ stream.Offsets, err error) { done <- err })
			return <-done
		}, 1},
		"Close":       {func(m *rig.GroupMember) error { return m.Close(ctx) }, 0},
		"Subscribe":   {func(m *rig.GroupMember) error { return m.Subscribe("a") }, 0},
		"Unsubscribe": {(*rig.GroupMember).Unsubscribe, 0},
	} {
		t.Run(name, func(t *testing.T) {
			duringRelease(t, time.Second, func(t *testing.T, eng *stream.Engine, m, next *rig.GroupMember) {
				kit.Check(t, tc.call(m))
				synctest.Wait()
				kit.Eq(t, "committed", rig.GroupOf(t, eng).Offsets[rig.TP("a", 1)].Offset, tc.committed)
				kit.Eq(t, "read again", len(byPartition(next.PollOnce(t))[rig.TP("a", 0)]), 0)
				kit.Eq(t, "position", kit.Must(next.Position(rig.TP("a", 0)))(t), 1)
			})
		})
	}
}

// A member that is evicted during a release neither commits nor disturbs the next owner.
func TestEvictionDuringARelease(t *testing.T) {
	duringRelease(t, time.Second, func(t *testing.T, eng *stream.Engine, m, next *rig.GroupMember) {
		streamtest.Evict(t, eng, "g", m.Group().MemberID)
		kit.Eq(t, "read", len(next.PollOnce(t)), 2)
		time.Sleep(2 * time.Second)
		kit.Eq(t, "offsets", len(rig.GroupOf(t, eng).Offsets), 0)
		kit.Check(t, next.Commit(t.Context()))
	})
}

// A poll that waits for a release on a slow disk counts as polling.
func TestPollThatWaitsForAReleaseIsNotLate(t *testing.T) {
	duringRelease(t, 2*limit, func(t *testing.T, _ *stream.Engine, m, _ *rig.GroupMember) { m.PollOnce(t) })
}

// A partition whose position the loop body has read or set stays, and that position is not committed meanwhile.
func TestReleaseLeavesWhatTheBodySeeksIn(t *testing.T) {
	for name, touch := range map[string]func(m *rig.GroupMember) error{
		"SeekToEnd": func(m *rig.GroupMember) error { return m.SeekToEnd(rig.TP("a", 1)) },
		"Position":  func(m *rig.GroupMember) error { _, err := m.Position(rig.TP("a", 1)); return err },
	} {
		t.Run(name, func(t *testing.T) {
			streamtest.Run(t, func(t *testing.T, eng *stream.Engine) {
				rig.Create(t, eng, "a", 2)
				rig.Fill(t, eng, rig.TP("a", 0), 0, 1)
				rig.Fill(t, eng, rig.TP("a", 1), 0, 3)
				m := rig.NewMember(t, eng, stream.ConsumerConfig{})
				for range m.Records(t.Context()) {
					kit.Check(t, touch(m))
					next := rig.NewMember(t, eng, stream.ConsumerConfig{})
					synctest.Wait()
					rig.Report(t, m.Seek(rig.TP("a", 1), 0))
					rig.PollUntilStable(t, eng, m, next)
					kit.Eq(t, "read by the next owner", next.Read(), rig.Numbers(0, 3))
					break
				}
			})
		})
	}
}

// A long transaction of Process holds up only its own partition. No job runs twice.
func TestLongTransactionHoldsUpOnlyItsPartition(t *testing.T) {
	for slow := range int32(3) {
		streamtest.Run(t, func(t *testing.T, eng *stream.Engine) {
			rig.Create(t, eng, "a", 3)
			var done atomic.Int64
			for i := range 3 {
				streamtest.Go(t, func(ctx context.Context) error {
					return eng.Process(ctx, stream.ProcessConfig{
						Producer:   stream.ProducerConfig{TransactionalID: fmt.Sprint(i)},
						Consumer:   stream.ConsumerConfig{Group: "g", Topics: []string{"a"}, Reset: stream.ResetEarliest},
						MaxRecords: 1,
					}, func(_ context.Context, _ stream.Txn, rs []stream.Record) error {
						if rs[0].Partition == slow && rs[0].Offset == 2 {
							time.Sleep(10 * time.Second)
						}
						done.Add(1)
						return nil
					})
				})
				for _, p := range rig.PartitionsOf("a", 0, 3) {
					rig.Fill(t, eng, p, 5*i, 5*i+5)
				}
				time.Sleep(time.Second)
			}
			atOnce := done.Load()
			time.Sleep(time.Minute)
			kit.Eq(t, "done at once", atOnce, 15+15+2)
			kit.Eq(t, "done in the end", done.Load(), 45)
		})
	}
}
