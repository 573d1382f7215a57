package stream_test

import (
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
)

// withUnreadReplacement runs a test on a closed queue that knows the job "old", and has not read the record "new" that
// replaces it. Both have the id "doc".
func withUnreadReplacement(t *testing.T, test func(t *testing.T, r *queueRig, jobs *stream.Jobs)) {
	withQueueRig(t, 0, func(t *testing.T, r *queueRig) {
		r.ok(r.queue(stream.QueueConfig{}).Close(r.ctx))
		r.ticket("old", stream.JobID("doc"))
		r.enqueue("", "new", stream.JobID("doc"), stream.Replace(0))
		test(t, r, r.eng.Jobs("q"))
	})
}

func TestCallsByIDSeeAnUnreadReplacement(t *testing.T) {
	withUnreadReplacement(t, func(t *testing.T, r *queueRig, jobs *stream.Jobs) {
		kit.Eq(t, "job", string(kit.Must(jobs.Get(r.ctx, "doc"))(t).Value), "new")
	})
	withUnreadReplacement(t, func(t *testing.T, r *queueRig, _ *stream.Jobs) {
		r.cancel(stream.JobFilter{ID: "doc"}, 1)
		r.receive(r.queue(stream.QueueConfig{}), 0, "")
	})
	withUnreadReplacement(t, func(t *testing.T, r *queueRig, jobs *stream.Jobs) {
		kit.Must(jobs.Reschedule(r.ctx, stream.JobFilter{ID: "doc"}, time.Now().Add(time.Hour)))(t)
		r.receive(r.queue(stream.QueueConfig{}), 0, "")
	})
	withUnreadReplacement(t, func(t *testing.T, r *queueRig, jobs *stream.Jobs) {
		r.ok(jobs.Signal(r.ctx, "doc", "go", []byte("yes")))
		r.saved(r.take(r.queue(stream.QueueConfig{}), "new#1"), stream.SignalPrefix+"go", "yes")
	})
}
