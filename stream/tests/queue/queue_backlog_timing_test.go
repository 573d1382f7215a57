//go:build unix

package queue_test

// These benchmarks show the stalls and costs of a queue behind a backlog. Each does a fixed amount of work on real files, so
// run it with -benchtime 1x. The last part of a name is the number of jobs.

import (
	"bytes"
	"context"
	"errors"
	"flag"
	"fmt"
	"math/rand/v2"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/internal/test/rig"
	"github.com/runnelmq/runnel/stream"
)

var steadyWindow = flag.Duration("dedup-window", 10*time.Second, "the DedupWindow of BenchmarkQueueSteady")

// usage is what the process has used up to a moment. The kernel counts written bytes in whole pages.
type usage struct {
	at      time.Time
	cpu     time.Duration
	written int64
}

func usageNow() usage {
	var r syscall.Rusage
	_ = syscall.Getrusage(syscall.RUSAGE_SELF, &r)
	return usage{at: time.Now(), cpu: time.Duration(r.Utime.Nano() + r.Stime.Nano()), written: int64(r.Oublock) * 512}
}

// reportCosts reports the rate of some jobs, and what each has cost.
func reportCosts(b *testing.B, began usage, jobs int) {
	now := usageNow()
	b.ReportMetric(float64(jobs)/now.at.Sub(began.at).Seconds(), "jobs/s")
	b.ReportMetric(float64((now.cpu-began.cpu).Microseconds())/float64(jobs), "µs-cpu/job")
	b.ReportMetric(float64(now.written-began.written)/float64(jobs), "B-written/job")
}

// timedEngine is an engine in a new directory.
type timedEngine struct {
	*stream.Engine
	b    *testing.B
	dir  string
	skew atomic.Int64 // of the wall clock, in ns
}

func (e *timedEngine) now() time.Time { return time.Now().Add(time.Duration(e.skew.Load())) }

func (e *timedEngine) open() {
	e.Engine = kit.Must(stream.Open(e.dir, &stream.Options{WallClock: e.now}))(e.b)
}

// atSizes runs a benchmark for each number of jobs.
func atSizes(b *testing.B, prefix string, sizes []int, fn func(b *testing.B, e *timedEngine, jobs int)) {
	for _, jobs := range sizes {
		size := fmt.Sprint(jobs/1000, "k")
		b.Run(prefix+strings.Replace(size, "000k", "M", 1), func(b *testing.B) {
			e := &timedEngine{b: b, dir: b.TempDir()}
			e.open()
			defer func() { rig.Report(b, e.Close()) }()
			fn(b, e, jobs)
			b.ReportMetric(0, "ns/op")
		})
	}
}

// timedQueue is an open queue with a topic of the same name.
type timedQueue struct {
	stream.Queue
	*stream.Jobs
	e    *timedEngine
	name string
}

func (e *timedEngine) newQueue(name string, c stream.QueueConfig) *timedQueue {
	kit.Must(e.Admin().EnsureTopic(e.b.Context(), name, stream.TopicConfig{DeleteFinished: true}))(e.b)
	c.Group = name
	c.Topics = []string{name}
	c.Workers = 64
	return &timedQueue{Queue: kit.Must(e.NewQueue(e.b.Context(), c))(e.b), Jobs: e.Jobs(name), e: e, name: name}
}

// burst produces jobs in bulk, and returns when they are durable.
func (q *timedQueue) burst(c stream.ProducerConfig, jobs int, job func(n int) stream.Record) {
	b := q.e.b
	p := rig.NewProducer(b, q.e.Engine, c)
	before := q.e.Metrics().AppendedRecords
	for n := range jobs {
		rec := job(n)
		rec.Topic = q.name
		p.Produce(b.Context(), &rec, nil)
	}
	kit.Check(b, p.Close(b.Context()))
	kit.Eq(b, "jobs that were stored", q.e.Metrics().AppendedRecords-before, int64(jobs))
}

