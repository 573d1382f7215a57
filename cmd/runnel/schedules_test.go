package main

import (
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/cron"
)

func TestSchedules(t *testing.T) {
	transcripts(t, "schedules", fillSchedules)
}

// fillSchedules leaves a scheduler whose ticks are overdue, and one whose ticks are far away.
func fillSchedules(t *testing.T, e *stream.Engine) {
	berlin := kit.Must(time.LoadLocation("Europe/Berlin"))(t)
	for name, year := range map[string]int{"past": 2020, "future": 2200} {
		now := func() time.Time { return time.Date(year, time.February, 1, 0, 0, 0, 0, time.UTC) }
		s := kit.Must(cron.Open(t.Context(), e, cron.SchedulerConfig{Name: name, WallClock: now}))(t)
		kit.Check(t, s.Set(t.Context(),
			cron.Job{Name: "invoice/ann", Schedule: "0 9 L * *", Location: berlin, Topic: "jobs"},
			cron.Job{Name: "sweep", Schedule: "@every 10m", Topic: "jobs"}))
		kit.Check(t, s.Close(t.Context()))
	}
}
