package cluster_test

import (
	"context"
	"log/slog"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/cluster"
	"github.com/runnelmq/runnel/stream/streamtest"
)

// Transactions are atomic across partitions and offsets. An older instance is fenced and its open transaction is
// aborted.
func TestTransactions(t *testing.T) { everywhere(t, scenarioTransactions) }

func scenarioTransactions(t *testing.T, c stream.Client, dial func() stream.Client) {
	create(t, c, "a", 1)
	create(t, c, "b", 1)
	create(t, c, "in", 1)
	fill(t, c, tp("in", 0), 0, 20)
	both := []stream.TopicPartition{tp("a", 0), tp("b", 0)}
	p := newProducer(t, c, stream.ProducerConfig{TransactionalID: "tx"})
	_, err := p.ProduceSync(t.Context(), &stream.Record{Topic: "a"})
	kit.ErrorOf(t, "outside of a transaction", err, stream.ErrNoTxn)
	write := func(tx stream.Txn, value string, offset int64) {
		t.Helper()
		kit.Must(tx.ProduceAll(t.Context(), []stream.Record{
			{Topic: "a", Value: []byte(value)}, {Topic: "b", Value: []byte(value)},
		}, nil))(t)
		kit.Check(t, tx.SendOffsets(t.Context(), stream.GroupMetadata{Group: "g", Generation: -1},
			stream.Offsets{tp("in", 0): {Offset: offset, LeaderEpoch: -1}}))
	}
	committed := func() int64 {
		t.Helper()
		co := newConsumer(t, c, stream.ConsumerConfig{Group: "g"})
		defer func() { kit.Check(t, co.Close(t.Context())) }()
		return kit.Must(co.Committed(t.Context(), tp("in", 0)))(t)[tp("in", 0)].Offset
	}

	tx := kit.Must(p.Begin(t.Context()))(t)
	write(tx, "one", 1)
	kit.Eq(t, "seen while open", len(drain(t, c, stream.ReadCommitted, both...)), 0)
	kit.Check(t, tx.Commit(t.Context()))
	kit.Eq(t, "seen", values(drain(t, c, stream.ReadCommitted, both...)), []string{"one", "one"})
	kit.Eq(t, "offset", committed(), int64(1))
	kit.ErrorOf(t, "Commit again", tx.Commit(t.Context()), stream.ErrTxnDone)
	kit.ErrorOf(t, "Abort after", tx.Abort(t.Context()), stream.ErrTxnDone)
	_, err = tx.ProduceSync(t.Context(), &stream.Record{Topic: "a"})
	kit.ErrorOf(t, "Produce after", err, stream.ErrTxnDone)

	tx = kit.Must(p.Begin(t.Context()))(t)
	write(tx, "two", 2)
	kit.Check(t, tx.Abort(t.Context()))
	kit.Eq(t, "seen after an abort", values(drain(t, c, stream.ReadCommitted, both...)), []string{"one", "one"})
	kit.Eq(t, "in the log", len(drain(t, c, stream.ReadUncommitted, both...)), 4)
	kit.Eq(t, "offset after an abort", committed(), int64(1))

	for i, commit := range []bool{true, false, true} { // offsets alone
		tx = kit.Must(p.Begin(t.Context()))(t)
		kit.Check(t, tx.SendOffsets(t.Context(), stream.GroupMetadata{Group: "g", Generation: -1},
			stream.Offsets{tp("in", 0): {Offset: int64(10 + i), LeaderEpoch: -1}}))
		if commit {
			kit.Check(t, tx.Commit(t.Context()))
			kit.Eq(t, "offset alone", committed(), int64(10+i))
			continue
		}
		kit.Check(t, tx.Abort(t.Context()))
		kit.Eq(t, "offset alone, aborted", committed(), int64(10+i-1))
	}
	tx = kit.Must(p.Begin(t.Context()))(t)
	kit.Check(t, tx.Commit(t.Context())) // an empty transaction

	tx = kit.Must(p.Begin(t.Context()))(t)
	write(tx, "three", 3)
	next := newProducer(t, dial(), stream.ProducerConfig{TransactionalID: "tx"})
	kit.ErrorOf(t, "the older instance", tx.Commit(t.Context()), stream.ErrFenced)
	tx = kit.Must(next.Begin(t.Context()))(t)
	write(tx, "four", 4)
	kit.Check(t, tx.Commit(t.Context()))
	kit.Eq(t, "seen in the end", values(drain(t, c, stream.ReadCommitted, tp("a", 0))), []string{"one", "four"})
	kit.Eq(t, "offset in the end", committed(), int64(4))
	kit.Check(t, next.Close(t.Context()))
	_ = p.Close(t.Context())
}

