package engine_test

import (
	"errors"
	"math"
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/internals"
	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/internal/test/rig"
	"github.com/runnelmq/runnel/stream"
)

// Times beyond the range of UnixMilli, or at its end.
var (
	latestTimes   = []time.Time{time.Unix(1<<63-62135596801, 999999999), time.Unix(math.MaxInt64, 0), time.Unix(1<<62, 0)}
	earliestTimes = []time.Time{time.Unix(math.MinInt64, 0), time.Unix(-1e16, 0), time.UnixMilli(math.MinInt64)}
)

// The latest times and the greatest shift lead to the log end, and the earliest to the log start.
func TestSeekToExtremes(t *testing.T) {
	rig.InVirtualTime(t, func(t *testing.T, g *rig.TimedDir) {
		ctx, admin, a := t.Context(), g.Eng.Admin(), rig.TP("a", 0)
		rig.Create(t, g.Eng, "a", 1)
		g.Alter("a", map[string]string{"index.interval.bytes": "0"})
		g.Write(a, 5, time.Second)
		c := rig.NewConsumer(t, g.Eng, stream.ConsumerConfig{})
		kit.Check(t, c.Assign(a))
		for want, times := range map[int64][]time.Time{5: latestTimes, 0: earliestTimes} {
			for _, at := range times {
				kit.Check(t, c.SeekToTime(ctx, at))
				kit.Eq(t, "position", kit.Must(c.Position(a))(t), want)
				kit.Eq(t, "found", len(kit.Must(admin.OffsetsForTime(ctx, at, a))(t)) > 0, want == 0)
				moved := kit.Must(admin.ResetOffsets(ctx, "g", stream.ToTime(at), a))(t)
				kit.Eq(t, "reset", moved[a].Offset, want)
			}
		}
	})
	for by, want := range map[int64]int64{math.MaxInt64: 9, math.MinInt64: 2} {
		kit.Eq(t, "shifted", kit.Must(internals.ResolveOffset(stream.ToShift(by), 5, 2, 9, nil))(t), want)
	}
}

// A timestamp that a batch cannot hold is refused. One in the far future is no lag.
func TestExtremeTimestamps(t *testing.T) {
	rig.InVirtualTime(t, func(t *testing.T, g *rig.TimedDir) {
		ctx, a := t.Context(), rig.TP("a", 0)
		rig.Create(t, g.Eng, "a", 1)
		p := rig.NewProducer(t, g.Eng, stream.ProducerConfig{})
		for _, at := range append(latestTimes, earliestTimes...) {
			_, err := p.ProduceSync(ctx, &stream.Record{Topic: "a", Timestamp: at})
			if !errors.Is(err, stream.ErrInvalidRecord) {
				t.Fatalf("second %d: %v", at.Unix(), err)
			}
		}
		kit.Must(p.ProduceSync(ctx, &stream.Record{Topic: "a", Timestamp: time.Now().AddDate(400, 0, 0)}))(t)
		c := rig.NewConsumer(t, g.Eng, stream.ConsumerConfig{})
		kit.Check(t, c.Assign(a))
		kit.Check(t, c.Seek(a, 0))
		kit.Eq(t, "lag", kit.Must(c.Lag(ctx, a))(t)[a], stream.Lag{Records: 1})
	})
}

// The longest duration means "never" in every setting that accepts it.
func TestLongestDurations(t *testing.T) {
	const never = time.Duration(math.MaxInt64)
	rig.InVirtualTime(t, func(t *testing.T, g *rig.TimedDir) {
		ctx, a := t.Context(), rig.TP("a", 0)
		g.Reopen(func(o *stream.Options) {
			o.SyncInterval, o.CleanInterval, o.OffsetRetention, o.CloseTimeout = never, never, never, never
		})
		g.Topic("a", stream.TopicConfig{Retention: never, DeleteRetention: never})
		p := rig.NewProducer(t, g.Eng, stream.ProducerConfig{Linger: never, MaxBlock: never})
		c := rig.NewConsumer(t, g.Eng, stream.ConsumerConfig{
			Group: "g", InstanceID: "i", CommitInterval: never, MaxPollInterval: never, SessionTimeout: never, MaxWait: never,
		})
		kit.Check(t, c.Subscribe("a"))
		began := time.Now()
		go func() {
			for range 2 {
				p.Produce(ctx, &stream.Record{Topic: "a"}, nil)
				time.Sleep(time.Hour)
				rig.Report(t, p.Flush(ctx))
			}
		}()
		for rs, err := range c.Batches(ctx, 2, never) {
			kit.Check(t, err)
			kit.Eq(t, "records", len(rs), 2)
			break
		}
		kit.Eq(t, "waited", time.Since(began).Round(time.Second), 2*time.Hour)
		kit.Advance(time.Hour)
		kit.Check(t, c.Commit(ctx))
		g.Reopen()
		kit.Advance(time.Minute)
		kit.Eq(t, "log start", rig.StartOf(t, g.Eng, a), 0)
	})
}

// A clock jump that is longer than a time.Duration wipes no topic. (F8)
func TestClockJumpsByCenturies(t *testing.T) {
	for _, to := range []time.Time{time.Date(2400, 1, 1, 0, 0, 0, 0, time.UTC), latestTimes[0]} {
		rig.InVirtualTime(t, func(t *testing.T, g *rig.TimedDir) {
			g.Topic("a", stream.TopicConfig{Retention: time.Hour})
			g.Write(rig.TP("a", 0), 3, time.Minute)
			g.Reopen(func(o *stream.Options) { o.WallClock = func() time.Time { return to } })
			kit.Advance(2 * time.Minute)
			kit.Eq(t, "log start", rig.StartOf(t, g.Eng, rig.TP("a", 0)), 0)
			kit.Eq(t, "events", len(g.Seen.Jumps), 1)
		})
	}
}
