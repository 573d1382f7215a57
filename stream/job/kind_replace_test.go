package job_test

import (
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/job"
)

// slowVersions takes 10.5 s for the arguments "old".
func (r *rig) slowVersions(_ ctxType, j *textJob) error {
	r.record("<" + j.Args)
	if j.Args == "old" {
		time.Sleep(10500 * time.Millisecond)
	}
	r.record(j.Args + ">")
	return nil
}

// (G18)
func TestReplacementStartsWhenTheOldHandlerHasReturned(t *testing.T) {
	for name, limit := range map[string]time.Duration{"no limit": 0, "the guide's limit": 5 * time.Minute} {
		t.Run(name, func(t *testing.T) {
			withRig(t, job.Config{Workers: 4, Topic: stream.TopicConfig{Partitions: 3}}, func(r *rig) {
				r.run(r.slowVersions)
				for _, args := range []string{"old", "dropped", "new"} {
					kit.Must(flow.Enqueue(r.Context(), r.q, args, stream.JobID("index"), stream.Replace(limit)))(r)
					kit.Advance(time.Second)
				}
				r.enqueue("other")
				kit.Advance(7700 * time.Millisecond)
				r.wantEvents("<old <other other> old> <new new>")
				r.wantJob("index", stream.JobFinished, 1, "")
			})
		})
	}
}

func TestReplacementStartsWhenTheOldLeaseIsLost(t *testing.T) {
	withRig(t, job.Config{Workers: 4}, func(r *rig) {
		receiver := kit.Must(r.client.NewQueue(r.Context(), stream.QueueConfig{Group: "jobs", Topics: []string{"jobs"}}))(r)
		defer func() { kit.Check(r, receiver.Close(r.Context())) }()
		r.enqueue("index")
		kit.Must(receiver.Receive(r.Context(), 1))(r)
		kit.Must(flow.Enqueue(r.Context(), r.q, "new", stream.JobID("index"), stream.Replace(0)))(r)
		r.run(r.slowVersions)
		kit.Advance(20 * time.Second)
		r.wantEvents("")
		kit.Advance(20 * time.Second)
		r.wantEvents("<new new>")
	})
}

// The id of a cancelled job is free at once, so an operator can get past a handler that hangs.
func TestJobDoesNotWaitForACancelledHandler(t *testing.T) {
	withRig(t, job.Config{Workers: 4}, func(r *rig) {
		r.run(r.slowVersions)
		r.enqueueAgain("index", "old")
		r.cancel(stream.JobFilter{ID: "index"}, 1)
		r.enqueueAgain("index", "new")
		kit.Advance(10 * time.Second)
		r.wantEvents("<old <new new> old>")
	})
}

func TestHandlerCannotWaitForItsReplacement(t *testing.T) {
	withRig(t, job.Config{Workers: 4}, func(r *rig) {
		r.run(func(ctx ctxType, j *textJob) error {
			if j.Args == "new" {
				return j.Finish(ctx, "done")
			}
			err := kit.Must(flow.Enqueue(ctx, r.q, "new", stream.JobID(j.ID), stream.Replace(0)))(r).Wait(ctx)
			kit.Says(r, err, stream.ErrInvalidConfig, "cannot wait for the job that replaces it")
			return nil
		})
		r.enqueue("index")
		r.wantResult("index", "done")
	})
}
