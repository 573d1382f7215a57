package queue_test

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"testing/synctest"
	"time"

	"github.com/runnelmq/runnel/internal/internals"
	"github.com/runnelmq/runnel/internal/queue/stats"
	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/internal/test/rig"
	"github.com/runnelmq/runnel/stream"
)

func (r *queueRig) queue(c stream.QueueConfig) stream.Queue {
	r.t.Helper()
	if c.Group == "" {
		c.Group = "q"
	}
	if c.Topics == nil {
		c.Topics = []string{"jobs"}
	}
	return kit.Must(r.client().NewQueue(r.ctx, c))(r.t)
}

// receive checks what one Receive returns within 10 ms, written as "value#attempt ...".
func (r *queueRig) receive(q stream.Queue, max int, want string) []*stream.Delivery {
	r.t.Helper()
	return r.receiveWithin(10*time.Millisecond, q, max, want)
}

func (r *queueRig) receiveWithin(d time.Duration, q stream.Queue, max int, want string) []*stream.Delivery {
	r.t.Helper()
	r.awaitArrival()
	ctx, cancel := context.WithTimeout(r.ctx, d)
	defer cancel()
	ds, err := q.Receive(ctx, max)
	if !errors.Is(err, context.DeadlineExceeded) {
		kit.Check(r.t, err)
	}
	var got []string
	for _, d := range ds {
		got = append(got, fmt.Sprintf("%s#%d", d.Value, d.Attempt))
	}
	kit.Eq(r.t, "deliveries", strings.Join(got, " "), want)
	return ds
}

// run starts Run. stop ends its context and returns its result.
func (r *queueRig) run(q stream.Queue, fn func(context.Context, *stream.Delivery) error) (stop func() error) {
	r.awaitArrival()
	ctx, cancel := context.WithCancel(r.ctx)
	result := make(chan error, 1)
	go func() { result <- q.Run(ctx, fn) }()
	synctest.Wait()
	return func() error {
		cancel()
		return <-result
	}
}

func (r *queueRig) metrics() stream.QueueMetrics { return r.allMetrics().Queues["q"] }

// counts loads the queue first. Metrics alone does not, and the background may or may not have done it.
func (r *queueRig) counts(ready, inWork, waiting, dead int64) {
	r.t.Helper()
	if q := internals.Broker(r.keeper()).Queues().Queue("q"); q != nil {
		_, _ = q.Stats(stats.FromLogs) // a closed engine has no counts either
	}
	m := r.metrics()
	kit.Eq(r.t, "ready, in work, waiting, dead",
		[]int64{m.Ready, m.InWork, m.Waiting, m.Dead}, []int64{ready, inWork, waiting, dead})
}

// dead checks the dead letters, each written as "value#attempts reason".
func (r *queueRig) dead(want ...string) {
	r.t.Helper()
	var got []string
	for d, err := range r.jobsOf("q").List(r.ctx, deadJobs) {
		kit.Check(r.t, err)
		got = append(got, fmt.Sprintf("%s#%d %s", d.Value, d.Attempts, d.LastError))
	}
	kit.Eq(r.t, "dead letters", got, want)
}

func (r *queueRig) explains(texts ...string) {
	r.t.Helper()
	kit.Contains(r.t, fmt.Sprint(kit.Must(r.client().Admin().Explain(r.ctx, "q"))(r.t)), texts...)
}

func (r *queueRig) ok(err error) {
	r.t.Helper()
	kit.Check(r.t, err)
}

// send produces one record for "jobs" in a batch of its own.
func (r *queueRig) send(s stream.Sender, rec stream.Record) {
	r.t.Helper()
	rec.Topic = "jobs"
	kit.Must(s.ProduceSync(r.ctx, &rec))(r.t)
	r.awaitArrival()
}

func (r *queueRig) producer() stream.Producer {
	return rig.NewProducer(r.t, r.direct(), stream.ProducerConfig{})
}

// fill appends the values [first, end) durably.
func (r *queueRig) fill(to stream.TopicPartition, first, end int) {
	r.t.Helper()
	rig.Fill(r.t, r.direct(), to, first, end)
	if r.cluster != nil {
		r.awaitArrival()
		return
	}
	f := kit.Must(kit.Must(internals.Broker(r.eng).Catalog.Partition(to))(r.t).Log())(r.t)
	r.ok(f.WaitDurable(r.ctx, f.EndOffset()))
}

// enqueue produces one job. A key of "" is none.
func (r *queueRig) enqueue(key, value string, headers ...stream.Header) {
	r.t.Helper()
	rec := stream.Record{Value: []byte(value), Headers: headers}
	if key != "" {
		rec.Key = []byte(key)
	}
	p := r.producer()
	r.send(p, rec)
	r.ok(p.Close(r.ctx))
}

// jobs checks what a filter selects, each written as "value state".
func (r *queueRig) jobs(f stream.JobFilter, want ...string) {
	r.t.Helper()
	var got []string
	for job, err := range r.jobsOf("q").List(r.ctx, f) {
		kit.Check(r.t, err)
		got = append(got, fmt.Sprintf("%s %v", job.Value, job.State))
	}
	kit.Eq(r.t, "jobs", got, want)
}

func (r *queueRig) cancel(f stream.JobFilter, want int) {
	r.t.Helper()
	kit.Eq(r.t, "cancelled", kit.Must(r.jobsOf("q").Cancel(r.ctx, f))(r.t), want)
}

func (r *queueRig) runNow(f stream.JobFilter, want int) {
	r.t.Helper()
	kit.Eq(r.t, "made ready", kit.Must(r.jobsOf("q").RunNow(r.ctx, f))(r.t), want)
}

// in returns the header for a job that is due after a delay.
func in(delay time.Duration) stream.Header { return stream.NotBefore(time.Now().Add(delay)) }

var deadJobs = stream.JobFilter{States: []stream.JobState{stream.JobDead}}
