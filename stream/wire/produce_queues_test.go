package wire

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/runnelmq/runnel/internal/internals"
	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/queue/ledger"
	"github.com/runnelmq/runnel/internal/storage/batch"
	"github.com/runnelmq/runnel/internal/storage/vfs"
	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/txn"
)

// The records are not synced, so the queue reads them only for a producer that waits. They have the same id, so its
// duplicates count those that it has read.
func TestOnlyProducersOfJobsWaitForAQueue(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newRig(t, rigConfig{sim: vfs.NewSim(1)})
		internals.Broker(r.eng).Queues().SetLimits(ledger.TinyLimits(3))
		r.openQueue(stream.QueueConfig{})
		synctest.Wait()
		produce := func(n int, header string) (duplicates int64) {
			for range n {
				var b batch.Builder
				b.Reset(nil)
				b.Append(1, nil, nil, []kafka.Header{{Key: header, Value: []byte("a")}})
				req := r.produceRequest(b.Seal(batch.NoProducer()), 0)
				req.Acks = 1
				kit.Eq(t, "code of Produce", r.produced(req).ErrorCode, 0)
			}
			return r.eng.Metrics().Queues["q"].Duplicates
		}

		produce(2, kafka.HeaderJobID)
		kit.Eq(t, "read for plain records", produce(100, "trace"), 0)
		if read := produce(100, kafka.HeaderJobID); read < 85 {
			t.Fatalf("the queue has read %d of 101 repeats", read)
		}
	})
}

// produceJobsInTxn sends n records with the id "a" in a new transaction, and returns its producer.
func (s *site) produceJobsInTxn(n int) txn.Producer {
	p := s.newInstance(0)
	var b batch.Builder
	b.Reset(nil)
	for range n {
		b.Append(time.Now().UnixMilli(), nil, nil, []kafka.Header{{Key: kafka.HeaderJobID, Value: []byte("a")}})
	}
	s.addPartitions(0, p, 0)
	stamp := batch.Stamp{ProducerID: p.ID, ProducerEpoch: p.Epoch, Attributes: batch.AttrTransactional}
	req := s.rig().produceRequest(b.Seal(stamp), 0)
	req.TransactionID = new("x")
	kit.Eq(s.t, "code of Produce", s.rig().produced(req).ErrorCode, 0)
	return p
}

func (s *site) newQueue(window time.Duration) stream.Queue {
	config := stream.QueueConfig{Group: "q", Topics: []string{"t"}, DedupWindow: window}
	return kit.Must(s.eng.NewQueue(s.t.Context(), config))(s.t)
}

func TestCommitWaitsForAQueue(t *testing.T) {
	onSite(t, func(t *testing.T, s *site) {
		const repeats = 2000
		internals.Broker(s.eng).Queues().SetLimits(ledger.TinyLimits(3))
		s.newQueue(0)
		p := s.produceJobsInTxn(repeats)
		synctest.Wait() // a round that has begun before the commit would report that the queue has caught up
		s.is("commit", s.endTxn(0, p, true).ErrorCode, nil)
		if read := s.eng.Metrics().Queues["q"].Duplicates; read < repeats-15 {
			t.Fatalf("the queue has read %d of %d committed records", read, repeats)
		}
	})
}

// A record arrives with its commit, even if that is the first thing that happens after a restart.
func TestTransactionCommitsAfterARestartAndTheWindow(t *testing.T) {
	const window = 2 * time.Second
	for _, downtime := range []time.Duration{0, 2 * window} {
		onSite(t, func(t *testing.T, s *site) {
			runOne := func() {
				ctx, cancel := context.WithTimeout(t.Context(), time.Second)
				defer cancel()
				q := s.newQueue(window)
				kit.Check(t, q.Accept(ctx, kit.Must(q.Receive(ctx, 1))(t)...))
				kit.Check(t, q.Close(ctx))
			}
			s.is("commit", s.endTxn(0, s.produceJobsInTxn(1), true).ErrorCode, nil)
			runOne()

			p := s.produceJobsInTxn(1)
			kit.Check(t, s.eng.Close())
			time.Sleep(downtime)
			s.open()
			time.Sleep(2*window - downtime)
			s.is("commit", s.endTxn(0, p, true).ErrorCode, nil)
			runOne()
		})
	}
}
