package consumer_test

import (
	"fmt"
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/internal/test/rig"
	"github.com/runnelmq/runnel/stream"
)

func TestSeekMovesThePosition(t *testing.T) {
	rig.OnFileSystems(t, func(t *testing.T, g *rig.Dir) {
		eng := g.Open()
		rig.Create(t, eng, "a", 2)
		p := rig.NewProducer(t, eng, stream.ProducerConfig{Partitioner: stream.ManualPartitioner()})
		for i, v := range rig.Numbers(0, 9) {
			kit.Must(p.ProduceSync(t.Context(), &stream.Record{
				Topic: "a", Value: []byte(v), Timestamp: time.UnixMilli(int64(i) * 10),
			}))(t)
		}
		c := rig.NewConsumer(t, eng, stream.ConsumerConfig{Topics: []string{"a"}})
		zero, one := rig.TP("a", 0), rig.TP("a", 1)
		pos := func(want0, want1 int64) {
			t.Helper()
			kit.Eq(t, "positions", []int64{kit.Must(c.Position(zero))(t), kit.Must(c.Position(one))(t)},
				[]int64{want0, want1})
		}
		pos(9, 0) // ResetLatest
		kit.Check(t, c.SeekToStart())
		pos(0, 0)
		kit.Eq(t, "polled", rig.Poll(t, c, 2), rig.Numbers(0, 2))
		pos(2, 0)
		kit.Check(t, c.Seek(zero, 7))
		pos(7, 0)
		kit.Eq(t, "polled", rig.Poll(t, c, 1), rig.Numbers(7, 8))
		kit.Check(t, c.Seek(zero, 7)) // within the current batch
		kit.Eq(t, "polled", rig.Poll(t, c, 9), rig.Numbers(7, 9))
		kit.Check(t, c.SeekToEnd(one))
		pos(9, 0)
		kit.Check(t, c.SeekToStart(zero))
		kit.Check(t, c.SeekToEnd(zero))
		pos(9, 0)
		kit.Is(t, c.Seek(zero, -1), stream.ErrOffsetOutOfRange)
		pos(9, 0)

		for at, want := range map[int64]int64{-5: 0, 0: 0, 1: 1, 10: 1, 79: 8, 80: 8, 81: 9} {
			kit.Check(t, c.SeekToTime(t.Context(), time.UnixMilli(at)))
			pos(want, 0) // the other partition has no such record: its end
		}
		kit.Check(t, c.SeekToStart(zero))
		kit.Check(t, c.SeekToTime(t.Context(), time.UnixMilli(30), one))
		pos(0, 0)
		// A batch's records are found one by one.
		var rs []stream.Record
		for i := range 5 {
			rs = append(rs, stream.Record{Topic: "a", Partition: 1, Timestamp: time.UnixMilli(int64(i) * 10)})
		}
		kit.Must(p.ProduceAll(t.Context(), rs, nil))(t)
		kit.Check(t, c.SeekToTime(t.Context(), time.UnixMilli(25)))
		pos(3, 3)
	})
}

func TestSeekEndsAtTheDurableEndForDurableReaders(t *testing.T) {
	rig.OnFileSystems(t, func(t *testing.T, g *rig.Dir) {
		eng := g.Open(func(o *stream.Options) { o.SyncInterval = rig.Forever })
		rig.Create(t, eng, "a", 1)
		p := rig.NewProducer(t, eng, stream.ProducerConfig{})
		send := func(acks stream.Acks) {
			kit.Must(p.ProduceSync(t.Context(), &stream.Record{Topic: "a", Acks: acks, Timestamp: time.UnixMilli(5)}))(t)
		}
		send(stream.AcksSynced)
		send(stream.AcksWritten)
		send(stream.AcksNone)
		durable := rig.NewConsumer(t, eng, stream.ConsumerConfig{Topics: []string{"a"}, Visibility: stream.Durable})
		published := rig.NewConsumer(t, eng, stream.ConsumerConfig{Topics: []string{"a"}})
		for _, c := range []stream.Consumer{durable, published} {
			kit.Check(t, c.SeekToEnd())
		}
		kit.Eq(t, "ends", []int64{
			kit.Must(durable.Position(rig.TP("a", 0)))(t), kit.Must(published.Position(rig.TP("a", 0)))(t),
		}, []int64{1, 3})
		kit.Check(t, durable.SeekToTime(t.Context(), time.UnixMilli(6)))
		kit.Eq(t, "no such time", kit.Must(durable.Position(rig.TP("a", 0)))(t), 1)
		kit.Check(t, durable.SeekToStart())
		kit.Eq(t, "durable", len(rig.Poll(t, durable, 9)), 1)
		kit.Check(t, durable.Seek(rig.TP("a", 0), 2)) // published but not yet durable: the consumer waits
		kit.Eq(t, "not durable", len(rig.Poll(t, durable, 9)), 0)
		kit.Eq(t, "position", kit.Must(durable.Position(rig.TP("a", 0)))(t), 2)
		kit.Eq(t, "end", rig.EndOf(t, eng, rig.TP("a", 0)), 3)
		send(stream.AcksSynced)
		kit.Eq(t, "durable", len(rig.Poll(t, durable, 9)), 2)
	})
}

