package streamtest_test

import (
	"context"
	"log/slog"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/runnelmq/runnel/internal/internals"
	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/cron"
	"github.com/runnelmq/runnel/stream/streamtest"
)

const day = 24 * time.Hour

// withAndWithoutVirtualTime runs fn on an engine that is told of virtual time, and then in a program's own bubble on one
// that is not. The second engine sets all the timers that it sets in production.
func withAndWithoutVirtualTime(t *testing.T, fn func(t *testing.T, eng *stream.Engine, told bool)) {
	o := stream.Options{Logger: slog.New(slog.DiscardHandler)}
	t.Run("streamtest", func(t *testing.T) {
		streamtest.Run(t, func(t *testing.T, eng *stream.Engine) {
			kit.Eq(t, "the option", internals.Broker(eng).Injection.VirtualTime.Load(), true)
			fn(t, eng, true)
		}, streamtest.WithOptions(o))
	})
	t.Run("own bubble", func(t *testing.T) {
		synctest.Test(t, func(t *testing.T) {
			eng := kit.Must(stream.OpenMemory(&o))(t)
			t.Cleanup(func() { kit.Check(t, eng.Close()) })
			kit.Eq(t, "the option", internals.Broker(eng).Injection.VirtualTime.Load(), false)
			fn(t, eng, false)
		})
	})
}

// In real time the wall clock can step, so the engine must go on watching it.
func TestRealTimeIsNotTakenForVirtual(t *testing.T) {
	kit.Eq(t, "the option", internals.Broker(streamtest.New(t)).Injection.VirtualTime.Load(), false)
}

// In a year of virtual time, each scheduled job and each tick starts once and on time.
func TestAYearOfSchedules(t *testing.T) {
	kit.Slow(t)
	withAndWithoutVirtualTime(t, func(t *testing.T, eng *stream.Engine, told bool) {
		days := 365
		if !told {
			days = 3 // the queue reads the wall clock once in each virtual second
		}
		f := &fixture{t, t.Context(), eng}
		f.ok(eng.Admin().CreateTopic(f.ctx, "in", stream.TopicConfig{DeleteFinished: true}))
		f.ok(eng.Admin().CreateTopic(f.ctx, "nightly", stream.TopicConfig{Retention: 7 * day}))
		for i := range 12 {
			due := time.Now().Add(time.Duration(days) * day / 13 * time.Duration(i+1)).Truncate(time.Second)
			streamtest.ProduceRecords(f, eng, "in", jobRecord("", due.Format(time.RFC3339), stream.NotBefore(due)))
		}
		streamtest.Go(f, func(ctx context.Context) error {
			return cron.Run(ctx, eng, cron.Config{Jobs: []cron.Job{{Name: "n", Schedule: "30 2 * * *", Topic: "nightly"}}})
		})

		var onTime atomic.Int64
		f.work(f.openQueue(eng, stream.QueueConfig{Topics: []string{"nightly"}}), func(d *stream.Delivery) error {
			due, isTick := cron.Tick(d.Record)
			if !isTick {
				due, _ = time.Parse(time.RFC3339, string(d.Value)) // after an error it is not on time
			}
			if late := time.Since(due); 0 <= late && late < time.Second {
				onTime.Add(1)
			}
			return nil
		})
		time.Sleep(time.Duration(days) * day)
		streamtest.WaitCaughtUp(f, eng, "q")
		kit.Eq(f, "jobs", eng.Metrics().Queues["q"].Delivered, int64(12+days))
		kit.Eq(f, "jobs on time", onTime.Load(), int64(12+days))
	})
}

// The cleaner leaves out rounds while an engine is idle, and still acts on time: when a record expires, also one with an old
// timestamp, and when a job is finished.
func TestCleanerOfAnIdleEngineIsOnTime(t *testing.T) {
	kit.Slow(t)
	withAndWithoutVirtualTime(t, func(t *testing.T, eng *stream.Engine, _ bool) {
		f := &fixture{t, t.Context(), eng}
		const retention = 3*day + 20*time.Minute
		f.ok(eng.Admin().CreateTopic(f.ctx, "out", stream.TopicConfig{Retention: retention}))
		f.ok(eng.Admin().CreateTopic(f.ctx, "in", stream.TopicConfig{DeleteFinished: true}))
		streamtest.Produce(f, eng, "out", "new")
		time.Sleep(retention - time.Second)
		f.holds("out", "new")
		time.Sleep(time.Minute)
		f.holds("out")

		time.Sleep(day + 20*time.Minute)
		streamtest.ProduceRecords(f, eng, "out", stream.Record{Value: []byte("old"), Timestamp: time.Now().Add(-9 * day)})
		time.Sleep(retention - time.Second)
		f.holds("out", "old")
		time.Sleep(time.Minute)
		f.holds("out")

		streamtest.ProduceRecords(f, eng, "in", jobRecord("", strings.Repeat("x", 500_000), dueIn(day+20*time.Minute)))
		f.work(f.queue(), accept)
		time.Sleep(day + 23*time.Minute)
		f.holds("in")
	})
}

// A queue and cron notice a step of Options.WallClock and Config.WallClock, whether or not they know that time is virtual.
func TestStepsOfTheWallClockAreNoticed(t *testing.T) {
	quiet := slog.New(slog.DiscardHandler)
	for _, told := range []bool{true, false} {
		synctest.Test(t, func(t *testing.T) {
			var skew atomic.Int64
			wall := func() time.Time { return time.Now().Add(time.Duration(skew.Load())) }
			eng := kit.Must(stream.OpenMemory(&stream.Options{WallClock: wall}))(t)
			t.Cleanup(func() { kit.Check(t, eng.Close()) })
			internals.Broker(eng).Injection.VirtualTime.Store(told)

			f := &fixture{t, t.Context(), eng}
			streamtest.CreateTopic(f, eng, "in", 1)
			streamtest.ProduceRecords(f, eng, "in", jobRecord("", "scheduled", dueIn(20*time.Hour)))
			streamtest.Go(f, func(ctx context.Context) error {
				daily := cron.Job{Name: "daily", Schedule: "@daily", Topic: "in"}
				return cron.Run(ctx, eng, cron.Config{Jobs: []cron.Job{daily}, WallClock: wall, Logger: quiet})
			})
			f.work(f.queue(), accept)
			time.Sleep(time.Hour)
			kit.Eq(f, "jobs before the step", eng.Metrics().Queues["q"].Delivered, 0)

			skew.Store(int64(day))
			time.Sleep(time.Minute + time.Second)
			kit.Eq(f, "jobs after the step", eng.Metrics().Queues["q"].Delivered, 2)
		})
	}
}
