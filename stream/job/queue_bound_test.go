package job_test

import (
	"cmp"
	"context"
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