// A member sends offsets with its generation. A stale generation is refused, and the transaction cannot commit.
func TestOffsetsAreFencedByGeneration(t *testing.T) { everywhere(t, scenarioGeneration) }

func scenarioGeneration(t *testing.T, c stream.Client, _ func() stream.Client) {
	create(t, c, "in", 1)
	create(t, c, "out", 1)
	fill(t, c, tp("in", 0), 0, 4)
	co := newConsumer(t, c, stream.ConsumerConfig{
		Group: "g", Topics: []string{"in"}, Reset: stream.ResetEarliest, ManualCommit: true,
	})
	p := newProducer(t, c, stream.ProducerConfig{TransactionalID: "tx"})
	pass := func(g stream.GroupMetadata) error {
		rs := gather(t, co, 2)
		tx := kit.Must(p.Begin(t.Context()))(t)
		kit.Must(tx.ProduceSync(t.Context(), &stream.Record{Topic: "out", Value: rs[1].Value}))(t)
		if err := tx.SendOffsets(t.Context(), g, stream.Offsets{
			tp("in", 0): {Offset: rs[1].Offset + 1, LeaderEpoch: rs[1].LeaderEpoch},
		}); err != nil {
			if tx.Commit(t.Context()) == nil {
				t.Error("committed without its offsets")
			}
			kit.Check(t, tx.Abort(t.Context()))
			return err
		}
		return tx.Commit(t.Context())
	}
	gather(t, co, 0)
	rs := gather(t, co, 1)
	kit.Check(t, co.Seek(tp("in", 0), rs[0].Offset))
	kit.Check(t, pass(co.Group()))
	old := co.Group()
	old.Generation--
	kit.ErrorOf(t, "an older generation", pass(old), stream.ErrIllegalGeneration)
	kit.Eq(t, "committed", kit.Must(co.Committed(t.Context()))(t)[tp("in", 0)].Offset, int64(2))
	kit.Eq(t, "seen", values(drain(t, c, stream.ReadCommitted, tp("out", 0))), []string{"1"})
	kit.Check(t, p.Close(t.Context()))
	kit.Check(t, co.Close(t.Context()))
}

// After a timeout or a failed record, a transaction can only be aborted, and its producer goes on.
func TestAbortableTransactions(t *testing.T) {
	everywhere(t, func(t *testing.T, c stream.Client, dial func() stream.Client) {
		ctx, r := t.Context(), &stream.Record{Topic: "t"}
		create(t, c, "t", 1)
		cfg := stream.ProducerConfig{TransactionalID: "late", TransactionTimeout: 2 * time.Second}
		p, want := newProducer(t, c, cfg), stream.ErrTxnAborted
		expire := func(stream.Txn) {
			want = errEnded(t)
			kit.Await(t, hang, "the transaction times out", func() bool { return txnOf(t, c, "late").Started.IsZero() })
		}
		for _, spoil := range []func(stream.Txn){
			func(tx stream.Txn) { tx.Produce(ctx, &stream.Record{Topic: "t", Timestamp: time.UnixMilli(-5)}, nil) },
			expire,
			func(tx stream.Txn) {
				expire(tx)
				_, err := tx.ProduceSync(ctx, r)
				kit.ErrorOf(t, "a late record", err, want)
			},
		} {
			tx := kit.Must(p.Begin(ctx))(t)
			_, err := p.Begin(ctx)
			kit.ErrorOf(t, "a second transaction", err, stream.ErrInvalidTxnState)
			kit.Must(tx.ProduceSync(ctx, r))(t)
			spoil(tx)
			kit.ErrorOf(t, "Commit", tx.Commit(ctx), want)
			if want == stream.ErrFenced {
				p = newProducer(t, c, cfg)
			} else {
				kit.Check(t, tx.Abort(ctx))
			}
		}
		tx := kit.Must(p.Begin(ctx))(t)
		kit.Must(tx.ProduceSync(ctx, r))(t)
		kit.Check(t, tx.Commit(ctx))
		kit.Eq(t, "records", len(drain(t, c, stream.ReadCommitted, tp("t", 0))), 1)
	})
}

