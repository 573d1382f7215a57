package stream_test

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/runnelmq/runnel/internal/queue"
	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/internal/vfs"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/cluster"
	"github.com/runnelmq/runnel/stream/wire"
)

// queueRig is an engine on a simulated disk in virtual time, with the topic "jobs" for the queue "q".
type queueRig struct {
	t        *testing.T
	ctx      context.Context
	sim      *vfs.Sim
	o        stream.Options
	eng      *stream.Engine
	worker   stream.Client // of the engine, or nil
	isWorker bool
	skew     atomic.Int64 // of the wall clock, in ns
	removed  atomic.Int64 // sum of Events.QueueRecordsRemoved
}

var jobs0 = tp("jobs", 0)

// withQueueRig runs fn with this many records in the one partition of "jobs": on the engine, and as a worker in another process.
func withQueueRig(t *testing.T, records int, fn func(t *testing.T, r *queueRig)) {
	t.Run("engine", func(t *testing.T) { runQueueRig(t, false, records, fn) })
	t.Run("worker", func(t *testing.T) { runQueueRig(t, true, records, fn) })
}

// withEngineRig is withQueueRig for what holds only if the handlers run in the engine's process, such as their crash with it.
func withEngineRig(t *testing.T, records int, fn func(t *testing.T, r *queueRig)) {
	runQueueRig(t, false, records, fn)
}

func runQueueRig(t *testing.T, isWorker bool, records int, fn func(t *testing.T, r *queueRig)) {
	synctest.Test(t, func(t *testing.T) {
		r := &queueRig{t: t, ctx: t.Context(), isWorker: isWorker}
		r.o = stream.Options{
			MinFree: -1, SyncInterval: time.Hour,
			WallClock: func() time.Time { return time.Now().Add(time.Duration(r.skew.Load())) },
		}
		r.o.Events.QueueRecordsRemoved = func(_ string, _ stream.TopicPartition, n int64) { r.removed.Add(n) }
		r.start(vfs.NewSim(1))
		defer func() { report(t, r.close()) }()
		create(t, r.eng, "jobs", 1)
		r.fill(jobs0, 0, records)
		fn(t, r)
	})
}

func (r *queueRig) start(sim *vfs.Sim) {
	r.t.Helper()
	r.sim, r.o.FS = sim, sim
	r.eng = kit.Must(stream.Open("/data", &r.o))(r.t)
	synctest.Wait() // recovered records count as durable after a sync in the background
	r.worker = nil
	if r.isWorker && !r.o.ReadOnly {
		o := &cluster.Options{Dial: wire.Dialer(r.eng), FullQueues: true, Logger: r.o.Logger}
		c := kit.Must(cluster.Connect(r.ctx, []string{"runnel:9092"}, o))(r.t)
		r.t.Cleanup(func() { _ = c.Close() }) // for a test that has closed only the engine
		r.worker = c
	}
}

// client returns what opens the queue and looks at its jobs.
func (r *queueRig) client() stream.Client {
	if r.worker != nil {
		return r.worker
	}
	return r.eng
}

func (r *queueRig) close() error { return errors.Join(r.client().Close(), r.eng.Close()) }

func (r *queueRig) jobsOf(queue string) *stream.Jobs { return stream.JobsOf(r.client(), queue) }

// restartOn closes the engine and opens one on this disk.
func (r *queueRig) restartOn(sim *vfs.Sim) {
	r.t.Helper()
	kit.Check(r.t, r.close())
	r.start(sim)
}

// powerCut goes on with what is durable now. A worker dies too, so the leases that it had must run out.
func (r *queueRig) powerCut() {
	hasLeases := r.isWorker && r.metrics().InWork > 0
	r.restartOn(r.sim.Cut(vfs.Cut{}))
	if hasLeases {
		time.Sleep(kit.Must(r.eng.Admin().Groups(r.ctx, "q"))(r.t)[0].Queue.Lease + time.Millisecond)
		synctest.Wait()
	}
}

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
	ctx, cancel := context.WithCancel(r.ctx)
	result := make(chan error, 1)
	go func() { result <- q.Run(ctx, fn) }()
	synctest.Wait()
	return func() error {
		cancel()
		return <-result
	}
}

func (r *queueRig) metrics() stream.QueueMetrics { return r.eng.Metrics().Queues["q"] }

// counts loads the queue first. Metrics alone does not, and the background may or may not have done it.
func (r *queueRig) counts(ready, inWork, waiting, dead int64) {
	r.t.Helper()
	if q := r.eng.Broker().Queues().Queue("q"); q != nil {
		_, _ = q.Stats(queue.FromLogs) // a closed engine has no counts either
	}
	m := r.metrics()
	kit.Eq(r.t, "ready, in work, waiting, dead",
		[]int64{m.Ready, m.InWork, m.Waiting, m.Dead}, []int64{ready, inWork, waiting, dead})
}

// dead checks the dead letters, each written as "value#attempts reason".
func (r *queueRig) dead(want ...string) {
	r.t.Helper()
	var got []string
	for d, err := range r.client().Admin().DeadLetters(r.ctx, "q") {
		kit.Check(r.t, err)
		got = append(got, fmt.Sprintf("%s#%d %s", d.Value, d.Attempts, d.Reason))
	}
	kit.Eq(r.t, "dead letters", got, want)
}

func (r *queueRig) explains(texts ...string) {
	r.t.Helper()
	containsAll(r.t, fmt.Errorf("%v", kit.Must(r.client().Admin().Explain(r.ctx, "q"))(r.t)), texts...)
}

func (r *queueRig) ok(err error) {
	r.t.Helper()
	kit.Check(r.t, err)
}

func (r *queueRig) is(err, want error) {
	r.t.Helper()
	if !errors.Is(err, want) {
		r.t.Fatalf("got %v, want %v", err, want)
	}
}

// send produces one record for "jobs" in a batch of its own.
func (r *queueRig) send(s stream.Sender, rec stream.Record) {
	r.t.Helper()
	rec.Topic = "jobs"
	kit.Must(s.ProduceSync(r.ctx, &rec))(r.t)
}

func (r *queueRig) producer() stream.Producer {
	return newProducer(r.t, r.eng, stream.ProducerConfig{})
}

// fill appends the values [first, end) durably.
func (r *queueRig) fill(to stream.TopicPartition, first, end int) {
	r.t.Helper()
	fill(r.t, r.eng, to, first, end)
	f := kit.Must(kit.Must(r.eng.Broker().Partition(to))(r.t).Log())(r.t)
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
