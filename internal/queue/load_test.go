package queue

import (
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/meta"
	"github.com/runnelmq/runnel/internal/test/kit"
)

// Jobs beyond the end of a log that has lost records are dropped, and hide none of the records that get their offsets.
func TestJobsBeyondTheLogEnd(t *testing.T) {
	withQueue(t, meta.Queue{MaxAttempts: 5}, 3, func(f *fixture) {
		leases := f.take("0/1", "1/1", "2/1")
		f.answer(Ack{Lease: leases[0], Type: Reject, Reason: "bad"}, Ack{Lease: leases[1], Type: Reject},
			Ack{Lease: leases[2], Type: Release, Delay: time.Hour})

		f.coordinator.Close()
		kit.Must(f.store.ClampQueues(meta.PartitionID{Topic: meta.TopicID{1}}, 1))(f)
		f.reopen(0)
		f.take("1/1", "2/1")
		kit.Eq(f, "dead", f.dead(), []string{"0: bad"})
		kit.Eq(f, "waiting", f.describe().Partitions[0].Waiting, 0)
	})
}
