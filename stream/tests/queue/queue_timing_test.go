package queue_test

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"math/rand/v2"
	"slices"
	"strconv"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/internal/test/rig"
	"github.com/runnelmq/runnel/stream"
)

var backlogJobs = flag.Int("backlog", 1_000_000, "jobs that wait in BenchmarkQueueBacklog")

// durationAt returns a quantile. It sorts the durations.
func durationAt(durations []time.Duration, q float64) time.Duration {
	slices.Sort(durations)
	return durations[int(q*float64(len(durations)-1))]
}

func inMillis(d time.Duration) float64 { return float64(d) / float64(time.Millisecond) }

// backlog is a directory with the topic "jobs" and a queue on it.
type backlog struct {
	b     *testing.B
	dir   string
	eng   *stream.Engine
	queue stream.Queue
}

var backlogConfig = stream.QueueConfig{Group: "q", Topics: []string{"jobs"}, Workers: 8, PerKey: 1, Lease: time.Hour}

func (l *backlog) open() {
	l.eng = kit.Must(stream.Open(l.dir, nil))(l.b)
	l.queue = kit.Must(l.eng.NewQueue(l.b.Context(), backlogConfig))(l.b)
}

// newBacklog has the queue take in jobs that end in a state.
func newBacklog(b *testing.B, state stream.JobState, jobs int) *backlog {
	ctx := b.Context()
	l := &backlog{b: b, dir: b.TempDir()}
	l.open()
	rig.Create(b, l.eng, "jobs", 1)
	p := rig.NewProducer(b, l.eng, stream.ProducerConfig{Acks: stream.AcksWritten})
	for range jobs {
		rec := stream.Record{Topic: "jobs", Value: make([]byte, 100)}
		switch state {
		case stream.JobScheduled:
			rec.Headers = []stream.Header{in(24*time.Hour + rand.N(365*24*time.Hour))}
		case stream.JobHeld:
			rec.Key = []byte("one key")
		}
		p.Produce(ctx, &rec, nil)
	}
	kit.Check(b, p.Close(ctx))

	toAnswer := map[stream.JobState]int{stream.JobRetrying: jobs, stream.JobDead: jobs, stream.JobHeld: 1}[state]
	for toAnswer > 0 {
		ds := kit.Must(l.queue.Receive(ctx, min(toAnswer, 2000)))(b)
		toAnswer -= len(ds)
		if state == stream.JobDead {
			kit.Check(b, l.queue.Reject(ctx, errors.New("no route to host"), ds...))
		} else {
			kit.Check(b, l.queue.Release(ctx, 24*time.Hour, ds...))
		}
	}
	if _, err := l.eng.Jobs("q").Get(ctx, "none"); !errors.Is(err, stream.ErrUnknownJob) { // it reads all records
		b.Fatal(err)
	}
	m := l.eng.Metrics().Queues["q"]
	kit.Eq(b, "jobs that wait", m.Scheduled+m.Held+m.Waiting+m.Dead, int64(jobs))
	return l
}

// backlogCosts are those of a queue that has just been opened.
type backlogCosts struct {
	heap                   int64 // bytes that are live after a job has run
	open, metrics, latency time.Duration
}

// measure opens the directory anew, and sends single jobs to idle workers.
func (l *backlog) measure() (costs backlogCosts) {
	b := l.b
	kit.Check(b, l.eng.Close())
	l.eng, l.queue = nil, nil
	heapBefore := kit.LiveHeap()
	began := time.Now()
	l.open()
	costs.open = time.Since(began)

	started := make(chan time.Time)
	var run sync.WaitGroup
	run.Go(func() {
		_ = l.queue.Run(b.Context(), func(context.Context, *stream.Delivery) error {
			started <- time.Now()
			return nil
		})
	})
	p := rig.NewProducer(b, l.eng, stream.ProducerConfig{})
	var latencies, scrapes []time.Duration
	for i := range 500 {
		began := time.Now()
		kit.Must(p.ProduceSync(b.Context(), &stream.Record{Topic: "jobs", Key: []byte(strconv.Itoa(i))}))(b)
		latencies = append(latencies, (<-started).Sub(began))
		began = time.Now()
		l.eng.Metrics()
		scrapes = append(scrapes, time.Since(began))
	}
	costs.latency = durationAt(latencies, 0.5)
	costs.metrics = durationAt(scrapes, 0.5)
	costs.heap = kit.LiveHeap() - heapBefore
	kit.Check(b, l.eng.Close())
	run.Wait()
	return costs
}

