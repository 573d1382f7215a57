package job_test

import (
	"fmt"
	"sync/atomic"
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/job"
	"github.com/runnelmq/runnel/stream/streamtest"
)

// withFullDisk runs fn behind five jobs of the kind flow and a plain one.
func withFullDisk(t *testing.T, config job.Config, fn func(r *rig, lift func())) {
	withDiskRig(t, config, func(r *rig) {
		for i := range 5 {
			r.enqueue(fmt.Sprint(i))
		}
		kit.Must(square.Enqueue(r.Context(), r.q, 3, stream.JobID("plain")))(r)
		fn(r, streamtest.FillDisk(r, r.eng))
	})
}

// The one worker gets to the plain job although five are waiting, and no mail is sent twice (G21).
func TestFinishWaitsForRoom(t *testing.T) {
	withFullDisk(t, job.Config{}, func(r *rig, lift func()) {
		var running, most atomic.Int64
		r.run(func(ctx ctxType, j *textJob) error {
			r.record("mail")
			err := j.Finish(ctx, nil, r.squareOf(2))
			most.Store(max(most.Load(), running.Add(1)))
			time.Sleep(time.Second)
			running.Add(-1)
			return err
		})
		kit.Advance(time.Minute)
		r.wantJob("plain", stream.JobFinished, 1, "")
		r.wantJob("4", stream.JobInWork, 1, "")

		lift()
		kit.Advance(time.Minute)
		r.wantJob("4", stream.JobFinished, 1, "")
		kit.Eq(r, "mails", r.count("mail"), 5)
		kit.Eq(r, "handlers at a time", most.Load(), 1)
		r.wantLog(5, "waits for room")
	})
}

func TestFullDiskUsesNoAttempt(t *testing.T) {
	withFullDisk(t, job.Config{}, func(r *rig, lift func()) {
		kind := job.Kind[string]{Name: "flow", MaxAttempts: 1, Timeout: time.Minute}
		kind.Handle(r.q, func(ctx ctxType, j *textJob) error {
			if _, err := r.try(ctx, j.Args, once, failFirst(0)); err != nil {
				return err
			}
			return errOf(job.All[int](ctx, "children", r.squareOf(2)))
		})
		square.Handle(r.q, func(ctx ctxType, j *job.Job[int]) error { return j.Finish(ctx, 0) })
		r.start()
		kit.Advance(2 * time.Minute)
		r.wantJob("0", stream.JobRetrying, 0, "disk is full")

		lift()
		kit.Advance(5 * time.Minute)
		r.wantJob("0", stream.JobFinished, 1, "")
		kit.Eq(r, "calls of the step", r.count("0"), 1)
	})
}
