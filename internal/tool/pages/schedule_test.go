package pages

import (
	"context"
	"log/slog"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/cron"
	"github.com/runnelmq/runnel/stream/streamtest"
)

func (s *shop) daily(name, calls string, headers ...stream.Header) cron.Job {
	return cron.Job{Name: name, Schedule: "@daily"}.WithRecord(kit.Must(script.Record(s.queue, calls, headers...))(s.t))
}

func TestScheduleRunsNowAndShowsItsLastJobs(t *testing.T) {
	eachShop(t, stream.QueueConfig{}, func(s *shop) {
		ctx := s.t.Context()
		single := s.daily("single", "sleep:nap")
		single.SkipIfOpen = true
		scheduler := kit.Must(cron.Open(ctx, s.client, cron.SchedulerConfig{Name: "main"}))(s.t)
		kit.Check(s.t, scheduler.Set(ctx, s.daily("good", "shared step:report"), s.daily("bad", "shared step:broken"), single,
			s.daily("named", "sleep:nap", stream.JobID("only"))))
		kit.Check(s.t, scheduler.Close(ctx))
		runNow := func(name string) string { return s.confirm(s.linkTo(s.linkTo("?list=schedules", name), "Run now")) }

		kit.Contains(s.t, runNow("bad"), "The job was enqueued.", "dead", "declined")
		var last string
		for range 11 {
			last = runNow("good")
		}
		kit.Eq(s.t, "succeeded and dead", []int{strings.Count(last, "succeeded"), strings.Count(last, "dead")}, []int{10, 0})
		for name, refusal := range map[string]string{"single": "SkipIfOpen", "named": "duplicate"} {
			kit.Contains(s.t, runNow(name), "The job was enqueued.")
			kit.Contains(s.t, runNow(name), "409", refusal)
		}
	})
}

// cron.Run stores no record, so its job can be run only once there is a tick to copy.
func TestScheduleOfRunCopiesItsLastTick(t *testing.T) {
	eachShop(t, stream.QueueConfig{}, func(s *shop) {
		report := s.daily("report", "step:report")
		report.Schedule = "@every 1m"
		report.SkipIfOpen = true
		ctx, stop := context.WithCancel(s.t.Context())
		var runner sync.WaitGroup
		runner.Go(func() { _ = cron.Run(ctx, s.client, cron.Config{Jobs: []cron.Job{report}}) })
		defer runner.Wait()
		defer stop()
		settle()

		const question = "?schedule=report&change=run"
		s.sees(question, "That is not possible", "earlier tick")
		time.Sleep(time.Minute)
		s.sees(question, "Run report now?", "a copy of the last one")
		kit.Contains(s.t, s.confirm(question), "The job was enqueued.")
		s.requireCalls("report", "report")

		tokens := map[string]bool{}
		for _, r := range streamtest.ReadAll(s.t, s.client, report.Topic) {
			tokens[(&stream.Delivery{Record: r}).Token()] = true
		}
		kit.Eq(s.t, "tokens of the tick and its copy", len(tokens), 2)
	})
}

// The id of a tick tells what the schedule does not: that cron.Run has SkipIfOpen, and whose job one with another value is.
func TestRunNowSeesAnOpenTick(t *testing.T) {
	eachShop(t, stream.QueueConfig{}, func(s *shop) {
		single := func(name, calls string) cron.Job {
			j := s.daily(name, calls)
			j.Schedule = "@every 1m"
			j.SkipIfOpen = true
			return j
		}
		silent := slog.New(slog.DiscardHandler)
		ctx, stop := context.WithCancel(s.t.Context())
		scheduler := kit.Must(cron.Open(ctx, s.client, cron.SchedulerConfig{Name: "main", Logger: silent}))(s.t)
		kit.Check(s.t, scheduler.Set(ctx, single("stored", "shared sleep:nap")))
		var runners sync.WaitGroup
		runners.Go(func() {
			_ = cron.Run(ctx, s.client, cron.Config{Jobs: []cron.Job{single("fixed", "sleep:nap")}, Logger: silent})
		})
		runners.Go(func() { _ = scheduler.Run(ctx) })
		defer func() {
			stop()
			runners.Wait()
			kit.Check(s.t, scheduler.Close(s.t.Context()))
		}()
		time.Sleep(2 * time.Minute)

		kit.Check(s.t, scheduler.Set(ctx, single("stored", "shared sleep:longer")))
		for _, name := range []string{"fixed", "stored"} {
			s.sees("?schedule="+name+"&change=run", "That is not possible", "SkipIfOpen")
		}
	})
}