// start runs the workers until stop is called.
func (q *timedQueue) start(handler func(context.Context, *stream.Delivery) error) (stop func()) {
	ctx, cancel := context.WithCancel(q.e.b.Context())
	var run sync.WaitGroup
	run.Go(func() { _ = q.Run(ctx, handler) })
	return func() {
		cancel()
		run.Wait()
	}
}

// attempt runs the workers until they have made at least that many attempts.
func (q *timedQueue) attempt(attempts int, handler func(*stream.Delivery) error) {
	var made atomic.Int64
	done := make(chan struct{})
	stop := q.start(func(_ context.Context, d *stream.Delivery) error {
		if made.Add(1) == int64(attempts) {
			close(done)
		}
		return handler(d)
	})
	<-done
	stop()
}

// startStuck runs workers that send the key of each job that starts, and finish none until stop is called.
func (q *timedQueue) startStuck() (keys <-chan string, stop func()) {
	started := make(chan string)
	stopping := make(chan struct{})
	stopWorkers := q.start(func(_ context.Context, d *stream.Delivery) error {
		select {
		case started <- string(d.Key):
			<-stopping
		case <-stopping:
		}
		return nil
	})
	return started, func() {
		close(stopping)
		stopWorkers()
	}
}

// reportOtherKey enqueues a job of a new key, and reports the time from that call until it starts. No key may start twice
// meanwhile.
func (q *timedQueue) reportOtherKey(keys <-chan string, started map[string]bool) {
	b := q.e.b
	p := rig.NewProducer(b, q.e.Engine, stream.ProducerConfig{})
	began := time.Now()
	kit.Must(p.ProduceSync(b.Context(), &stream.Record{Topic: q.name, Key: []byte("other")}))(b)
	for !started["other"] {
		key := <-keys
		if started[key] {
			b.Fatalf("two jobs of the key %s run at once", key)
		}
		started[key] = true
	}
	b.ReportMetric(inMillis(time.Since(began)), "ms-other-key")
}

// scatteredID returns the id of a job by its number. The ids have no order, like random UUIDs.
func scatteredID(n int) string {
	random := rand.NewPCG(uint64(n), 0)
	return fmt.Sprintf("%016x%016x", random.Uint64(), random.Uint64())
}

func jobWithID(n int) stream.Record {
	return stream.Record{Value: make([]byte, 100), Headers: []stream.Header{stream.JobID(scatteredID(n))}}
}

// hotJobs make the jobs of one key, without and with ids.
var hotJobs = []struct {
	prefix string
	job    func(n int) stream.Record
}{
	{"plain/", func(int) stream.Record { return stream.Record{Key: []byte("hot"), Value: make([]byte, 100)} }},
	{"ids/", func(n int) stream.Record {
		rec := jobWithID(n)
		rec.Key = []byte("hot")
		return rec
	}},
}

// BenchmarkQueueHotKey reports how long a job waits behind a burst of another key. The costs include the burst.
func BenchmarkQueueHotKey(b *testing.B) {
	for _, hot := range hotJobs {
		atSizes(b, hot.prefix, []int{10_000, 100_000, 1_000_000}, func(b *testing.B, e *timedEngine, jobs int) {
			q := e.newQueue("q", stream.QueueConfig{PerKey: 1})
			keys, stop := q.startStuck()
			defer stop()
			began := usageNow()
			q.burst(stream.ProducerConfig{}, jobs, hot.job)
			q.reportOtherKey(keys, map[string]bool{})
			reportCosts(b, began, jobs)
		})
	}
}

