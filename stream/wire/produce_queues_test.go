package wire

import (
	"testing"
	"testing/synctest"

	"github.com/runnelmq/runnel/internal/batch"
	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/queue"
	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/internal/vfs"
	"github.com/runnelmq/runnel/stream"
)

// The records are not synced, so the queue reads them only for a producer that waits. They have the same id, so its
// duplicates count those that it has read.
func TestOnlyProducersOfJobsWaitForAQueue(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newRig(t, rigConfig{sim: vfs.NewSim(1)})
		r.eng.Broker().Queues().SetLimits(queue.TinyLimits(3))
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

// The records of a transaction reach the queue with its commit, so it is the next transaction that waits.
func TestTransactionWaitsForAQueue(t *testing.T) {
	onSite(t, func(t *testing.T, s *site) {
		const repeats = 2000
		s.eng.Broker().Queues().SetLimits(queue.TinyLimits(3))
		kit.Must(s.eng.NewQueue(t.Context(), stream.QueueConfig{Group: "q", Topics: []string{"t"}}))(t)
		p := s.newInstance(0)
		produce := func(sequence int32) {
			var b batch.Builder
			b.Reset(nil)
			for range repeats {
				b.Append(1, nil, nil, []kafka.Header{{Key: kafka.HeaderJobID, Value: []byte("a")}})
			}
			s.addPartitions(0, p, 0)
			req := s.rig().produceRequest(b.Seal(batch.Stamp{
				ProducerID: p.ID, ProducerEpoch: p.Epoch, BaseSequence: sequence, Attributes: batch.AttrTransactional,
			}), 0)
			req.TransactionID = new("x")
			kit.Eq(t, "code of Produce", s.rig().produced(req).ErrorCode, 0)
		}

		produce(0)
		s.is("commit", s.endTxn(0, p, true).ErrorCode, nil)
		produce(repeats)
		kit.Eq(t, "repeats that the queue has read", s.eng.Metrics().Queues["q"].Duplicates, repeats-1)
	})
}