// txnOf describes a transactional id. The zero value means that it is unknown.
func txnOf(t *testing.T, c stream.Client, id string) stream.TxnInfo {
	for _, info := range kit.Must(c.Admin().Transactions(t.Context()))(t) {
		if info.TransactionalID == id {
			return info
		}
	}
	return stream.TxnInfo{}
}

// Offsets are visible as soon as Commit returns, although Kafka writes its markers after it has responded.
func TestCommitIsVisible(t *testing.T) {
	everywhere(t, func(t *testing.T, c stream.Client, dial func() stream.Client) {
		ctx, at, n := t.Context(), tp("t", 0), kit.Size(5, 30)
		create(t, c, "t", 1)
		fill(t, c, at, 0, n)
		p := newProducer(t, c, stream.ProducerConfig{TransactionalID: "tx"})
		co := newConsumer(t, c, stream.ConsumerConfig{Group: "g"})
		for i := range int64(n) {
			tx := kit.Must(p.Begin(ctx))(t)
			kit.Check(t, tx.SendOffsets(ctx, co.Group(), stream.Offsets{at: {Offset: i + 1}}))
			kit.Check(t, tx.Commit(ctx))
			kit.Eq(t, "offset", kit.Must(co.Committed(ctx, at))(t)[at].Offset, i+1)
		}
	})
}

// A member does not start in a partition whose offset an open transaction holds.
func TestMemberWaitsForTransaction(t *testing.T) {
	everywhere(t, func(t *testing.T, c stream.Client, _ func() stream.Client) {
		ctx, at := t.Context(), tp("t", 0)
		create(t, c, "t", 1)
		fill(t, c, at, 0, 3)
		kit.Check(t, c.Admin().SetOffsets(ctx, "g", stream.Offsets{at: {Offset: 1}}))
		tx := kit.Must(newProducer(t, c, stream.ProducerConfig{TransactionalID: "tx"}).Begin(ctx))(t)
		g := stream.GroupMetadata{Group: "g", Generation: -1}
		kit.Check(t, tx.SendOffsets(ctx, g, stream.Offsets{at: {Offset: 2}}))
		co := newConsumer(t, c, memberConfig())
		share(t, 1, co)
		_, err := co.Position(at)
		kit.ErrorOf(t, "Position", err, stream.ErrUnstableOffset)
		kit.Check(t, tx.Commit(ctx))
		kit.Eq(t, "records", values(gather(t, co, 1)), numbers(2, 3))
	})
}

// A transaction commits a record whose context has ended in the buffer.
func TestTransactionOutlivesTheContextOfProduce(t *testing.T) {
	everywhere(t, func(t *testing.T, c stream.Client, _ func() stream.Client) {
		create(t, c, "t", 1)
		tx := begin(t, newProducer(t, c, stream.ProducerConfig{TransactionalID: "tx", Linger: time.Hour}))
		ctx, cancel := context.WithCancel(t.Context())
		tx.Produce(ctx, &stream.Record{Topic: "t"}, nil)
		cancel()
		kit.Check(t, tx.Commit(t.Context()))
		kit.Eq(t, "records", len(gather(t, newConsumer(t, c, stream.ConsumerConfig{Topics: []string{"t"}, Reset: stream.ResetEarliest}), 1)), 1)
	})
}

