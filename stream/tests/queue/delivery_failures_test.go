package queue_test

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/internal/test/rig"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/streamtest"
)

// withFaults is withQueueRig for an engine that takes the faults of streamtest. It has the queue open, and one delivery.
func withFaults(t *testing.T, fn func(t *testing.T, r *queueRig, q stream.Queue, d *stream.Delivery)) {
	streamtest.Run(t, func(t *testing.T, eng *stream.Engine) {
		r := &queueRig{t: t, ctx: t.Context(), eng: eng}
		rig.Create(t, eng, "jobs", 1)
		r.enqueue("", "a")
		q := r.queue(stream.QueueConfig{Lease: time.Hour})
		fn(t, r, q, r.take(q, "a#1"))
	})
}

func TestQueueFindsOutWhetherFinishWasCommitted(t *testing.T) {
	for _, isApplied := range []bool{false, true} {
		withFaults(t, func(t *testing.T, r *queueRig, q stream.Queue, d *stream.Delivery) {
			streamtest.UnknownNextCommit(t, r.eng, isApplied)
			kit.Is(r.t, d.Finish(r.ctx, nil, jobRecord("b")), stream.ErrOutcomeUnknown)
			synctest.Wait()
			err := q.Release(r.ctx, 0, d)
			if isApplied {
				kit.Is(r.t, err, stream.ErrLeaseLost)
			} else {
				r.ok(r.take(q, "a#2").Finish(r.ctx, nil, jobRecord("b")))
			}
			r.ok(r.take(q, "b#1").Finish(r.ctx, nil, jobRecord("c")))
			r.take(q, "c#1")
		})
	}
}

func TestCloseDoesNotWaitBehindACommitInDoubt(t *testing.T) {
	withFaults(t, func(t *testing.T, r *queueRig, q stream.Queue, first *stream.Delivery) {
		r.ok(first.Save(r.ctx, "step", nil, jobRecord("b")))
		second := r.take(q, "b#1")
		time.Sleep(time.Minute)
		defer streamtest.FailMetadata(t, r.eng)()
		kit.Is(r.t, first.Finish(r.ctx, nil, jobRecord("c")), stream.ErrOutcomeUnknown)
		go second.Finish(r.ctx, nil, jobRecord("d"))
		synctest.Wait()

		ctx, cancel := context.WithTimeout(r.ctx, time.Minute)
		defer cancel()
		_ = q.Close(ctx)
		r.ok(ctx.Err())
	})
}

func TestFinishWorksAfterItsProducerIsFenced(t *testing.T) {
	withFaults(t, func(t *testing.T, r *queueRig, q stream.Queue, d *stream.Delivery) {
		r.ok(d.Save(r.ctx, "first", nil, jobRecord("later", in(time.Hour))))
		rig.NewProducer(t, r.eng, stream.ProducerConfig{TransactionalID: "_runnel.queue.q"})
		kit.Is(r.t, d.Finish(r.ctx, nil, jobRecord("b")), stream.ErrFenced)
		r.ok(d.Finish(r.ctx, nil, jobRecord("b")))
		r.take(q, "b#1")
	})
}

func TestCallOutlastsItsContext(t *testing.T) {
	withFaults(t, func(t *testing.T, r *queueRig, q stream.Queue, d *stream.Delivery) {
		streamtest.SlowRecord(t, r.eng, "jobs", 1, time.Second)
		ctx, cancel := context.WithTimeout(r.ctx, time.Millisecond)
		defer cancel()
		next := jobRecord("next")
		kit.Is(r.t, d.Save(ctx, "step", nil, next), stream.ErrOutcomeUnknown)
		copy(next.Value, "lost")

		r.ok(q.Accept(r.ctx, d))
		r.jobs(stream.JobFilter{}, "next ready")
	})
}

func TestWaitInAReadOnlyEngine(t *testing.T) {
	withRunnelRig(t, aboutFiles, 0, func(t *testing.T, r *queueRig) {
		r.enqueue("", "a", stream.JobID("a"))
		r.queue(withHistory)
		r.o.ReadOnly = true
		r.powerCut()
		_, err := r.jobsOf("q").Wait(r.ctx, "a")
		kit.Is(r.t, err, stream.ErrReadOnly)
		kit.Is(r.t, r.jobsOf("q").Signal(r.ctx, "a", "go", nil), stream.ErrReadOnly)
	})
}
