package cron_test

import (
	"context"
	"fmt"
	"runtime"
	"sync/atomic"
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/cron"
)

// BenchmarkScheduler gives each of 100 000 tenants a nightly job, on a disk. It sets the jobs, lets all of them tick at
// once on three days, and starts the program again.
func BenchmarkScheduler(b *testing.B) {
	for _, skipIfOpen := range []bool{false, true} {
		b.Run(fmt.Sprint("SkipIfOpen=", skipIfOpen), func(b *testing.B) {
			for b.Loop() {
				measureScheduler(b, skipIfOpen)
			}
		})
	}
}

const manyJobs = 100_000

func nightlyJobs(b *testing.B, skipIfOpen bool) []cron.Job {
	var zones []*time.Location
	for _, name := range []string{"Europe/Berlin", "America/New_York", "Asia/Tokyo", "UTC"} {
		zones = append(zones, kit.Must(time.LoadLocation(name))(b))
	}
	jobs := make([]cron.Job, manyJobs)
	for i := range jobs {
		jobs[i] = cron.Job{
			Name: fmt.Sprintf("report/tenant-%06d", i), Schedule: fmt.Sprintf("%d %d * * *", i%60, i/60%6),
			Location: zones[i/360%len(zones)], Topic: "jobs", Value: fmt.Appendf(nil, `{"tenant":"tenant-%06d"}`, i),
			SkipIfOpen: skipIfOpen,
		}
	}
	return jobs
}

func measureScheduler(b *testing.B, skipIfOpen bool) {
	ctx, dir := b.Context(), b.TempDir()
	timed := func(unit string, fn func()) {
		began := time.Now()
		fn()
		b.ReportMetric(time.Since(began).Seconds(), unit)
	}
	var days atomic.Int64
	noon := time.Date(2027, time.January, 1, 12, 0, 0, 0, time.UTC)
	config := cron.SchedulerConfig{WallClock: func() time.Time { return noon.AddDate(0, 0, int(days.Load())) }}

	eng := kit.Must(stream.Open(dir, nil))(b)
	kit.Check(b, eng.Admin().CreateTopic(ctx, "jobs", stream.TopicConfig{Partitions: 4}))
	q := kit.Must(eng.NewQueue(ctx, stream.QueueConfig{Group: "pool", Topics: []string{"jobs"}, Workers: 64}))(b)
	s := kit.Must(cron.Open(ctx, eng, config))(b)
	jobs := nightlyJobs(b, skipIfOpen)
	timed("set-s", func() { kit.Check(b, s.Set(ctx, jobs...)) })
	timed("set-again-s", func() { kit.Check(b, s.Set(ctx, jobs...)) })
	for range 3 {
		days.Add(1)
		timed("tick-and-run-s", func() { runOneNight(b, s, q) })
	}
	kit.Check(b, s.Close(ctx))
	kit.Check(b, eng.Close())

	before := liveBytes()
	timed("start-s", func() {
		eng = kit.Must(stream.Open(dir, nil))(b)
		s = kit.Must(cron.Open(ctx, eng, config))(b)
	})
	b.ReportMetric((liveBytes()-before)/(1<<20), "live-MiB")
	b.ReportMetric(float64(countSeries(eng)), "series")
	timed("set-one-s", func() { kit.Check(b, s.Set(ctx, nightly)) })
	kit.Check(b, s.Close(ctx))
	kit.Check(b, eng.Close())
}

// runOneNight returns when the queue has run each job once.
func runOneNight(b *testing.B, s *cron.Scheduler, q stream.Queue) {
	ctx, stop := context.WithCancel(b.Context())
	defer stop()
	ended := make(chan error)
	go func() { ended <- s.Run(ctx) }()
	var calls atomic.Int64
	_ = q.Run(ctx, func(context.Context, *stream.Delivery) error { // it returns ctx's error
		if calls.Add(1) == manyJobs {
			stop()
		}
		return nil
	})
	<-ended
}

func liveBytes() float64 {
	runtime.GC()
	runtime.GC() // pools are emptied by the second one
	var m runtime.MemStats
	runtime.ReadMemStats(&m)
	return float64(m.HeapInuse + m.StackInuse)
}
