package stream_test

import (
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/streamtest"
)

// Transactions and Producers report the partitions, start time, producer and state of each transaction.
func TestTransactionsAndProducersAreDescribed(t *testing.T) {
	eng := streamtest.New(t)
	create(t, eng, "a", 3)
	kit.Eq(t, "none", len(kit.Must(eng.Admin().Transactions(t.Context()))(t)), 0)
	before := time.Now().Truncate(time.Millisecond)
	y := txnProducer(t, eng, "y", func(c *stream.ProducerConfig) { c.TransactionTimeout = 5 * time.Minute })
	x := txnProducer(t, eng, "x")
	info := func(id string) stream.TxnInfo {
		t.Helper()
		all := kit.Must(eng.Admin().Transactions(t.Context()))(t)
		kit.Eq(t, "ids", []string{all[0].TransactionalID, all[1].TransactionalID, all[len(all)-1].TransactionalID},
			[]string{"x", "y", "y"})
		for _, i := range all {
			if i.TransactionalID == id {
				return i
			}
		}
		return stream.TxnInfo{}
	}
	kit.Eq(t, "new", info("y").State, "Empty")
	kit.Eq(t, "timeout", info("y").Timeout, 5*time.Minute)
	kit.Eq(t, "default timeout", info("x").Timeout, time.Minute)
	tx := begin(t, y)
	kit.Eq(t, "begun", info("y").State, "Empty")
	put(t, tx, tp("a", 2), "one")
	put(t, tx, tp("a", 0), "one")
	put(t, tx, tp("a", 0), "two")
	fill(t, eng, tp("a", 0), 0, 1)
	i := info("y")
	kit.Eq(t, "open", i.State, "Ongoing")
	kit.Eq(t, "in", len(i.Partitions), 2)
	if i.Started.Before(before) || i.Started.After(time.Now()) {
		t.Errorf("started %v, the test at %v", i.Started, before)
	}
	ps := kit.Must(eng.Admin().Producers(t.Context(), tp("a", 0), tp("a", 1)))(t)
	kit.Eq(t, "producers", len(ps), 2)
	for _, p := range ps {
		if p.ProducerID == i.ProducerID {
			kit.Eq(t, "the open one", []any{p.TopicPartition, p.Epoch, p.LastSequence, p.TxnStart},
				[]any{tp("a", 0), i.ProducerEpoch, 1, 0})
		} else {
			kit.Eq(t, "the plain one", []any{p.TopicPartition, p.LastSequence, p.TxnStart}, []any{tp("a", 0), 0, -1})
		}
	}
	kit.Check(t, tx.Commit(t.Context()))
	after := info("y")
	if after.State != "PrepareCommit" && after.State != "CompleteCommit" {
		t.Error(after.State)
	}
	if after.ProducerEpoch != i.ProducerEpoch+1 {
		t.Errorf("epoch %d after %d", after.ProducerEpoch, i.ProducerEpoch)
	}
	for _, p := range kit.Must(eng.Admin().Producers(t.Context(), tp("a", 2)))(t) {
		kit.Eq(t, "ended", []any{p.TxnStart, p.LastSequence}, []any{-1, -1})
	}
	kit.Eq(t, "of all partitions", kit.Must(eng.Admin().Producers(t.Context()))(t),
		kit.Must(eng.Admin().Producers(t.Context(), partitionsOf("a", 0, 3)...))(t))
	kit.Check(t, begin(t, x).Commit(t.Context()))
	kit.Eq(t, "of nothing", info("x").State, "Empty")
	_, err := eng.Admin().Producers(t.Context(), tp("a", 9))
	kit.Is(t, err, stream.ErrUnknownTopic)
}

// An operator's abort covers all partitions of a transaction and releases its offsets. Every call of its producer
// reports it like a timeout, and the producer continues after Abort. Only an open transaction can be aborted (D4).
func TestOperatorAbortsATxn(t *testing.T) {
	for _, call := range []string{"Commit", "ProduceSync", "SendOffsets", "Abort", "nothing"} {
		t.Run(call, func(t *testing.T) {
			eng := streamtest.New(t)
			create(t, eng, "a", 2)
			a := eng.Admin()
			p := txnProducer(t, eng, "x")
			tx := begin(t, p)
			put(t, tx, tp("a", 0), "never")
			put(t, tx, tp("a", 1), "never")
			kit.Check(t, tx.SendOffsets(t.Context(), noMember, offsetAt(tp("a", 1), 0)))
			fill(t, eng, tp("a", 0), 0, 1)
			fill(t, eng, tp("a", 1), 0, 1)
			id := kit.Must(a.Transactions(t.Context()))(t)[0].ProducerID
			kit.Is(t, a.AbortTransaction(t.Context(), tp("a", 0), id+100), stream.ErrNoTxn)
			kit.Is(t, a.AbortTransaction(t.Context(), tp("b", 0), id), stream.ErrUnknownTopic)
			kit.Eq(t, "seen", seen(t, eng, stream.ReadCommitted, tp("a", 0), tp("a", 1)), []string{})
			kit.Check(t, a.AbortTransaction(t.Context(), tp("a", 1), id))
			kit.Eq(t, "seen", seen(t, eng, stream.ReadCommitted, tp("a", 0), tp("a", 1)), []string{"0", "0"})
			kit.Is(t, a.AbortTransaction(t.Context(), tp("a", 1), id), stream.ErrNoTxn)
			c := newConsumer(t, eng, stream.ConsumerConfig{
				Group: "g", Reset: stream.ResetEarliest, Isolation: stream.ReadCommitted,
			})
			kit.Check(t, c.Assign(tp("a", 1)))
			kit.Eq(t, "polled", poll(t, c, 9), []string{"0"})
			kit.Check(t, c.Close(t.Context()))
			kit.Check(t, a.DeleteGroup(t.Context(), "g"))
			switch call {
			case "Commit":
				wantAbort(t, tx.Commit(t.Context()))
			case "ProduceSync":
				_, err := tx.ProduceSync(t.Context(), &stream.Record{Topic: "a"})
				wantAbort(t, err)
				wantAbort(t, tx.Commit(t.Context()))
			case "SendOffsets":
				wantAbort(t, tx.SendOffsets(t.Context(), noMember, offsetAt(tp("a", 1), 0)))
			case "nothing":
				p = txnProducer(t, eng, "x")
			}
			if call != "nothing" {
				kit.Check(t, tx.Abort(t.Context()))
			}
			wantNextTxnCommits(t, eng, p, tp("a", 0), tp("a", 1))
			kit.Eq(t, "offset", offsetOf(t, eng, tp("a", 1)), -1)
		})
	}
}
