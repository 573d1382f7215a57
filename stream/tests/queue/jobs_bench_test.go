package queue_test

import (
	"context"
	"fmt"
	"runtime"
	"sync"
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/internal/test/rig"
	"github.com/runnelmq/runnel/stream"
)

// workflowBench is an engine on the real disk, with the queue "q" on the topic "jobs".
type workflowBench struct {
	*testing.B
	eng      *stream.Engine
	queue    stream.Queue
	producer stream.Producer
}

func newWorkflowBench(b *testing.B) *workflowBench {
	w := &workflowBench{B: b, eng: kit.Must(stream.Open(b.TempDir(), nil))(b)}
	b.Cleanup(func() { kit.Check(b, w.eng.Close()) })
	kit.Check(b, w.eng.Admin().CreateTopic(b.Context(), "jobs", stream.TopicConfig{}))
	w.producer = kit.Must(w.eng.NewProducer(b.Context(), stream.ProducerConfig{}))(b)
	config := stream.QueueConfig{Group: "q", Topics: []string{"jobs"}, Workers: 64, KeepFinished: time.Hour}
	w.queue = kit.Must(w.eng.NewQueue(b.Context(), config))(b)
	return w
}

// run runs the handler until stop is called.
func (w *workflowBench) run(handler func(context.Context, *stream.Delivery) error) (stop func()) {
	ctx, cancel := context.WithCancel(w.Context())
	var running sync.WaitGroup
	running.Go(func() { _ = w.queue.Run(ctx, handler) })
	return func() {
		cancel()
		running.Wait()
	}
}

// One parent starts its children, waits for them and reads their results.
func BenchmarkChildren(b *testing.B) {
	for _, children := range []int{1000, 10_000, 100_000} {
		b.Run(fmt.Sprint(children), func(b *testing.B) {
			w := newWorkflowBench(b)
			var records []stream.Record
			for i := range children {
				records = append(records, jobRecord(fmt.Sprint(i), stream.Child(fmt.Sprint(i))))
			}
			defer w.run(func(ctx context.Context, d *stream.Delivery) error {
				if d.ID == "" {
					return d.Finish(ctx, d.Value)
				}
				return collectChildren(ctx, d, records)
			})()

			jobs := w.eng.Jobs("q")
			for b.Loop() {
				ticket := kit.Must(jobs.Enqueue(b.Context(), w.producer, new(jobRecord("", stream.JobID("parent")))))(b)
				kit.Eq(b, "outcome", kit.Must(jobs.WaitFor(b.Context(), ticket))(b).Outcome, stream.JobAccepted)
			}
			b.ReportMetric(float64(b.Elapsed().Microseconds())/float64(b.N*children), "µs/child")
		})
	}
}

func collectChildren(ctx context.Context, d *stream.Delivery, records []stream.Record) error {
	if _, hasSpawned, err := d.Saved("spawn"); err != nil {
		return err
	} else if !hasSpawned {
		if err := d.Save(ctx, "spawn", nil, records...); err != nil {
			return err
		}
		return stream.Suspend(time.Time{})
	}
	for _, r := range records {
		if child, _, err := d.Child(string(r.Value)); string(child.Result) != string(r.Value) {
			return stream.Reject(fmt.Errorf("child %s has %+v, %w", r.Value, child, err))
		}
	}
	return nil
}

// As many workflows as -backlog says save a step each, and sleep for three days. It reports the heap that they take then.
func BenchmarkSleepingWorkflows(b *testing.B) {
	workflows := *backlogJobs
	atATime := min(workflows, 10_000)
	heap := func() float64 {
		var m runtime.MemStats
		runtime.GC()
		runtime.ReadMemStats(&m)
		return float64(m.HeapAlloc) / (1 << 20)
	}
	for b.Loop() {
		before := heap()
		w := newWorkflowBench(b)
		var asleep sync.WaitGroup
		stop := w.run(func(ctx context.Context, d *stream.Delivery) error {
			defer asleep.Done()
			rig.Report(b, d.Save(ctx, "sleep", d.Value))
			return stream.Suspend(d.Now().Add(72 * time.Hour))
		})
		for first := 0; first < workflows; first += atATime {
			var records []stream.Record
			for i := range atATime {
				records = append(records, jobRecord("order", stream.JobID(fmt.Sprint(first+i))))
			}
			asleep.Add(atATime)
			kit.Must(w.producer.ProduceAll(b.Context(), records, nil))(b)
			asleep.Wait()
		}
		b.ReportMetric(heap()-before, "MiB-heap-more")
		stop()
		kit.Eq(b, "scheduled", w.eng.Metrics().Queues["q"].Scheduled >= int64(workflows), true)
	}
}
