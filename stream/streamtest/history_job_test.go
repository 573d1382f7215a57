package streamtest_test

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/job"
	"github.com/runnelmq/runnel/stream/streamtest"
)

var (
	orderKind  = job.Kind[string]{Name: "order", Key: func(string) string { return "ann" }}
	parcelKind = job.Kind[int]{Name: "parcel", Key: func(int) string { return "ann" }}
)

// openOrders opens a queue whose workflow charges, sleeps three days, waits for an approval and for two children of its own
// key, and ends with a record in the topic "shipped".
func openOrders(ctx context.Context, c stream.Client, charge func(id string) error) (*job.Queue, error) {
	if _, err := c.Admin().EnsureTopic(ctx, "shipped", stream.TopicConfig{}); err != nil {
		return nil, err
	}
	q, err := job.Open(ctx, c, job.Config{
		Name: "orders", Workers: 2, KeepRecords: true, Queue: stream.QueueConfig{PerKey: 1, DedupWindow: 1000 * time.Hour},
	})
	if err != nil {
		return nil, err
	}
	parcelKind.Handle(q, func(ctx context.Context, j *job.Job[int]) error { return j.Finish(ctx, j.Args) })
	orderKind.Handle(q, func(ctx context.Context, j *job.Job[string]) error {
		_, err := job.Try(ctx, "charge", job.Retry{}, func(context.Context) (bool, error) { return true, charge(j.ID) })
		if err != nil {
			return err
		}
		if err := job.Sleep(ctx, "grace", 72*time.Hour); err != nil {
			return err
		}
		if _, err := job.Await[bool](ctx, "approval", 0); err != nil {
			return err
		}
		first, firstErr := parcelKind.Record(q, 1)
		second, secondErr := parcelKind.Record(q, 2)
		if err := errors.Join(firstErr, secondErr); err != nil {
			return err
		}
		if _, err := job.All[int](ctx, "parcels", first, second); err != nil {
			return err
		}
		return j.Finish(ctx, "shipped", stream.Record{Topic: "shipped", Value: []byte(j.ID)})
	})
	return q, nil
}

func TestWorkflowOfThreeDays(t *testing.T) {
	streamtest.Run(t, func(t *testing.T, eng *stream.Engine) {
		ctx := t.Context()
		var h streamtest.History
		c := h.Wrap(eng)
		q := kit.Must(openOrders(ctx, c, func(string) error { return nil }))(t)
		streamtest.Go(t, q.Run)
		kit.Must(orderKind.Enqueue(ctx, q, "book", stream.JobID("order-1")))(t)

		time.Sleep(72 * time.Hour)
		streamtest.WaitCaughtUp(t, c, "orders") // the job now waits for its approval
		if err := job.Signal(ctx, q, "order-1", "approval", true); err != nil {
			t.Fatal(err)
		}
		streamtest.WaitCaughtUp(t, c, "orders")

		kit.Eq(t, "shipped", len(streamtest.ReadAll(t, c, "shipped")), 1)
		kit.Check(t, h.Check(ctx, c, streamtest.AtLeastOnce("orders"), streamtest.NoDuplicates("shipped")))
	})
}

func TestTortureOfAWorkflow(t *testing.T) {
	kit.Slow(t)
	type charges struct{ byOrder map[string]int }
	ids := []string{"order-1", "order-2"}
	workload := func(t *streamtest.Trial[charges], c stream.Client) error {
		ctx := t.Context()
		t.SetIdleTimeout(73 * time.Hour)
		q, err := openOrders(ctx, c, func(id string) error {
			return t.Do(func(s *charges) {
				if s.byOrder == nil {
					s.byOrder = map[string]int{}
				}
				s.byOrder[id]++
			})
		})
		if err != nil {
			return err
		}
		for _, id := range ids {
			if _, err := orderKind.Enqueue(ctx, q, "book", stream.JobID(id)); err != nil {
				return err
			}
			if err := job.Signal(ctx, q, id, "approval", true); err != nil && !errors.Is(err, stream.ErrUnknownJob) {
				return err
			}
		}
		return q.Run(ctx)
	}
	check := func(t *streamtest.Trial[charges], c stream.Client, s *charges) {
		t.Resume()
		t.Expect(streamtest.AtLeastOnce("orders"), streamtest.NoDuplicates("shipped"))
		kit.Eq(t, "shipped", len(streamtest.ReadAll(t, c, "shipped")), len(ids))
		for _, id := range ids {
			kit.Eq(t, id+" is charged once, or again after the crash", s.byOrder[id] == 1 || s.byOrder[id] == 2, true)
		}
	}
	streamtest.Torture(t, kit.Rounds(5, 300), workload, check)
	streamtest.Torture(t, kit.Rounds(5, 300), workload, check, streamtest.WithFaults())
}

