package queue

import (
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/meta"
	"github.com/runnelmq/runnel/internal/test/kit"
)

func TestRedriveDurablyResetsTheChosenRecords(t *testing.T) {
	withQueue(t, meta.Queue{MaxAttempts: 1}, 2, func(f *fixture) {
		for _, l := range f.take("0/1", "1/1") {
			f.answer(Answer{Lease: l, Verdict: Release, Reason: "bad"})
		}
		revived := kit.Must(f.queue.Redrive(f.Context(), func(d Job) bool { return d.Record.Offset == 1 }))(f)
		kit.Eq(f, "revived", revived, 1)

		f.crash()
		f.take("1/1")
		kit.Eq(f, "dead", f.dead(), []string{"0: bad"})
	})
}

// Cancelling every other plain job leaves the others to run, and does not leave a run in memory for each.
func TestCancelAmongPlainJobs(t *testing.T) {
	const each = 2 * maxCutRuns
	withQueue(t, meta.Queue{MaxAttempts: 1}, 2*each, func(f *fixture) {
		cancelled := kit.Must(f.queue.change(f.Context(), Filter{}, func(p *partition, job Job) (bool, error) {
			if job.Status.Offset%2 == 0 {
				return false, nil
			}
			return p.cancelJob(job)
		}))(f)
		kit.Eq(f, "cancelled", cancelled, each)

		_, runs, err := f.store.QueueState(meta.PartitionID{Topic: meta.TopicID{1}}, "q")
		kit.Check(f, err)
		if len(runs) > 2*maxCutRuns+2 {
			f.Errorf("%d runs are stored", len(runs))
		}
		leases := kit.Must(f.acquire(2*each, time.Minute))(f)
		kit.Eq(f, "leases", len(leases), each)
		for i, l := range leases {
			kit.Eq(f, "offset", l.Offset, int64(2*i))
		}
	})
}
