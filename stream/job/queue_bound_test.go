package job_test

import (
	"cmp"
	"context"
	"errors"
	"strconv"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/job"
)

// In a full queue, a workflow still gets its retry, steps, children, mail and undos, and may enqueue. New work is refused (C7).
func TestWorkflowInAFullQueue(t *testing.T) {
	config := job.Config{Queue: stream.QueueConfig{MaxOpenJobs: 1}, Producer: stream.ProducerConfig{FailWhenFull: true}}
	withRig(t, config, func(r *rig) {
		r.handleRefunds()
		r.run(func(ctx ctxType, j *textJob) error {
			if j.Args != "first" {
				r.record(j.Args)
				return nil
			}
			if j.Attempt == 1 {
				return errBroken
			}
			_, err := job.Try(ctx, "enqueue", job.Retry{}, func(ctx ctxType) (int, error) { return 0, errOf(flow.Enqueue(ctx, r.q, "enqueued")) })
			if err := cmp.Or(err, errOf(job.All[int](ctx, "squares", r.squareOf(2), r.squareOf(3))), r.undo(ctx, "undo", "a")); err != nil {
				return err
			}
			if _, err := job.Receive[string](ctx, "item", "box", time.Hour); err != nil {
				return err
			}
			return job.Sleep(ctx, "rest", time.Hour)
		})
		r.enqueue("first")
		kit.Advance(5 * time.Minute)
		kit.Is(r, errOf(flow.Enqueue(r.Context(), r.q, "refused")), stream.ErrFull)
		r.post("first", "1", "mail")
		r.postOrStart("first", "2", "mail for a job that is open")
		kit.Advance(time.Minute)
		r.cancel(stream.JobFilter{ID: "first"}, 1)
		r.settled("enqueued <a a>")
		r.enqueue("next")
		r.settled("enqueued <a a> next")
	})
}

// By default Enqueue waits for room. Its error says both why it has waited, and why it has stopped.
func TestEnqueueWaitsForRoom(t *testing.T) {
	withRig(t, job.Config{Queue: stream.QueueConfig{MaxOpenJobs: 1}}, func(r *rig) {
		r.run(func(ctxType, *textJob) error {
			time.Sleep(time.Minute)
			return nil
		})
		r.enqueue("first")
		kit.Advance(time.Second)
		brief, cancel := context.WithTimeout(r.Context(), time.Second)
		defer cancel()
		kit.Is(r, errOf(flow.Enqueue(brief, r.q, "impatient")), stream.ErrFull, context.DeadlineExceeded)
		r.enqueue("second")
		kit.Eq(r, "state of the first job", r.get("first").State, stream.JobFinished)
		kit.Advance(2 * time.Minute)
	})
}

// A job that SendOrStart would start is refused like any other, and its message with it. Mail for an open job, a repeat and a handler's
// call pass.
func TestSendOrStartInAFullQueue(t *testing.T) {
	config := job.Config{Queue: stream.QueueConfig{MaxOpenJobs: 3}, Producer: stream.ProducerConfig{FailWhenFull: true}}
	withRig(t, config, func(r *rig) {
		r.run(func(ctx ctxType, j *textJob) error {
			if j.Args == "0" {
				time.Sleep(time.Minute)
				kit.Check(r, job.SendOrStart(ctx, r.q, r.startOf("child", "child"), "box", "", "mail"))
			}
			return job.Sleep(ctx, "rest", time.Hour)
		})
		for i := range 10 {
			id := strconv.Itoa(i)
			err := job.SendOrStart(r.Context(), r.q, r.startOf(id, id), "box", "key", "mail")
			full, isRefused := errors.AsType[*stream.FullError](err)
			kit.Eq(r, "job "+id+" is refused", isRefused && full.Limit == 3, i >= 3)
		}
		kit.Is(r, job.Send(r.Context(), r.q, "5", "box", "", "mail"), stream.ErrUnknownJob)
		r.postOrStart("1", "key", "a repeat")
		r.postOrStart("1", "", "more mail")
		kit.Advance(2 * time.Minute)
		r.get("child")
	})
}

// By default SendOrStart waits for room, but only as long as its id has no job.
func TestSendOrStartWaitsForRoom(t *testing.T) {
	withRig(t, job.Config{Queue: stream.QueueConfig{MaxOpenJobs: 1}}, func(r *rig) {
		r.run(func(ctx ctxType, _ *textJob) error { return job.Sleep(ctx, "rest", time.Hour) })
		r.enqueue("first")
		kit.Advance(time.Second)
		brief, cancel := context.WithTimeout(r.Context(), 2500*time.Millisecond)
		defer cancel()
		kit.Is(r, job.SendOrStart(brief, r.q, r.startOf("impatient", ""), "box", "", 1), stream.ErrFull, context.DeadlineExceeded)

		results := make(chan error, 2)
		for range 2 {
			go func() { results <- job.SendOrStart(r.Context(), r.q, r.startOf("chat", ""), "box", "", 1) }()
		}
		kit.Advance(10 * time.Second)
		kit.Eq(r, "calls that have returned", len(results), 0)
		r.cancel(stream.JobFilter{ID: "first"}, 1)
		for range 2 {
			kit.Check(r, kit.Receive(r, 5*time.Second, "a call", results))
		}
	})
}

// The job that SendOrStart would start meets the bound of its key.
func TestSendOrStartAtTheBoundOfAKey(t *testing.T) {
	config := job.Config{Queue: stream.QueueConfig{MaxOpenJobsPerKey: 1}, Producer: stream.ProducerConfig{FailWhenFull: true}}
	withRig(t, config, func(r *rig) {
		r.run(func(ctx ctxType, _ *textJob) error { return job.Sleep(ctx, "rest", time.Hour) })
		start := func(id, key string) error {
			kit.Advance(time.Second)
			record := r.startOf(id, id)
			record.Key = []byte(key)
			return job.SendOrStart(r.Context(), r.q, record, "box", "", "mail")
		}
		kit.Check(r, errors.Join(start("1", "a"), start("1", "a"), start("2", "b")))
		kit.Says(r, start("3", "a"), stream.ErrFull, "MaxOpenJobsPerKey")
	})
}

// A burst stays near the bound. The keeper and the callers' process can hand out the same room, and a job on its way can count twice.
func TestBurstOfSendOrStart(t *testing.T) {
	config := job.Config{Queue: stream.QueueConfig{MaxOpenJobs: 10}, Producer: stream.ProducerConfig{FailWhenFull: true}}
	withRig(t, config, func(r *rig) {
		r.run(func(ctx ctxType, _ *textJob) error { return job.Sleep(ctx, "rest", time.Hour) })
		kit.Advance(time.Second)
		var started atomic.Int64
		var calls sync.WaitGroup
		for i := range 200 {
			calls.Go(func() {
				if err := job.SendOrStart(r.Context(), r.q, r.startOf(strconv.Itoa(i), ""), "box", "", 1); !errors.Is(err, stream.ErrFull) {
					kit.Check(r, err)
					started.Add(1)
				}
			})
		}
		calls.Wait()
		if n := started.Load(); n < 5 || n > 20 {
			r.Errorf("%d jobs have started", n)
		}
	})
}