// The reset policy and the position decide where a poll continues. The log holds offsets 0 to 4 and is never trimmed
// here, so no position is before its start.
func TestResetPolicyAppliesWhereTheLogHasNoSuchOffset(t *testing.T) {
	const none = -1
	for _, tc := range []struct {
		reset  stream.Reset
		seek   int64 // none: no position and no committed offset
		want   int64 // position after one poll of one record; none: the error
		err    error
		record bool
	}{
		{stream.ResetEarliest, none, 1, nil, true},
		{stream.ResetEarliest, 0, 1, nil, true},
		{stream.ResetEarliest, 4, 5, nil, true},
		{stream.ResetEarliest, 5, 5, nil, false}, // at the end
		{stream.ResetEarliest, 6, 1, nil, true},  // past the end
		{stream.ResetEarliest, 1 << 62, 1, nil, true},
		{stream.ResetLatest, none, 5, nil, false},
		{stream.ResetLatest, 0, 1, nil, true},
		{stream.ResetLatest, 5, 5, nil, false},
		{stream.ResetLatest, 6, 5, nil, false},
		{stream.ResetLatest, 1 << 62, 5, nil, false},
		{stream.ResetNone, none, none, stream.ErrNoOffset, false},
		{stream.ResetNone, 0, 1, nil, true},
		{stream.ResetNone, 5, 5, nil, false},
		{stream.ResetNone, 6, none, stream.ErrOffsetOutOfRange, false},
	} {
		t.Run(fmt.Sprintf("policy %d at %d", tc.reset, tc.seek), func(t *testing.T) {
			rig.OnFileSystems(t, func(t *testing.T, g *rig.Dir) {
				eng := g.Open()
				rig.Create(t, eng, "a", 1)
				rig.Fill(t, eng, rig.TP("a", 0), 0, 5)
				for _, visibility := range []stream.Visibility{stream.Published, stream.Durable} {
					c := rig.NewConsumer(t, eng, stream.ConsumerConfig{
						Reset: tc.reset, Group: "g", ManualCommit: true, Visibility: visibility,
					})
					kit.Check(t, c.CommitOffsets(t.Context(), nil))
					if visibility == stream.Durable {
						p := rig.NewProducer(t, eng, stream.ProducerConfig{}) // syncs the log without using an offset
						kit.Must(p.ProduceAll(t.Context(), nil, nil))(t)
						other := rig.NewConsumer(t, eng, stream.ConsumerConfig{Group: "h"})
						kit.Check(t, other.CommitOffsets(t.Context(), stream.Offsets{rig.TP("a", 0): {Offset: 5}}))
					}
					kit.Check(t, c.Assign(rig.TP("a", 0)))
					if tc.seek != none {
						kit.Check(t, c.Seek(rig.TP("a", 0), tc.seek))
						kit.Eq(t, "Seek takes any offset", kit.Must(c.Position(rig.TP("a", 0)))(t), tc.seek)
					}
					rs, err := c.Poll(t.Context(), 1)
					if tc.err != nil {
						kit.Is(t, err, tc.err)
						continue
					}
					kit.Check(t, err)
					if tc.record {
						kit.Eq(t, "records", len(rs), 1)
						kit.Eq(t, "offset", rs[0].Offset, tc.want-1)
					} else {
						kit.Eq(t, "records", len(rs), 0)
					}
					kit.Eq(t, "position", kit.Must(c.Position(rig.TP("a", 0)))(t), tc.want)
				}
			})
		})
	}
}

func TestCommittedOffsetComesBeforeTheResetPolicy(t *testing.T) {
	rig.OnFileSystems(t, func(t *testing.T, g *rig.Dir) {
		eng := g.Open()
		rig.Create(t, eng, "a", 1)
		rig.Fill(t, eng, rig.TP("a", 0), 0, 5)
		for _, reset := range []stream.Reset{stream.ResetEarliest, stream.ResetLatest, stream.ResetNone} {
			c := rig.NewConsumer(t, eng, stream.ConsumerConfig{Group: "g", Reset: reset, ManualCommit: true})
			kit.Check(t, c.CommitOffsets(t.Context(), stream.Offsets{rig.TP("a", 0): {Offset: 3}}))
			kit.Check(t, c.Assign(rig.TP("a", 0)))
			kit.Eq(t, "position", kit.Must(c.Position(rig.TP("a", 0)))(t), 3)
			kit.Eq(t, "polled", rig.Poll(t, c, 9), rig.Numbers(3, 5))
		}
	})
}
