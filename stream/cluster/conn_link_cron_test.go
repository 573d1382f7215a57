package cluster_test

import (
	"context"
	"strconv"
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/internal/test/slowlink"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/cron"
)

func dailyJobs(n int) (jobs []cron.Job) {
	for i := range n {
		jobs = append(jobs, cron.Job{Name: strconv.Itoa(i), Schedule: "1 0 * * *", Topic: "t", Value: make([]byte, 2000)})
	}
	return jobs
}

func openScheduler(ctx context.Context, t *testing.T, c stream.Client) *cron.Scheduler {
	t.Helper()
	s := kit.Must(cron.Open(ctx, c, cron.SchedulerConfig{Name: "far"}))(t)
	t.Cleanup(func() { kit.Check(t, s.Close(context.Background())) })
	return s
}

func TestFarSchedulerEnqueuesABacklog(t *testing.T) {
	onSlowLinks(t, func(ctx context.Context, t *testing.T, b *farBroker) {
		create(t, b.Engine, "t", 1)
		jobs := dailyJobs(kit.Size(100, 1000))
		kit.Check(t, openScheduler(ctx, t, b.Engine).Set(ctx, jobs...))
		time.Sleep(time.Minute)
		defer runUntilStopped(ctx, t, openScheduler(ctx, t, b.client).Run)()
		awaitEachKeyOnce(ctx, t, b.Engine, "t", len(jobs))
	})
}

func TestFarSchedulerNamesAChangeThatIsTooLarge(t *testing.T) {
	kit.Slow(t)
	onLink(t, slowlink.Config{Rate: slowest, RoundTrip: roundTrip}, func(ctx context.Context, t *testing.T, b *farBroker) {
		s := openScheduler(ctx, t, b.client)
		kit.Says(t, s.Set(ctx, dailyJobs(120)...), stream.ErrTxnAborted, "fewer jobs")
		kit.Check(t, s.Set(ctx, dailyJobs(40)...))
	})
}