// A round has another value than its record, and may start, like the next job of its key, while the last handler still runs.
func TestTortureOfRounds(t *testing.T) {
	const rounds = 3
	counter := job.Kind[int]{Name: "counter", Key: func(int) string { return "ann" }}
	ids := []string{"a", "b"}
	workload := func(t *streamtest.Trial[int], c stream.Client) error {
		ctx := t.Context()
		if _, err := c.Admin().EnsureTopic(ctx, "ended", stream.TopicConfig{}); err != nil {
			return err
		}
		q, err := job.Open(ctx, c, job.Config{
			Name: "loops", Workers: 3, KeepRecords: true, Queue: stream.QueueConfig{PerKey: 1, DedupWindow: time.Hour},
		})
		if err != nil {
			return err
		}
		counter.Handle(q, func(ctx context.Context, j *job.Job[int]) error {
			defer time.Sleep(time.Second)
			if j.Args < rounds {
				return j.Continue(ctx, j.Args+1)
			}
			return j.Finish(ctx, nil, stream.Record{Topic: "ended", Value: []byte(j.ID)})
		})
		for _, id := range ids {
			if _, err := counter.Enqueue(ctx, q, 1, stream.JobID(id)); err != nil {
				return err
			}
		}
		return q.Run(ctx)
	}
	check := func(t *streamtest.Trial[int], c stream.Client, _ *int) {
		t.Resume()
		t.Expect(streamtest.AtLeastOnce("loops"), streamtest.NoDuplicates("ended"))
		kit.Eq(t, "ended", len(streamtest.ReadAll(t, c, "ended")), len(ids))
	}
	streamtest.Torture(t, kit.Rounds(5, 300), workload, check)
	streamtest.Torture(t, kit.Rounds(5, 300), workload, check, streamtest.WithFaults())
}

// jobRig is a recorded queue "q" with a PerKey of 1 on the topic "t".
type jobRig struct {
	*testing.T
	history streamtest.History
	engine  *stream.Engine
	client  stream.Client
	queue   stream.Queue
}

func withJobRig(t *testing.T, fn func(r *jobRig)) {
	streamtest.Run(t, func(t *testing.T, eng *stream.Engine) {
		r := &jobRig{T: t}
		streamtest.CreateTopic(t, eng, "t", 1)
		streamtest.CreateTopic(t, eng, "out", 1)
		r.open(eng)
		fn(r)
	})
}

func (r *jobRig) open(eng *stream.Engine) {
	r.engine = eng
	r.client = r.history.Wrap(eng)
	r.queue = kit.Must(r.client.NewQueue(r.Context(), stream.QueueConfig{Group: "q", Topics: []string{"t"}, PerKey: 1}))(r)
}

func keyedJob(headers ...stream.Header) stream.Record {
	return stream.Record{Topic: "t", Key: []byte("k"), Value: []byte("v"), Headers: headers}
}

func (r *jobRig) enqueue(headers ...stream.Header) {
	streamtest.ProduceRecords(r, r.client, "t", keyedJob(headers...))
}

func (r *jobRig) next() *stream.Delivery { return kit.Must(r.queue.Receive(r.Context(), 1))(r)[0] }

func (r *jobRig) reschedule(offset int64, after time.Duration) {
	jobs := stream.JobsOf(r.client, "q")
	kit.Eq(r, "rescheduled", kit.Must(jobs.Reschedule(r.Context(), stream.JobFilter{Offset: &offset}, time.Now().Add(after)))(r), 1)
}

func (r *jobRig) check() error {
	return r.history.Check(r.Context(), r.engine, streamtest.AtLeastOnce("q"))
}