// Commit does not wait for another open transaction, which hides its records for as long as it is open.
func TestCommitBehindAnOpenTransaction(t *testing.T) {
	everywhere(t, func(t *testing.T, c stream.Client, _ func() stream.Client) {
		ctx := t.Context()
		create(t, c, "t", 1)
		send := func(value string) stream.Txn {
			tx := kit.Must(newProducer(t, c, stream.ProducerConfig{TransactionalID: "behind-" + value}).Begin(ctx))(t)
			kit.Must(tx.ProduceSync(ctx, &stream.Record{Topic: "t", Value: []byte(value)}))(t)
			return tx
		}
		open := send("0")
		kit.Check(t, send("1").Commit(ctx))
		co := newConsumer(t, c, stream.ConsumerConfig{Topics: []string{"t"}, Reset: stream.ResetEarliest, Isolation: stream.ReadCommitted})
		kit.Eq(t, "visible records", len(kit.Must(co.Poll(ctx, 2))(t)), 0)
		kit.Check(t, open.Commit(ctx))
		kit.Eq(t, "records", values(gather(t, co, 2)), numbers(0, 2))
	})
}

// An Abort that the program has chosen is no fault. One that ends the retries of a batch still logs why they failed.
func TestAbortLogsOnlyFailedAttempts(t *testing.T) {
	for _, isRefused := range []bool{false, true} {
		synctest.Test(t, func(t *testing.T) {
			var log strings.Builder
			server := streamtest.Kafka(t)
			c := connect(t, []string{server.Addr}, cluster.Options{Dial: server.Dial, Logger: slog.New(slog.NewTextHandler(&log, nil))})
			create(t, c, "t", 1)
			defer server.Refuse(t, streamtest.Match{Kind: "Produce"}, "NOT_ENOUGH_REPLICAS").Remove()
			p := newProducer(t, c, stream.ProducerConfig{TransactionalID: "id", Linger: time.Second})
			txn := kit.Must(p.Begin(t.Context()))(t)
			outcome := make(chan error, 1)
			txn.Produce(t.Context(), &stream.Record{Topic: "t"}, func(_ stream.Receipt, err error) { outcome <- err })
			if isRefused {
				kit.Advance(2 * time.Second)
			}
			synctest.Wait()
			kit.Check(t, txn.Abort(t.Context()))

			err := <-outcome
			kit.Is(t, err, stream.ErrTxnAborted)
			kit.Eq(t, "the broker is blamed", strings.Contains(err.Error(), "no response"), false)
			kit.Eq(t, "is logged", strings.Contains(log.String(), "cannot write batch"), isRefused)
			kit.Eq(t, "the refusal is logged", strings.Contains(log.String(), "NOT_ENOUGH_REPLICAS"), isRefused)
		})
	}
}

// An Abort after a Commit that has timed out still points to the broker that has not answered.
func TestAbortLogsASilentBroker(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var log strings.Builder
		server := streamtest.Kafka(t)
		c := connect(t, []string{server.Addr}, cluster.Options{Dial: server.Dial, Logger: slog.New(slog.NewTextHandler(&log, nil))})
		create(t, c, "t", 1)
		server.Delay(t, streamtest.Match{Kind: "Produce"}, 10*time.Second)
		p := newProducer(t, c, stream.ProducerConfig{TransactionalID: "id"})
		txn := kit.Must(p.Begin(t.Context()))(t)
		outcome := make(chan error, 1)
		txn.Produce(t.Context(), &stream.Record{Topic: "t"}, func(_ stream.Receipt, err error) { outcome <- err })
		ctx, cancel := context.WithTimeout(t.Context(), 2*time.Second)
		defer cancel()
		kit.Is(t, txn.Commit(ctx), context.DeadlineExceeded)
		kit.Check(t, txn.Abort(t.Context()))

		kit.Contains(t, (<-outcome).Error(), "no response from the broker")
		kit.Contains(t, log.String(), "cannot write batch", "no response from the broker")
	})
}
