package main

import (
	"context"
	"errors"
	"strings"
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/cron"
	"github.com/runnelmq/runnel/stream/job"
	"github.com/runnelmq/runnel/stream/streamtest"
)

// fillHooks leaves the queue hooks with a job in each state but in work, and an empty second topic.
func fillHooks(t *testing.T, e *stream.Engine) {
	ctx := t.Context()
	kit.Check(t, e.Admin().CreateTopic(ctx, "calls", stream.TopicConfig{}))
	kit.Check(t, e.Admin().CreateTopic(ctx, "old", stream.TopicConfig{}))
	p := kit.Must(e.NewProducer(ctx, stream.ProducerConfig{}))(t)
	enqueue := func(key, id string, headers ...stream.Header) {
		headers = append(headers, stream.JobID(id))
		kit.Must(p.ProduceSync(ctx, &stream.Record{
			Topic: "calls", Key: []byte(key), Value: []byte("call"), Headers: headers, Timestamp: testTime,
		}))(t)
	}
	q := kit.Must(e.NewQueue(ctx, stream.QueueConfig{
		Group: "hooks", Topics: []string{"calls", "old"}, PerKey: 1, DedupWindow: time.Hour, KeepDead: 72 * time.Hour,
	}))(t)
	next := func() *stream.Delivery { return kit.Must(q.Receive(ctx, 1))(t)[0] }

	enqueue("ann\x1b[2J", "dead\xff")
	kit.Check(t, q.Reject(ctx, errors.New("no such user\n\x1b[2J"), next()))
	enqueue("bob", "retrying")
	kit.Check(t, q.Release(ctx, time.Hour, next()))
	enqueue("cy", "done")
	kit.Check(t, q.Accept(ctx, next()))
	kit.Check(t, q.Close(ctx))
	enqueue("bob", "held")
	enqueue("", "later", stream.NotBefore(testTime.Add(24*time.Hour)))
	enqueue("-", "")
	kit.Check(t, p.Close(ctx))
}

// Each filter selects its jobs, only those change, and what users wrote stays text.
func TestJobs(t *testing.T) {
	for _, m := range []mode{closed, socket} {
		t.Run(string(m), func(t *testing.T) {
			f := newFixture(t, m, fillHooks)
			f.mask(`2026-03-01T03:[1-5][\d:.]+Z|2026-03-01T04:00:00.\d+Z`, "IN-AN-HOUR              ") // a delay runs in real time
			f.replay("jobs", *update && m == closed)
		})
	}
}

// A reset and the removal of a topic say which jobs they lose and repeat.
func TestQueueReset(t *testing.T) { ownedTranscripts(t, "queues.reset", fillHooks) }

// Each input format can give ids, and the queue acts on them and on due times.
func TestProduceJobs(t *testing.T) {
	kit.Slow(t)
	ownedTranscripts(t, "produce.jobs", fillEmptyQueue)
}

// fillEmptyQueue leaves the queue hooks on the topic calls.
func fillEmptyQueue(t *testing.T, e *stream.Engine) {
	kit.Check(t, e.Admin().CreateTopic(t.Context(), "calls", stream.TopicConfig{}))
	q := kit.Must(e.NewQueue(t.Context(), stream.QueueConfig{Group: "hooks", Topics: []string{"calls"}}))(t)
	kit.Check(t, q.Close(t.Context()))
}

// The commands act on a queue that the program has open, but do not move it.
func TestJobsOfAnOpenQueue(t *testing.T) {
	f := newFixture(t, socket, fillHooks)
	q := kit.Must(f.engine.NewQueue(t.Context(), stream.QueueConfig{Group: "hooks", Topics: []string{"calls"}, PerKey: 1}))(t)
	d := kit.Must(q.Receive(t.Context(), 1))(t)[0]
	for _, c := range [][2]string{
		{"jobs $DIR hooks --state in-work", "in-work"},
		{"cancel $DIR hooks --state in-work", "1 job cancelled"},
		{"reset $DIR hooks --all-topics --to-latest", "queue hooks is open; close it first"},
		{"remove-topic $DIR hooks --topic calls --dry-run", "take the topic out of its Topics first"},
		{"remove-topic $DIR hooks --topic old", "no longer has the topic old"},
	} {
		if got := f.record("queues "+c[0], ""); !strings.Contains(got, c[1]) {
			t.Errorf("%s: got %q, want %q", c[0], got, c[1])
		}
	}
	_ = q.Release(t.Context(), 0, d)
	kit.Eq(t, "afterwards", f.record("queues jobs $DIR hooks --key -", ""), "! note: no jobs\n")
}

// fillWorkflow leaves the queue orders with a suspended workflow, its three children, and a history.
func fillWorkflow(t *testing.T, e *stream.Engine) {
	ctx := t.Context()
	q := kit.Must(job.Open(ctx, e, job.Config{Name: "orders", Topic: stream.TopicConfig{Partitions: 1}}))(t)
	order, pack := job.Kind[int]{Name: "order"}, job.Kind[string]{Name: "pack\x1b[2J"}
	pack.Handle(q, func(ctx context.Context, j *job.Job[string]) error {
		switch j.Args {
		case "vase":
			return stream.Reject(errors.New("broken\n"))
		case "lamp":
			return job.Sleep(ctx, "restock", time.Hour)
		}
		return j.Finish(ctx, strings.Repeat("é", 100))
	})
	order.Handle(q, func(ctx context.Context, _ *job.Job[int]) error {
		_, err := job.Try(ctx, "charge", job.Retry{}, func(context.Context) (string, error) { return "receipt", nil })
		if err := errors.Join(err, job.Progress(ctx, 0.5)); err != nil {
			return err
		}
		var items []stream.Record
		for _, item := range []string{"book", "vase", "lamp"} {
			items = append(items, kit.Must(pack.Record(q, item))(t))
		}
		_, err = job.All[string](ctx, "items", items...)
		return err
	})
	kit.Must(order.Enqueue(ctx, q, 17, stream.JobID("order-17")))(t)
	stop := streamtest.Go(t, q.Run)
	streamtest.WaitCaughtUp(t, e, "orders")
	stop()
	for range 2 {
		kit.Must(order.Enqueue(ctx, q, 18, stream.JobID("order-18"), stream.Replace(0)))(t)
	}
	kit.Must(q.Jobs().Get(ctx, "order-18"))(t)
	kit.Check(t, q.Close(ctx))

	plain := kit.Must(e.NewQueue(ctx, stream.QueueConfig{Group: "plain", Topics: []string{"orders"}}))(t)
	kit.Check(t, plain.Close(ctx))
}

// The commands show kinds, the history and what a workflow has done, and signal, move and replace jobs.
func TestWorkflows(t *testing.T) { ownedTranscripts(t, "workflows", fillWorkflow) }

// The commands say what a workflow waits for, and repair it. One that would change nothing fails.
func TestRepairs(t *testing.T) {
	kit.Slow(t)
	ownedTranscripts(t, "repairs", fillRepairs)
}

// fillRepairs is fillWorkflow with a schedule.
func fillRepairs(t *testing.T, e *stream.Engine) {
	fillWorkflow(t, e)
	s := kit.Must(cron.Open(t.Context(), e, cron.SchedulerConfig{Name: "main", WallClock: testClock}))(t)
	kit.Check(t, s.Set(t.Context(), cron.Job{Name: "sweep", Schedule: "@daily", Topic: "orders", SkipIfOpen: true}))
	kit.Check(t, s.Close(t.Context()))
}
