package job_test

import (
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/job"
)

func (r *rig) wantPerKey(want int) {
	r.Helper()
	kit.Advance(time.Second)
	kit.Eq(r, "PerKey", kit.Must(r.client.Admin().Groups(r.Context(), "jobs"))(r)[0].Queue.PerKey, want)
}

// A program that only enqueues leaves the settings of an existing queue alone. They change, durably, when it runs the queue.
func TestSettingsChangeAtRun(t *testing.T) {
	withRig(t, job.Config{Queue: stream.QueueConfig{PerKey: 1}}, func(r *rig) {
		r.wantPerKey(1)
		r.config.Queue.PerKey = 2
		r.open()
		r.enqueue("a", stream.NotBefore(time.Now().Add(day)))
		r.wantPerKey(1)

		r.run(func(ctxType, *textJob) error { return nil })
		r.wantPerKey(2)
		r.config.Queue.PerKey = 3
		r.powerCut()
		r.wantPerKey(2)
	})
}
