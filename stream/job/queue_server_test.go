package job_test

import (
	"context"
	"log/slog"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/cluster"
	"github.com/runnelmq/runnel/stream/job"
	"github.com/runnelmq/runnel/stream/streamtest"
)

// connectToServer returns a client of a new server, with options that have only a dialer and what o sets.
func connectToServer(t *testing.T, o cluster.Options) stream.Client {
	server := streamtest.Kafka(t)
	o.Dial = server.Dial
	client := kit.Must(cluster.Connect(t.Context(), []string{server.Addr}, &o))(t)
	t.Cleanup(func() { kit.Check(t, client.Close()) })
	return client
}

// runSnoozer runs a job that snoozes 20 times, and returns how often its handler was called.
func runSnoozer(t *testing.T, q *job.Queue) int {
	calls := make(chan struct{}, 100)
	flow.Handle(q, func(context.Context, *textJob) error {
		calls <- struct{}{}
		if len(calls) <= 20 {
			return stream.Snooze(time.Second)
		}
		return nil
	})
	streamtest.Go(t, q.Run)
	kit.Must(flow.Enqueue(t.Context(), q, ""))(t)
	time.Sleep(time.Minute)
	return len(calls)
}

func TestServerNeedsNoOption(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx := t.Context()
		client := connectToServer(t, cluster.Options{})
		earlier := kit.Must(client.NewProducer(ctx, stream.ProducerConfig{}))(t)
		q := kit.Must(job.Open(ctx, client, job.Config{Name: "jobs", Queue: stream.QueueConfig{PerKey: 1}}))(t)
		kit.Eq(t, "calls", runSnoozer(t, q), 21)

		record := kit.Must(flow.Record(q, "", stream.JobID("a"), stream.NotBefore(time.Now().Add(day))))(t)
		kit.Must(earlier.ProduceSync(ctx, &record))(t)
		kit.Eq(t, "state", kit.Must(stream.JobsOf(client, "jobs").Get(ctx, "a"))(t).State, stream.JobScheduled)
		kit.Eq(t, "history", kit.Must(client.Admin().Groups(ctx, "jobs"))(t)[0].Queue.KeepFinished, day)

		kit.Must(client.NewQueue(ctx, stream.QueueConfig{Group: "plain", Topics: []string{"jobs"}, PerKey: 1}))(t)
		metrics := client.Metrics()
		kit.Check(t, metrics.Err)
		kit.Eq(t, "queues in the metrics", len(metrics.Queues), 2)
		kit.Eq(t, "scheduled jobs", metrics.Queues["jobs"].Scheduled, 1)
	})
}

func TestShareGroupLogsTheLastSnooze(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var log kit.Log
		client := connectToServer(t, cluster.Options{ShareGroups: true, Logger: log.Logger()})
		kit.Eq(t, "calls", runSnoozer(t, kit.Must(job.Open(t.Context(), client, job.Config{Name: "jobs"}))(t)), 10)
		kit.Eq(t, "errors in "+log.String(), strings.Count(log.String(), `ERROR msg="a job is dead because it has snoozed`), 1)
		kit.Eq(t, "deaths in "+log.String(), strings.Count(log.String(), "is dead"), 1)
	})
}

func TestShareGroupLogsADeathOnce(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var log kit.Log
		logger := slog.New(slog.NewTextHandler(&log, nil))
		client := connectToServer(t, cluster.Options{ShareGroups: true, Logger: logger})
		q := kit.Must(job.Open(t.Context(), client, job.Config{Name: "jobs", Logger: logger, Queue: stream.QueueConfig{MaxAttempts: 2}}))(t)
		flow.Handle(q, func(_ context.Context, j *textJob) error {
			if j.Args == "rejected" {
				return stream.Reject(errBroken)
			}
			return errBroken
		})
		streamtest.Go(t, q.Run)
		kit.Must(flow.Enqueue(t.Context(), q, "rejected"))(t)
		kit.Must(flow.Enqueue(t.Context(), q, "failed"))(t)
		time.Sleep(time.Minute)
		kit.Eq(t, "deaths in "+log.String(), strings.Count(log.String(), "is dead"), 2)
	})
}