// BenchmarkQueueDueAtOnce has the jobs of one key, or of ten keys in turn, come due at one time. It reports how late the
// first starts, and then how long a new job of another key waits.
func BenchmarkQueueDueAtOnce(b *testing.B) {
	for _, keyCount := range []int{1, 10} {
		prefix := fmt.Sprintf("keys=%d/", keyCount)
		atSizes(b, prefix, []int{10_000, 100_000, 1_000_000}, func(b *testing.B, e *timedEngine, jobs int) {
			q := e.newQueue("q", stream.QueueConfig{PerKey: 1})
			keys, stop := q.startStuck()
			defer stop()
			due := time.Now().Add(24 * time.Hour).Truncate(time.Second)
			q.burst(stream.ProducerConfig{}, jobs, func(n int) stream.Record {
				key := []byte(strconv.Itoa(n % keyCount))
				return stream.Record{Key: key, Value: make([]byte, 100), Headers: []stream.Header{stream.NotBefore(due)}}
			})
			if _, err := q.Get(b.Context(), "none"); !errors.Is(err, stream.ErrUnknownJob) { // it waits until all are filed
				b.Fatal(err)
			}
			kit.Eq(b, "scheduled jobs", e.Metrics().Queues["q"].Scheduled, int64(jobs))

			// The queue gets three seconds to notice the step of the clock.
			e.skew.Store(int64(time.Until(due) - 3*time.Second))
			first := <-keys
			late := e.now().Sub(due)
			if late < 0 {
				b.Errorf("a job has started %v early", -late)
			}
			b.ReportMetric(inMillis(late), "ms-first")
			q.reportOtherKey(keys, map[string]bool{first: true})
		})
	}
}

// BenchmarkQueueRandomIDs enqueues jobs with ids into a queue without workers, and looks up the first, the last and the
// middle one. The costs are those of filing: they count from the start of the burst to the last answer.
func BenchmarkQueueRandomIDs(b *testing.B) {
	atSizes(b, "", []int{10_000, 100_000, 1_000_000, 10_000_000}, func(b *testing.B, e *timedEngine, jobs int) {
		q := e.newQueue("q", stream.QueueConfig{})
		get := func(n int, unit string) {
			began := time.Now()
			job := kit.Must(q.Get(b.Context(), scatteredID(n)))(b)
			b.ReportMetric(inMillis(time.Since(began)), unit)
			kit.Eq(b, "offset", job.Offset, int64(n))
		}
		began := usageNow()
		q.burst(stream.ProducerConfig{}, jobs, jobWithID)
		get(0, "ms-get-first")
		get(jobs-1, "ms-get-last")
		get(jobs/2, "ms-get-middle")
		reportCosts(b, began, jobs)
	})
}

// BenchmarkQueueHotKeyDrain works off the backlog of one key. The costs include the burst, during which filing may begin.
func BenchmarkQueueHotKeyDrain(b *testing.B) {
	for _, hot := range hotJobs {
		atSizes(b, hot.prefix, []int{1000, 10_000, 100_000}, func(b *testing.B, e *timedEngine, jobs int) {
			q := e.newQueue("q", stream.QueueConfig{PerKey: 1})
			began := usageNow()
			q.burst(stream.ProducerConfig{}, jobs, hot.job)
			var next atomic.Int64
			q.attempt(jobs, func(d *stream.Delivery) error {
				if want := next.Add(1) - 1; d.Offset != want {
					b.Errorf("job %d has started in place of job %d", d.Offset, want)
				}
				return nil
			})
			reportCosts(b, began, jobs)
		})
	}
}

// BenchmarkQueueHotKeyCancel cancels the backlog of one key. The costs include the burst.
func BenchmarkQueueHotKeyCancel(b *testing.B) {
	for _, hot := range hotJobs {
		atSizes(b, hot.prefix, []int{10_000, 100_000, 1_000_000}, func(b *testing.B, e *timedEngine, jobs int) {
			q := e.newQueue("q", stream.QueueConfig{PerKey: 1})
			began := usageNow()
			q.burst(stream.ProducerConfig{}, jobs, hot.job)
			cancelBegan := time.Now()
			cancelled := kit.Must(q.Cancel(b.Context(), stream.JobFilter{Key: []byte("hot")}))(b)
			b.ReportMetric(inMillis(time.Since(cancelBegan)), "ms-cancel")
			reportCosts(b, began, jobs)
			kit.Eq(b, "cancelled", cancelled, jobs)
		})
	}
}