// BenchmarkQueueBacklog compares a queue with many jobs in one state to an empty one. Run it with -benchtime 1x.
func BenchmarkQueueBacklog(b *testing.B) {
	for _, state := range []stream.JobState{stream.JobScheduled, stream.JobRetrying, stream.JobHeld, stream.JobDead} {
		b.Run(state.String(), func(b *testing.B) {
			heapBefore := kit.LiveHeap()
			began := time.Now()
			full := newBacklog(b, state, *backlogJobs)
			b.ReportMetric(float64(*backlogJobs)/time.Since(began).Seconds(), "filled/s")
			b.ReportMetric(float64(kit.LiveHeap()-heapBefore)/(1<<20), "MiB-heap-when-filled")

			costs := full.measure()
			empty := newBacklog(b, stream.JobScheduled, 0).measure()
			b.ReportMetric(float64(costs.heap-empty.heap)/(1<<20), "MiB-heap-more")
			b.ReportMetric(inMillis(costs.open), "ms-open")
			b.ReportMetric(inMillis(costs.metrics), "ms-metrics")
			b.ReportMetric(float64(costs.latency)/float64(empty.latency), "latency-ratio")
			b.ReportMetric(0, "ns/op")
		})
	}
}

// BenchmarkQueueDueTimes reports how late jobs start that come due at 2000 a second, with free workers.
func BenchmarkQueueDueTimes(b *testing.B) {
	const jobs, spacing = 10_000, 500 * time.Microsecond
	l := newBacklog(b, stream.JobScheduled, 0)
	defer l.eng.Close()
	records := make([]stream.Record, jobs)
	first := time.Now().Add(time.Second)
	for i, n := range rand.Perm(jobs) {
		due := first.Add(time.Duration(n) * spacing)
		records[i] = stream.Record{Topic: "jobs", Value: strconv.AppendInt(nil, due.UnixNano(), 10)}
		records[i].Headers = []stream.Header{stream.NotBefore(due)}
	}
	kit.Must(rig.NewProducer(b, l.eng, stream.ProducerConfig{}).ProduceAll(b.Context(), records, nil))(b)

	late := make([]time.Duration, jobs)
	runAll(b, l.queue, jobs, func(d *stream.Delivery) error {
		due, err := strconv.ParseInt(string(d.Value), 10, 64)
		late[d.Offset] = time.Since(time.Unix(0, due))
		return err
	})
	if earliest := durationAt(late, 0); earliest < 0 {
		b.Errorf("a job has started %v early", -earliest)
	}
	b.ReportMetric(inMillis(durationAt(late, 0.5)), "ms-late-p50")
	b.ReportMetric(inMillis(durationAt(late, 0.99)), "ms-late-p99")
	b.ReportMetric(0, "ns/op")
}

// runAll runs a handler until it has succeeded that often.
func runAll(b *testing.B, q stream.Queue, jobs int, fn func(*stream.Delivery) error) {
	ctx, cancel := context.WithCancel(b.Context())
	defer cancel()
	var succeeded atomic.Int64
	_ = q.Run(ctx, func(_ context.Context, d *stream.Delivery) error {
		err := fn(d)
		if err == nil && succeeded.Add(1) == int64(jobs) {
			cancel()
		}
		return err
	})
	kit.Eq(b, "jobs that succeeded", succeeded.Load(), int64(jobs))
}

// BenchmarkQueueRetries has every job fail once, in compressed batches of 1 MB as Kafka's clients write them. The retries
// come due in random order within 100 ms, and are timed from the first.
func BenchmarkQueueRetries(b *testing.B) {
	for _, megabytes := range []int{12, 120} {
		b.Run(fmt.Sprint(megabytes, "MB"), func(b *testing.B) {
			ctx := b.Context()
			eng := kit.Must(stream.Open(b.TempDir(), nil))(b)
			defer eng.Close()
			rig.Create(b, eng, "jobs", 1)
			p := rig.NewProducer(b, eng, stream.ProducerConfig{
				Compression: stream.CompressionSnappy, BatchSize: 1_000_000, Linger: time.Second,
			})
			jobs := megabytes * 1000
			for i := range jobs {
				p.Produce(ctx, &stream.Record{Topic: "jobs", Value: fmt.Appendf(nil, "%01000d", i)}, nil)
			}
			kit.Check(b, p.Flush(ctx))

			q := kit.Must(eng.NewQueue(ctx, stream.QueueConfig{Group: "q", Topics: []string{"jobs"}, Workers: 64}))(b)
			due := time.Now().Add(time.Duration(megabytes)*50*time.Millisecond + time.Second)
			runAll(b, q, jobs, func(d *stream.Delivery) error {
				if d.Attempt == 1 {
					return stream.RetryAfter(time.Until(due)+rand.N(100*time.Millisecond), nil)
				}
				return nil
			})
			b.ReportMetric(float64(time.Since(due).Microseconds())/float64(jobs), "µs/retry")
			b.ReportMetric(0, "ns/op")
		})
	}
}