func TestHistoryAcceptsWorkflows(t *testing.T) {
	inAnHour := func() stream.Header { return stream.NotBefore(time.Now().Add(time.Hour)) }
	for name, program := range map[string]func(r *jobRig){
		"Finish and Save repeat a record of the program": func(r *jobRig) {
			r.enqueue()
			d := r.next()
			kit.Check(r, d.Save(r.Context(), "note", nil, keyedJob()))
			kit.Check(r, d.Finish(r.Context(), nil, keyedJob()))
			kit.Check(r, r.next().Finish(r.Context(), nil))
			kit.Check(r, r.next().Finish(r.Context(), nil))
		},
		"Finish fails, and is repeated": func(r *jobRig) {
			r.enqueue()
			d := r.next()
			out := stream.Record{Topic: "out"}
			kit.Eq(r, "fails", d.Finish(r.Context(), nil, out, stream.Record{Topic: "missing"}) != nil, true)
			streamtest.FailNextCommit(r, r.engine)
			kit.Eq(r, "fails", d.Finish(r.Context(), nil, out) != nil, true)
			kit.Check(r, d.Finish(r.Context(), nil, out))
		},
		"Finish frees the slot of its key": func(r *jobRig) {
			r.enqueue()
			r.enqueue()
			kit.Check(r, r.next().Finish(r.Context(), nil))
			kit.Check(r, r.next().Finish(r.Context(), nil))
		},
		"a job is replaced before it runs": func(r *jobRig) {
			r.enqueue(stream.JobID("a"), inAnHour())
			r.enqueue(stream.JobID("a"), stream.Replace(0))
			kit.Check(r, r.queue.Accept(r.Context(), r.next()))
		},
		"the limit of Replace starts a job before its NotBefore": func(r *jobRig) {
			r.enqueue(stream.JobID("a"), stream.NotBefore(time.Now().Add(time.Minute)))
			r.enqueue(stream.JobID("a"), stream.Replace(time.Minute), inAnHour())
			kit.Check(r, r.queue.Accept(r.Context(), r.next()))
		},
		"a job is moved before its NotBefore": func(r *jobRig) {
			r.enqueue(inAnHour())
			r.reschedule(0, time.Minute)
			kit.Check(r, r.queue.Accept(r.Context(), r.next()))
		},
		"a job is moved into the future": func(r *jobRig) {
			r.enqueue()
			r.reschedule(0, time.Hour)
		},
		"a job is moved behind a later one of its key": func(r *jobRig) {
			r.enqueue()
			r.enqueue()
			r.reschedule(0, time.Hour)
			kit.Check(r, r.queue.Accept(r.Context(), r.next()))
			kit.Check(r, r.queue.Accept(r.Context(), r.next()))
		},
	} {
		t.Run(name, func(t *testing.T) {
			withJobRig(t, func(r *jobRig) {
				program(r)
				kit.Check(r, r.check())
			})
		})
	}
}

// The engine is made to misbehave through calls that the history does not see.
func TestHistoryFindsBrokenWorkflows(t *testing.T) {
	moveQueue := func(r *jobRig, to int64) {
		kit.Check(r, r.queue.Close(r.Context()))
		kit.Check(r, r.engine.Admin().SetOffsets(r.Context(), "q", stream.Offsets{{Topic: "t"}: {Offset: to}}))
		r.open(r.engine)
	}
	out := stream.Record{Topic: "out", Value: []byte("next")}
	for finding, program := range map[string]func(r *jobRig){
		"again after Finish (history_job_test.go": func(r *jobRig) {
			r.enqueue()
			streamtest.UnknownNextCommit(r, r.engine, true)
			kit.Eq(r, "unknown", errors.Is(r.next().Finish(r.Context(), nil, out), stream.ErrOutcomeUnknown), true)
			time.Sleep(time.Second)
			moveQueue(r, 0)
			r.next()
		},
		"more often than it was sent": func(r *jobRig) {
			r.enqueue()
			kit.Check(r, r.next().Finish(r.Context(), nil, out))
			streamtest.ProduceRecords(r, r.engine, "out", out)
		},
		"never got": func(r *jobRig) { // the last record of an id has to run
			r.enqueue(stream.JobID("a"), stream.Replace(0))
			d := r.next()
			r.enqueue(stream.JobID("a"), stream.Replace(0))
			for _, err := range r.engine.Jobs("q").List(r.Context(), stream.JobFilter{}) { // the queue reads the record
				kit.Check(r, err)
			}
			_ = r.queue.Accept(r.Context(), d) // it has been replaced
			kit.Eq(r, "replaced", r.engine.Metrics().Queues["q"].Replaced, 1)
			moveQueue(r, 2)
		},
	} {
		t.Run(finding, func(t *testing.T) {
			withJobRig(t, func(r *jobRig) {
				program(r)
				if err := r.check(); !strings.Contains(fmt.Sprint(err), finding) {
					r.Errorf("got %v, want %q", err, finding)
				}
			})
		})
	}
}