// largeBatches are those that franz-go writes by default.
var largeBatches = stream.ProducerConfig{Compression: stream.CompressionSnappy, BatchSize: 1_000_000, Linger: time.Second}

// numberedJob has a value of about 1000 bytes, which begins with its number and compresses like JSON.
func numberedJob(n int) stream.Record {
	value := fmt.Appendf(nil, "%d ", n)
	for len(value) < 980 {
		value = fmt.Appendf(value, `{"item":%d,"state":"open"},`, rand.N(1000))
	}
	return stream.Record{Value: value}
}

// BenchmarkQueueFirstRetries has all jobs of large batches fail, so that their retries are in random order. It opens the
// engine again when all are due, and times the first 5000 retries.
func BenchmarkQueueFirstRetries(b *testing.B) {
	const retries = 5000
	atSizes(b, "", []int{6000, 60_000}, func(b *testing.B, e *timedEngine, jobs int) {
		q := e.newQueue("q", stream.QueueConfig{})
		q.burst(largeBatches, jobs, numberedJob)
		q.attempt(jobs, func(*stream.Delivery) error { return stream.RetryAfter(time.Hour+rand.N(time.Hour), nil) })
		kit.Check(b, e.Close())
		e.skew.Store(int64(3 * time.Hour))
		e.open()
		q = e.newQueue("q", stream.QueueConfig{})

		began := usageNow()
		q.attempt(retries, func(d *stream.Delivery) error {
			if !bytes.HasPrefix(d.Value, fmt.Appendf(nil, "%d ", d.Offset)) || d.Attempt != 2 {
				b.Errorf("job %d has the value %.20q in attempt %d", d.Offset, d.Value, d.Attempt)
			}
			return nil
		})
		reportCosts(b, began, retries)
	})
}

// BenchmarkQueueIdleHeap has six queues retry all their jobs, of which one then waits for an hour. It reports by how much
// the engine's heap has grown once their workers are idle.
func BenchmarkQueueIdleHeap(b *testing.B) {
	atSizes(b, "", []int{40_000}, func(b *testing.B, e *timedEngine, jobs int) {
		before := kit.LiveHeap()
		for i := range 6 {
			q := e.newQueue(fmt.Sprint("q", i), stream.QueueConfig{})
			q.burst(largeBatches, jobs, numberedJob)
			q.attempt(2*jobs, func(d *stream.Delivery) error {
				switch {
				case d.Attempt == 1:
					return stream.RetryAfter(100*time.Millisecond, nil)
				case d.Offset == 0:
					return stream.RetryAfter(time.Hour, nil)
				}
				return nil
			})
			stop := q.start(func(context.Context, *stream.Delivery) error { return nil })
			defer stop()
		}
		b.ReportMetric(float64(kit.LiveHeap()-before)/1e6, "MB-heap")
		for name, m := range e.Metrics().Queues {
			kit.Eq(b, "accepted and waiting jobs of "+name, []int64{m.Accepted, m.Waiting}, []int64{int64(jobs) - 1, 1})
		}
	})
}

