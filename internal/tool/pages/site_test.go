package pages

import (
	"errors"
	"fmt"
	"log/slog"
	"net/http/httptest"
	"testing"
	"testing/synctest"
	"time"

	"github.com/runnelmq/runnel/internal/test/backendtest"
	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/internal/tool/ops"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/cluster"
	"github.com/runnelmq/runnel/stream/cron"
	"github.com/runnelmq/runnel/stream/wire"
)

// The screens and the operations for queues, jobs and schedules need only a client.
func TestQueuesOnEachBackend(t *testing.T) {
	backendtest.EachAlone(t, func(t *testing.T, kind backendtest.Kind) {
		synctest.Test(t, func(t *testing.T) {
			c := connect(t, kind)
			ctx := t.Context()
			q := withJobs(t, c)
			site := New(Config{Use: UseClient(c), Logger: slog.New(slog.DiscardHandler), Authenticate: admitAll, AllowChanges: true})
			shows := func(query string, texts ...string) {
				t.Helper()
				request := httptest.NewRequest("GET", "http://localhost/?"+query, nil)
				request.RemoteAddr = "127.0.0.1:1"
				response := httptest.NewRecorder()
				site.ServeHTTP(response, request)
				kit.Eq(t, "status of "+query, response.Code, 200)
				kit.Contains(t, response.Body.String(), texts...)
			}
			shows("", "?queue=mail")
			shows("queue=mail&state=dead", "order-7", "no ink")
			shows("queue=mail&search=jobs&id=order-7", "Found 1 job")
			shows("queue=mail&job=jobs&partition=0&offset=0", "reserve", "no ink")
			shows("queue=mail&job=jobs&partition=0&offset=0&lists=all", "0 of 1 have ended")
			shows("queue=mail&change=cancel&state=dead", "Cancel 1 job")
			shows("list=schedules", "nightly")

			v := newVisit(site, nil, httptest.NewRequestWithContext(ctx, "GET", "/", nil))
			v.target = ops.InProgram(c, v)
			queue, job := ops.GroupRequest{Group: "mail", Queue: true}, ops.JobRequest{Group: "mail", ID: "order-7"}
			kit.Eq(t, "names", kit.Must(all(v, ops.GroupNames, ops.GroupRequest{Queue: true}))(t), []ops.Text{"mail"})
			kit.Eq(t, "dead", result(t, v, ops.ListQueues, queue).Dead, 1)
			kit.Eq(t, "explained", result(t, v, ops.ExplainGroups, queue).Topic, "jobs")
			kit.Eq(t, "reason", result(t, v, ops.ListJobs, job).LastError, "no ink")
			signal := ops.SignalRequest{Group: "mail", ID: "order-7", Name: "go"}
			kit.Eq(t, "first signal", result(t, v, ops.SignalJob, signal).IsRepeat, false)
			kit.Eq(t, "second signal", result(t, v, ops.SignalJob, signal).IsRepeat, true)
			kit.Eq(t, "revived", result(t, v, ops.RunJobsNow, job).Jobs, 1)
			job.Due = time.Now().Add(time.Hour).UnixMilli()
			kit.Eq(t, "moved", result(t, v, ops.RescheduleJobs, job).Jobs, 1)
			kit.Eq(t, "hastened", result(t, v, ops.RunJobsNow, job).Jobs, 1)
			kit.Eq(t, "cancelled", result(t, v, ops.CancelJobs, job).Jobs, 1)
			kit.Eq(t, "history", result(t, v, ops.ListHistory, job).Outcome, stream.JobCancelled)
			result(t, v, ops.PauseQueue, ops.QueuePause{Group: "mail", Paused: true})
			kit.Eq(t, "paused", result(t, v, ops.ListQueues, queue).Paused, true)
			_, err := all(v, ops.DescribeTopics, ops.TopicsRequest{})
			kit.Eq(t, "topics need an engine", errors.Is(err, stream.ErrUnsupported), kind != backendtest.Engine)

			kit.Check(t, q.Close(ctx))
			v.takeNotes()
			result(t, v, ops.RemoveTopic, ops.RemoveTopicRequest{Group: "mail", Topic: "jobs"})
			kit.Contains(t, fmt.Sprint(v.takeNotes()), "forget 1 open job and 0 dead letters")
			kit.Eq(t, "plan", result(t, v, ops.PlanDeleteGroup, queue).Action, "unchanged")
			if !kind.IsElected() { // the cluster's keeper has the queue open
				kit.Eq(t, "deletion", result(t, v, ops.DeleteGroup, queue).Action, "deleted")
			}
		})
	})
}

// connect returns a client of a new backend.
func connect(t *testing.T, kind backendtest.Kind) stream.Client {
	if kind.IsElected() {
		return backendtest.NewCluster(t, kind, &stream.Options{}).Start()
	}
	engine := kit.Must(stream.OpenMemory(nil))(t)
	t.Cleanup(func() { kit.Check(t, engine.Close()) })
	if kind == backendtest.Engine {
		return engine
	}
	c := kit.Must(cluster.Connect(t.Context(), []string{"runnel:9092"}, &cluster.Options{Dial: wire.Dialer(engine), FullQueues: true}))(t)
	t.Cleanup(func() { kit.Check(t, c.Close()) })
	return c
}

// withJobs opens the queue "mail" with a schedule, and with a dead job that has a note and a child.
func withJobs(t *testing.T, c stream.Client) stream.Queue {
	ctx := t.Context()
	kit.Check(t, c.Admin().CreateTopic(ctx, "jobs", stream.TopicConfig{}))
	q := kit.Must(c.NewQueue(ctx, stream.QueueConfig{Group: "mail", Topics: []string{"jobs"}, KeepFinished: time.Hour}))(t)
	p := kit.Must(c.NewProducer(ctx, stream.ProducerConfig{}))(t)
	kit.Must(p.ProduceSync(ctx, &stream.Record{Topic: "jobs", Headers: []stream.Header{stream.JobID("order-7")}}))(t)
	d := kit.Must(q.Receive(ctx, 1))(t)[0]
	kit.Check(t, d.Save(ctx, "step:reserve", nil, stream.Record{Topic: "jobs", Headers: []stream.Header{stream.Child("print")}}))
	kit.Check(t, q.Reject(ctx, errors.New("no ink"), d))

	scheduler := kit.Must(cron.Open(ctx, c, cron.SchedulerConfig{Name: "main"}))(t)
	kit.Check(t, scheduler.Set(ctx, cron.Job{Name: "nightly", Schedule: "@daily", Topic: "jobs"}))
	kit.Check(t, scheduler.Close(ctx))
	return q
}

// result runs an operation that has one.
func result[Request, Result any](t *testing.T, v *visit, op ops.Op[Request, Result], req Request) Result {
	t.Helper()
	results := kit.Must(all(v, op, req))(t)
	kit.Eq(t, "results", len(results), 1)
	return results[0]
}
