package elected_test

import (
	"bytes"
	"sync/atomic"
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/base/chans"
	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
)

const keyListOffsets, keyDescribeProducers = 2, 61

// asksForOpenTxns reports whether a request is part of a look at the arrivals. The search for hanging transactions also names the state.
func asksForOpenTxns(request []byte) bool {
	return hasKey(request, keyDescribeProducers) && !bytes.Contains(request, []byte(stateTopic))
}

// Records that come between the requests of a look are not taken for those of a transaction.
func TestBusyTopicNeedsNoDescribeProducers(t *testing.T) {
	withRig(t, func(r *rig) {
		in := r.open(plain)
		p := kit.Must(r.kafka.NewProducer(r.ctx, stream.ProducerConfig{}))(r)
		var asked atomic.Int64
		in.watch(func(request []byte) {
			switch {
			case hasKey(request, keyFetch):
				chans.Sleep(r.ctx, time.Second) // the copy stays behind until the test is over
			case hasKey(request, keyListOffsets):
				_, _ = p.ProduceSync(r.ctx, new(job("later", nextYear()))) // it fails once the test is over
			case asksForOpenTxns(request):
				asked.Add(1)
			}
		})
		for range 20 {
			r.produce(job("x"))
			in.accept("x#1")
		}
		kit.Eq(r, "requests", asked.Load(), 0)
	})
}

// If a cluster refuses DescribeProducers, jobs end as usual, and the records behind an open transaction run.
func TestRefusedDescribeProducers(t *testing.T) {
	withRig(t, func(r *rig) {
		in := r.open(plain)
		var asked atomic.Int64
		in.watch(func(request []byte) {
			if asksForOpenTxns(request) {
				asked.Add(1)
				copy(request[bytes.Index(request, []byte("jobs")):], "none")
			}
		})
		r.produce(job("x"), job("y"))
		taken := in.receive("x#1 y#1")
		tx := r.storeInTxn(job("x"))
		r.ok(in.queue.Accept(r.ctx, taken[0]))
		r.ok(in.queue.Accept(r.ctx, taken[1]))
		kit.Eq(r, "requests", asked.Load(), 1)

		time.Sleep(30 * time.Second)
		kit.Eq(r, "warnings", r.log.Count("cannot look up the open transactions"), 1)
		r.ok(tx.Commit(r.ctx))
		in.accept("x#1")
	})
}