// BenchmarkQueueSteady has 64 callers enqueue jobs of 200 bytes, with ids and 1000 keys, as fast as the workers finish
// them. The measurement begins when the DedupWindow is full. It logs the heap after each tenth of the jobs.
func BenchmarkQueueSteady(b *testing.B) {
	atSizes(b, "", []int{100_000, 1_000_000, 10_000_000}, func(b *testing.B, e *timedEngine, jobs int) {
		q := e.newQueue("q", stream.QueueConfig{PerKey: 1, DedupWindow: *steadyWindow})
		p := rig.NewProducer(b, e.Engine, stream.ProducerConfig{})
		open := make(chan struct{}, 256) // has an element for each job that has not run yet
		var unfinished sync.WaitGroup
		finish := func() {
			<-open
			unfinished.Done()
		}
		stop := q.start(func(context.Context, *stream.Delivery) error {
			finish()
			return nil
		})
		var sent atomic.Int64
		enqueue := func(count int) {
			var taken atomic.Int64
			var callers sync.WaitGroup
			for range 64 {
				callers.Go(func() {
					rec := stream.Record{Topic: q.name, Value: make([]byte, 200)}
					for taken.Add(1) <= int64(count) {
						open <- struct{}{}
						unfinished.Add(1)
						rec.Key = []byte(strconv.Itoa(rand.N(1000)))
						rec.Headers = []stream.Header{stream.JobID(scatteredID(int(sent.Add(1))))}
						if _, err := p.ProduceSync(b.Context(), &rec); err != nil {
							b.Error(err)
							finish()
						}
					}
				})
			}
			callers.Wait()
		}
		for full := time.Now().Add(*steadyWindow); time.Now().Before(full); {
			enqueue(10_000)
		}

		began := usageNow()
		var heaps []float64
		for range 10 {
			enqueue(jobs / 10)
			heaps = append(heaps, float64(kit.LiveHeap())/1e6)
		}
		reportCosts(b, began, jobs)
		b.ReportMetric(heaps[0], "MB-heap-first")
		b.ReportMetric(heaps[9], "MB-heap-last")
		b.Logf("MB of heap: %.1f", heaps)

		unfinished.Wait()
		stop()
		kit.Eq(b, "accepted jobs", e.Metrics().Queues["q"].Accepted, sent.Load())
	})
}

// BenchmarkQueueOverload offers a queue with a MaxWait of 1 s more jobs than its workers can do, for 10 s. A job sleeps for 50 ms. Each job
// that was accepted must run once.
func BenchmarkQueueOverload(b *testing.B) {
	const workers, jobTime, duration = 64, 50 * time.Millisecond, 10 * time.Second
	const capacity = int(workers * duration / jobTime)
	for _, factor := range []int{2, 10} {
		atSizes(b, fmt.Sprintf("load=%d/", factor), []int{factor * capacity}, func(b *testing.B, e *timedEngine, offered int) {
			q := e.newQueue("q", stream.QueueConfig{MaxWait: time.Second})
			var mu sync.Mutex
			var waits []time.Duration
			stop := q.start(func(_ context.Context, d *stream.Delivery) error {
				mu.Lock()
				waits = append(waits, time.Since(d.Timestamp))
				mu.Unlock()
				<-time.After(jobTime)
				return nil
			})
			started := func() int {
				mu.Lock()
				defer mu.Unlock()
				return len(waits)
			}

			p := rig.NewProducer(b, e.Engine, stream.ProducerConfig{FailWhenFull: true})
			began := time.Now()
			for n := range offered {
				if early := time.Until(began.Add(duration / time.Duration(offered) * time.Duration(n))); early > 0 {
					<-time.After(early)
				}
				p.Produce(b.Context(), &stream.Record{Topic: "q"}, func(stream.Receipt, error) {})
			}
			b.ReportMetric(float64(started())/float64(capacity), "of-capacity")
			kit.Check(b, p.Close(b.Context()))
			for m := e.Metrics().Queues["q"]; m.Ready+m.InWork > 0; m = e.Metrics().Queues["q"] {
				<-time.After(jobTime)
			}
			stop()

			kit.Eq(b, "jobs that ran or were refused", int64(started())+e.Metrics().Queues["q"].Refused, int64(offered))
			slices.Sort(waits)
			b.ReportMetric(inMillis(waits[len(waits)/2]), "ms-wait-p50")
			b.ReportMetric(inMillis(waits[len(waits)*99/100]), "ms-wait-p99")
		})
	}
}
