package streamtest_test

import (
	"context"
	"log/slog"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/cron"
	"github.com/runnelmq/runnel/stream/streamtest"
)

const day = 24 * time.Hour

// In a year of virtual time, each scheduled job and each tick starts once and on time.
func TestAYearOfSchedules(t *testing.T) {
	quiet := streamtest.WithOptions(stream.Options{Logger: slog.New(slog.DiscardHandler)})
	streamtest.Run(t, func(t *testing.T, eng *stream.Engine) {
		f := &fixture{t, t.Context(), eng}
		f.ok(eng.Admin().CreateTopic(f.ctx, "in", stream.TopicConfig{DeleteFinished: true}))
		f.ok(eng.Admin().CreateTopic(f.ctx, "nightly", stream.TopicConfig{Retention: 7 * day}))
		for month := range 12 {
			due := time.Now().AddDate(0, month, 14)
			streamtest.ProduceRecords(f, eng, "in", job("", due.Format(time.RFC3339), stream.NotBefore(due)))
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
		time.Sleep(365 * day)
		streamtest.WaitCaughtUp(f, eng, "q")
		kit.Eq(f, "jobs", eng.Metrics().Queues["q"].Delivered, 12+365)
		kit.Eq(f, "jobs on time", onTime.Load(), 12+365)
	}, quiet)
}

// The cleaner leaves out rounds while an engine is idle, and still acts on time: when a record expires, when one comes
// that has expired already, and when a job is finished.
func TestCleanerOfAnIdleEngineIsOnTime(t *testing.T) {
	streamtest.Run(t, func(t *testing.T, eng *stream.Engine) {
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
		time.Sleep(6 * time.Minute)
		f.holds("out")

		streamtest.ProduceRecords(f, eng, "in", job("", strings.Repeat("x", 500_000), dueIn(day+20*time.Minute)))
		f.work(f.queue(), accept)
		time.Sleep(day + 23*time.Minute)
		f.holds("in")
	})
}
