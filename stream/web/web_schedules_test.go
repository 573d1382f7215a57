package web_test

import (
	"context"
	"fmt"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/cluster"
	"github.com/runnelmq/runnel/stream/cron"
	"github.com/runnelmq/runnel/stream/streamtest"
)

func TestSchedules(t *testing.T) {
	streamtest.Run(t, func(t *testing.T, eng *stream.Engine) {
		h := localPage(eng, nil)
		shows(t, get(t, h, "?"), "Schedules")
		shows(t, get(t, h, "?list=schedules"), "No recurring job yet")

		streamtest.CreateTopic(t, eng, "jobs", 1)
		sweep := cron.Job{Name: "<evil>\x1b", Schedule: "30 4 * * *", Topic: "jobs"}
		stopSweep := streamtest.Go(t, func(ctx context.Context) error {
			return cron.Run(ctx, eng, cron.Config{Jobs: []cron.Job{sweep}})
		})
		s := kit.Must(cron.Open(t.Context(), eng, cron.SchedulerConfig{Name: "tenants"}))(t)
		for i := range 60 {
			kit.Check(t, s.Set(t.Context(), cron.Job{Name: fmt.Sprintf("report/%02d", i), Schedule: "@hourly", Topic: "jobs"}))
		}
		stopReports := streamtest.Go(t, s.Run)
		time.Sleep(90 * time.Minute)

		first := get(t, h, "?list=schedules")
		shows(t, first, "30 4 * * *", "2000-01-01 04:30", "tenants", "report/48", "2000-01-01 01:00", "2000-01-01 02:00", "Page 1 of 2")
		kit.Eq(t, "jobs on the first page", strings.Count(first, ">report/"), 49)
		kit.Eq(t, "jobs on the second page", strings.Count(get(t, h, "?list=schedules&page=2"), "report/"), 11)
		kit.Eq(t, "jobs that match", strings.Count(get(t, h, "?list=schedules&filter=RT/5"), "report/"), 10)
		shows(t, get(t, h, "?list=schedules&filter=other"), "No name contains")
		kit.Eq(t, "shows a problem", strings.Contains(first, "not running") || strings.Contains(first, "overdue"), false)

		stopSweep()
		stopReports()
		time.Sleep(time.Hour)
		shows(t, get(t, h, "?list=schedules"), "not running", "overdue")

		streamtest.FlipBit(t, eng, "_runnel_cron", 0, 0)
		shows(t, get(t, h, "?list=schedules"), "the recurring jobs in _runnel_cron", "report/00")
	})
}

// The last tick of a job of cron.Run is shown while it runs and afterwards, on an engine and on a server.
func TestLastTickOfRun(t *testing.T) {
	for _, isServer := range []bool{false, true} {
		synctest.Test(t, func(t *testing.T) {
			server := streamtest.Kafka(t)
			var client stream.Client = server.Engine
			if isServer {
				remote := kit.Must(cluster.Connect(t.Context(), []string{server.Addr}, &cluster.Options{Dial: server.Dial}))(t)
				defer remote.Close()
				client = remote
			}
			streamtest.CreateTopic(t, client, "jobs", 1)
			h := localPage(client, nil)
			stop := streamtest.Go(t, func(ctx context.Context) error {
				return cron.Run(ctx, client, cron.Config{Jobs: []cron.Job{{Name: "sweep", Schedule: "* * * * *", Topic: "jobs"}}})
			})
			time.Sleep(30 * time.Second)
			kit.Eq(t, "has a last tick", strings.Contains(get(t, h, "?schedule=sweep"), "Last tick"), false)
			time.Sleep(2 * time.Minute)
			shows(t, get(t, h, "?list=schedules"), "2000-01-01 00:02")
			stop()
			time.Sleep(time.Minute)
			shows(t, get(t, h, "?schedule=sweep"), "Last tick", "2000-01-01 00:02")
		})
	}
}
