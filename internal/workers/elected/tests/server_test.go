package elected_test

import (
	"bytes"
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
)

func TestLargeCallsAndReplies(t *testing.T) {
	withRig(t, func(r *rig) {
		r.open(plain)
		worker := r.open(plain)
		large := bytes.Repeat([]byte("0123456"), 120_000)
		r.produce(stream.Record{Topic: "jobs", Value: large})
		d := worker.receive("#1")[0]
		next := stream.Record{Topic: "out", Value: d.Value}
		r.ok(d.Finish(r.ctx, nil, next, next, next))
		kit.Eq(r, "whole", bytes.Equal(r.read("out")[2].Value, large), true)
	})
}

func TestDeadWorkerTakesNoLaterJob(t *testing.T) {
	withRig(t, func(r *rig) {
		first, second := r.open(plain), r.open(plain)
		go second.queue.Receive(r.ctx, 1)
		time.Sleep(time.Second)
		second.kill()
		time.Sleep(10 * time.Second)
		r.produce(job("a"))
		first.receive("a#1")
	})
}

func TestKeeperDiesBeforeItsReply(t *testing.T) {
	withRig(t, func(r *rig) {
		first, second := r.open(plain), r.open(plain)
		r.produce(job("a"))
		first.watch(func(request []byte) {
			if hasKey(request, keyProduce) && bytes.Contains(request, []byte("_runnel.q.replies")) {
				first.kill()
			}
		})
		_, err := second.jobs.Cancel(r.ctx, stream.JobFilter{ID: "a"})
		kit.Says(r, err, stream.ErrOutcomeUnknown, "")
		second.wantJobs()
	})
}
