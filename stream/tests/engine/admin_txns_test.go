package engine_test

import (
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/internal/test/rig"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/streamtest"
)

// Transactions and Producers report the partitions, start time, producer and state of each transaction.
func TestTransactionsAndProducersAreDescribed(t *testing.T) {
	eng := streamtest.New(t)
	rig.Create(t, eng, "a", 3)
	kit.Eq(t, "none", len(kit.Must(eng.Admin().Transactions(t.Context()))(t)), 0)
	before := time.Now().Truncate(time.Millisecond)
	y := rig.TxnProducer(t, eng, "y", func(c *stream.ProducerConfig) { c.TransactionTimeout = 5 * time.Minute })
	x := rig.TxnProducer(t, eng, "x")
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
	tx := rig.Begin(t, y)
	kit.Eq(t, "begun", info("y").State, "Empty")
	rig.Put(t, tx, rig.TP("a", 2), "one")
	rig.Put(t, tx, rig.TP("a", 0), "one")
	rig.Put(t, tx, rig.TP("a", 0), "two")
	rig.Fill(t, eng, rig.TP("a", 0), 0, 1)
	i := info("y")
	kit.Eq(t, "open", i.State, "Ongoing")
	kit.Eq(t, "in", len(i.Partitions), 2)
	if i.Started.Before(before) || i.Started.After(time.Now()) {
		t.Errorf("started %v, the test at %v", i.Started, before)
	}
	ps := kit.Must(eng.Admin().Producers(t.Context(), rig.TP("a", 0), rig.TP("a", 1)))(t)
	kit.Eq(t, "producers", len(ps), 2)
	for _, p := range ps {
		if p.ProducerID == i.ProducerID {
			kit.Eq(t, "the open one", []any{p.TopicPartition, p.Epoch, p.LastSequence, p.TxnStart},
				[]any{rig.TP("a", 0), i.ProducerEpoch, 1, 0})
		} else {
			kit.Eq(t, "the plain one", []any{p.TopicPartition, p.LastSequence, p.TxnStart}, []any{rig.TP("a", 0), 0, -1})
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
	for _, p := range kit.Must(eng.Admin().Producers(t.Context(), rig.TP("a", 2)))(t) {
		kit.Eq(t, "ended", []any{p.TxnStart, p.LastSequence}, []any{-1, -1})
	}
	kit.Eq(t, "of all partitions", kit.Must(eng.Admin().Producers(t.Context()))(t),
		kit.Must(eng.Admin().Producers(t.Context(), rig.PartitionsOf("a", 0, 3)...))(t))
	kit.Check(t, rig.Begin(t, x).Commit(t.Context()))
	kit.Eq(t, "of nothing", info("x").State, "Empty")
	_, err := eng.Admin().Producers(t.Context(), rig.TP("a", 9))
	kit.Is(t, err, stream.ErrUnknownTopic)
}

// An operator's abort covers all partitions of a transaction and releases its offsets. Every call of its producer
// reports it like a timeout, and the producer continues after Abort. Only an open transaction can be aborted (D4).
func TestOperatorAbortsATxn(t *testing.T) {
	for _, call := range []string{"Commit", "ProduceSync", "SendOffsets", "Abort", "nothing"} {
		t.Run(call, func(t *testing.T) {
			eng := streamtest.New(t)
			rig.Create(t, eng, "a", 2)
			a := eng.Admin()
			p := rig.TxnProducer(t, eng, "x")
			tx := rig.Begin(t, p)
			rig.Put(t, tx, rig.TP("a", 0), "never")
			rig.Put(t, tx, rig.TP("a", 1), "never")
			kit.Check(t, tx.SendOffsets(t.Context(), rig.NoMember, rig.OffsetAt(rig.TP("a", 1), 0)))
			rig.Fill(t, eng, rig.TP("a", 0), 0, 1)
			rig.Fill(t, eng, rig.TP("a", 1), 0, 1)
			id := kit.Must(a.Transactions(t.Context()))(t)[0].ProducerID
			kit.Is(t, a.AbortTransaction(t.Context(), rig.TP("a", 0), id+100), stream.ErrNoTxn)
			kit.Is(t, a.AbortTransaction(t.Context(), rig.TP("b", 0), id), stream.ErrUnknownTopic)
			kit.Eq(t, "seen", rig.Seen(t, eng, stream.ReadCommitted, rig.TP("a", 0), rig.TP("a", 1)), []string{})
			kit.Check(t, a.AbortTransaction(t.Context(), rig.TP("a", 1), id))
			kit.Eq(t, "seen", rig.Seen(t, eng, stream.ReadCommitted, rig.TP("a", 0), rig.TP("a", 1)), []string{"0", "0"})
			kit.Is(t, a.AbortTransaction(t.Context(), rig.TP("a", 1), id), stream.ErrNoTxn)
			c := rig.NewConsumer(t, eng, stream.ConsumerConfig{
				Group: "g", Reset: stream.ResetEarliest, Isolation: stream.ReadCommitted,
			})
			kit.Check(t, c.Assign(rig.TP("a", 1)))
			kit.Eq(t, "polled", rig.Poll(t, c, 9), []string{"0"})
			rig.Finish(c)
			kit.Check(t, c.Close(t.Context()))
			kit.Check(t, a.DeleteGroup(t.Context(), "g"))
			switch call {
			case "Commit":
				rig.WantAbort(t, tx.Commit(t.Context()))
			case "ProduceSync":
				_, err := tx.ProduceSync(t.Context(), &stream.Record{Topic: "a"})
				rig.WantAbort(t, err)
				rig.WantAbort(t, tx.Commit(t.Context()))
			case "SendOffsets":
				rig.WantAbort(t, tx.SendOffsets(t.Context(), rig.NoMember, rig.OffsetAt(rig.TP("a", 1), 0)))
			case "nothing":
				p = rig.TxnProducer(t, eng, "x")
			}
			if call != "nothing" {
				kit.Check(t, tx.Abort(t.Context()))
			}
			rig.WantNextTxnCommits(t, eng, p, rig.TP("a", 0), rig.TP("a", 1))
			kit.Eq(t, "offset", rig.OffsetOf(t, eng, rig.TP("a", 1)), -1)
		})
	}
}
