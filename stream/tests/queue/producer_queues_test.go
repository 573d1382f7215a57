package queue_test

import (
	"slices"
	"testing"
	"testing/synctest"

	"github.com/runnelmq/runnel/internal/internals"
	"github.com/runnelmq/runnel/internal/queue/ledger"
	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/internal/test/rig"
	"github.com/runnelmq/runnel/stream"
)

// withSlowQueue runs fn with an open queue that has tiny limits and no worker. Its records all have the same id, so
// duplicates counts those that it has read, without making it read.
func withSlowQueue(t *testing.T, fn func(r *queueRig, duplicates func() int64)) {
	withRunnelRig(t, aboutTheEngine, 0, func(t *testing.T, r *queueRig) {
		internals.Broker(r.eng).Queues().SetLimits(ledger.TinyLimits(3))
		r.queue(stream.QueueConfig{})
		r.store(jobAt(rig.Jobs0, "first", "a"))
		synctest.Wait()
		fn(r, func() int64 { return r.metrics().Duplicates })
	})
}

// The records are not synced, so the queue reads them only for a producer that waits.
func TestOnlyProducersOfJobsWaitForAQueue(t *testing.T) {
	withSlowQueue(t, func(r *queueRig, duplicates func() int64) {
		p := rig.NewProducer(r.t, r.eng, stream.ProducerConfig{Acks: stream.AcksWritten})
		produce := func(n int, record stream.Record) {
			for range n {
				kit.Must(p.ProduceAll(r.ctx, []stream.Record{record}, nil))(r.t)
			}
		}
		produce(1, jobAt(rig.Jobs0, "repeat", "a"))
		produce(100, stream.Record{Topic: "jobs", Headers: []stream.Header{{Key: "trace"}}})
		kit.Eq(r.t, "read for plain records", duplicates(), 0)

		produce(100, jobAt(rig.Jobs0, "repeat", "a"))
		if read := duplicates(); read < 85 {
			r.t.Fatalf("the queue has read %d of 101 records with an id", read)
		}
	})
}

func TestCommitWaitsForAQueue(t *testing.T) {
	withSlowQueue(t, func(r *queueRig, duplicates func() int64) {
		const repeats = 2000
		tx := r.storeInTxn("t", slices.Repeat([]stream.Record{jobAt(rig.Jobs0, "repeat", "a")}, repeats)...)
		r.ok(tx.Commit(r.ctx))
		if read := duplicates(); read < repeats-15 {
			r.t.Fatalf("the queue has read %d of %d committed records", read, repeats)
		}
	})
}
