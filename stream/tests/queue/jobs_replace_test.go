package queue_test

import (
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/internal/test/rig"
	"github.com/runnelmq/runnel/stream"
)

// withUnreadReplacement runs a test on a closed queue that knows the job "old", and has not read the record "new" that
// replaces it. Both have the id "doc".
func withUnreadReplacement(t *testing.T, test func(t *testing.T, r *queueRig, jobs *stream.Jobs)) {
	withQueueRig(t, 0, func(t *testing.T, r *queueRig) {
		r.ok(r.queue(stream.QueueConfig{}).Close(r.ctx))
		r.ticket("old", stream.JobID("doc"))
		r.enqueue("", "new", stream.JobID("doc"), stream.Replace(0))
		test(t, r, r.jobsOf("q"))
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

// The open transaction keeps the queue from reading the replacement by itself, as a backlog would.
func TestNextRoundYieldsToAnUnreadReplacement(t *testing.T) {
	withQueueRig(t, 0, func(t *testing.T, r *queueRig) {
		r.enqueue("", "old", stream.JobID("poll"))
		q := r.queue(stream.QueueConfig{})
		old := r.take(q, "old#1")
		tx := kit.Must(rig.NewProducer(t, r.direct(), stream.ProducerConfig{TransactionalID: "other"}).Begin(r.ctx))(t)
		kit.Must(tx.ProduceSync(r.ctx, new(jobRecord("other", in(time.Hour)))))(t)
		r.enqueue("", "new", stream.JobID("poll"), stream.Replace(0))

		open := 10 * time.Second
		if r.differs(seesPastTxns) {
			open = time.Second / 2 // Finish waits a second for the transaction
		}
		time.AfterFunc(open, func() { rig.Report(t, tx.Commit(r.ctx)) })
		kit.Is(r.t, old.Finish(r.ctx, nil, jobRecord("old again", stream.JobID("poll"))), stream.ErrLeaseLost)
		time.Sleep(open)
		r.take(q, "new#1")
	})
}
