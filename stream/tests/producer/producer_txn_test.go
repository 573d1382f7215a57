package producer_test

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/internal/test/rig"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/streamtest"
)

// everyCall calls every method of a transaction, with a record for partition to, and passes each error to judge.
func everyCall(t testing.TB, tx stream.Txn, to stream.TopicPartition, judge func(call string, err error)) {
	t.Helper()
	ctx := context.Background()
	r := stream.Record{Topic: to.Topic, Partition: to.Partition, Value: []byte("too late")}
	told := make(chan error, 1)
	tx.Produce(ctx, &r, func(_ stream.Receipt, err error) { told <- err })
	judge("Produce", <-told)
	_, err := tx.ProduceSync(ctx, &r)
	judge("ProduceSync", err)
	out, err := tx.ProduceAll(ctx, []stream.Record{r, r}, nil)
	judge("ProduceAll", err)
	kit.Eq(t, "results", len(out), 2)
	judge("ProduceAll's first", out[0].Err)
	judge("ProduceAll's second", out[1].Err)
	judge("SendOffsets", tx.SendOffsets(ctx, rig.NoMember, rig.OffsetAt(to, 0)))
	judge("Commit", tx.Commit(ctx))
	judge("Abort", tx.Abort(ctx))
}

// Read-committed consumers see a transaction's records in all partitions at Commit, and never after Abort.
// Read-uncommitted consumers see them immediately (D1, B2).
func TestTransaction(t *testing.T) {
	eng := kit.Must(stream.OpenMemory(nil))(t)
	defer eng.Close()
	rig.Create(t, eng, "a", 3)
	p, err := eng.NewProducer(t.Context(), stream.ProducerConfig{
		TransactionalID: "x", Partitioner: stream.ManualPartitioner(),
	})
	kit.Check(t, err)
	if _, err := p.ProduceSync(t.Context(), &stream.Record{Topic: "a", Value: []byte("outside")}); !errors.Is(err,
		stream.ErrNoTxn) {
		t.Fatal(err)
	}
	committed, all := rig.Reader(t, eng, stream.ReadCommitted), rig.Reader(t, eng, stream.ReadUncommitted)
	var want []string
	for i, commit := range []bool{true, false, true, true, false} {
		tx := kit.Must(p.Begin(t.Context()))(t)
		var sent []string
		for n := range int32(3) {
			v := fmt.Sprint("tx", i, "-", n)
			tx.Produce(t.Context(), &stream.Record{Topic: "a", Partition: n, Value: []byte(v)}, nil)
			sent = append(sent, v)
		}
		kit.Check(t, p.Flush(t.Context()))
		kit.Eq(t, "open, committed reader", rig.Drained(t, committed), nil)
		kit.Eq(t, "open, other reader", rig.Drained(t, all), sent)
		if commit {
			kit.Check(t, tx.Commit(t.Context()))
			want = sent
		} else {
			kit.Check(t, tx.Abort(t.Context()))
			want = nil
		}
		kit.Eq(t, "ended, committed reader", rig.Drained(t, committed), want)
		kit.Eq(t, "ended, other reader", rig.Drained(t, all), nil)
		kit.Is(t, tx.Commit(t.Context()), stream.ErrTxnDone)
	}
	kit.Check(t, p.Close(t.Context()))
}

// A transactional producer has one transaction at a time and produces only within it. A plain producer has none. A
// refused call does not affect the open transaction.
func TestBeginAndWhatIsOutside(t *testing.T) {
	eng := streamtest.New(t)
	rig.Create(t, eng, "a", 1)
	p := rig.TxnProducer(t, eng, "x")
	r := stream.Record{Topic: "a"}
	outside := func(when string) {
		t.Helper()
		told := make(chan error, 1)
		p.Produce(t.Context(), &r, func(_ stream.Receipt, err error) { told <- err })
		kit.Is(t, <-told, stream.ErrNoTxn)
		p.Produce(t.Context(), &r, nil)
		_, err := p.ProduceSync(t.Context(), &r)
		kit.Is(t, err, stream.ErrNoTxn)
		out, err := p.ProduceAll(t.Context(), []stream.Record{r, r}, nil)
		kit.Is(t, err, stream.ErrNoTxn)
		kit.Is(t, out[0].Err, stream.ErrNoTxn)
		kit.Is(t, out[1].Err, stream.ErrNoTxn)
		kit.Is(t, p.Flush(t.Context()), stream.ErrNoTxn)
	}
	outside("before the first transaction")
	kit.Eq(t, "end", rig.EndOf(t, eng, rig.TP("a", 0)), 0)
	tx := rig.Begin(t, p)
	rig.Put(t, tx, rig.TP("a", 0), "one")
	_, err := p.Begin(t.Context())
	kit.Is(t, err, stream.ErrInvalidTxnState)
	outside("beside a transaction")
	rig.Put(t, tx, rig.TP("a", 0), "two")
	kit.Check(t, tx.Commit(t.Context()))
	outside("after a transaction")
	kit.Eq(t, "seen", rig.Seen(t, eng, stream.ReadCommitted, rig.TP("a", 0)), []string{"one", "two"})

	ended, cancel := context.WithCancel(t.Context())
	cancel()
	_, err = p.Begin(ended)
	kit.Is(t, err, context.Canceled)
	_, err = p.LastSequence(t.Context(), rig.TP("a", 0))
	kit.Is(t, err, stream.ErrUnsupported)
	rig.WantNextTxnCommits(t, eng, p, rig.TP("a", 0))
	kit.Check(t, p.Close(t.Context()))
	_, err = p.Begin(t.Context())
	kit.Is(t, err, stream.ErrClosed)

	plain := rig.NewProducer(t, eng, stream.ProducerConfig{})
	_, err = plain.Begin(t.Context())
	kit.Is(t, err, stream.ErrInvalidTxnState)
	rig.Put(t, plain, rig.TP("a", 0), "plain")
}

// The configuration of a transactional producer is checked as a whole.
func TestTxnConfigIsChecked(t *testing.T) {
	eng := streamtest.New(t)
	for _, c := range []stream.ProducerConfig{
		{Name: "n", TransactionalID: "x"},
		{TransactionTimeout: time.Second},
		{TransactionalID: "x", TransactionTimeout: -1},
		{TransactionalID: "x", TransactionTimeout: 15*time.Minute + 1},
	} {
		_, err := eng.NewProducer(t.Context(), c)
		kit.Is(t, err, stream.ErrInvalidConfig)
	}
	for _, d := range []time.Duration{0, time.Millisecond, 15 * time.Minute} {
		rig.NewProducer(t, eng, stream.ProducerConfig{TransactionalID: "x", TransactionTimeout: d})
	}
	for _, c := range []stream.ProcessConfig{
		{},
		{Producer: stream.ProducerConfig{TransactionalID: "x"}},
		{Consumer: stream.ConsumerConfig{Group: "g"}},
		{Producer: stream.ProducerConfig{TransactionalID: "x"}, Consumer: stream.ConsumerConfig{Group: "g"}, MaxRecords: -1},
	} {
		err := eng.Process(t.Context(), c, func(context.Context, stream.Txn, []stream.Record) error { return nil })
		kit.Is(t, err, stream.ErrInvalidConfig)
	}
}

// Every call on a committed or aborted transaction returns ErrTxnDone and changes nothing.
func TestTxnIsDoneAfterItsEnd(t *testing.T) {
	for name, end := range map[string]func(t *testing.T, p stream.Producer, tx stream.Txn){
		"Commit": func(t *testing.T, _ stream.Producer, tx stream.Txn) { kit.Check(t, tx.Commit(t.Context())) },
		"Abort":  func(t *testing.T, _ stream.Producer, tx stream.Txn) { kit.Check(t, tx.Abort(t.Context())) },
		"Close":  func(t *testing.T, p stream.Producer, _ stream.Txn) { kit.Check(t, p.Close(t.Context())) },
	} {
		for _, used := range []bool{true, false} {
			t.Run(fmt.Sprintf("%s, used %t", name, used), func(t *testing.T) {
				eng := streamtest.New(t)
				rig.Create(t, eng, "a", 1)
				p := rig.TxnProducer(t, eng, "x")
				tx := rig.Begin(t, p)
				if used {
					rig.Put(t, tx, rig.TP("a", 0), "in time")
				}
				end(t, p, tx)
				before := rig.EndOf(t, eng, rig.TP("a", 0))
				everyCall(t, tx, rig.TP("a", 0), func(call string, err error) {
					if !errors.Is(err, stream.ErrTxnDone) {
						t.Errorf("%s: %v", call, err)
					}
				})
				kit.Eq(t, "end", rig.EndOf(t, eng, rig.TP("a", 0)), before)
				kit.Eq(t, "offset", rig.OffsetOf(t, eng, rig.TP("a", 0)), -1)
				want := []string{}
				if used && name == "Commit" {
					want = append(want, "in time")
				}
				kit.Eq(t, "seen", rig.Seen(t, eng, stream.ReadCommitted, rig.TP("a", 0)), want)
			})
		}
	}
}

// An empty transaction leaves no trace, even if it is empty because its calls failed.
func TestTxnOfNothing(t *testing.T) {
	eng := streamtest.New(t)
	rig.Create(t, eng, "a", 1)
	p := rig.TxnProducer(t, eng, "x")
	for range 3 {
		kit.Check(t, rig.Begin(t, p).Commit(t.Context()))
		kit.Check(t, rig.Begin(t, p).Abort(t.Context()))
		tx := rig.Begin(t, p)
		out := kit.Must(tx.ProduceAll(t.Context(), nil, nil))(t)
		kit.Eq(t, "results", len(out), 0)
		kit.Check(t, tx.SendOffsets(t.Context(), rig.NoMember, nil))
		kit.Check(t, tx.Commit(t.Context()))
	}
	kit.Eq(t, "end", rig.EndOf(t, eng, rig.TP("a", 0)), 0)
	kit.Eq(t, "transactions", kit.Must(eng.Admin().Transactions(t.Context()))(t)[0].State, "Empty")
	rig.WantNextTxnCommits(t, eng, p, rig.TP("a", 0))
}

// Offsets refused for a reason other than membership are left out of the transaction. It can still commit, with or
// without records and other offsets (D5).
func TestRefusedOffsetsLeaveTheTxnAsItIs(t *testing.T) {
	ended, cancel := context.WithCancel(t.Context())
	cancel()
	for name, refused := range map[string]struct {
		ctx  context.Context
		g    stream.GroupMetadata
		o    stream.Offsets
		want error
	}{
		"behind the end": {t.Context(), rig.NoMember, rig.OffsetAt(rig.TP("a", 0), 99), stream.ErrOffsetOutOfRange},
		"negative":       {t.Context(), rig.NoMember, rig.OffsetAt(rig.TP("a", 0), -1), stream.ErrOffsetOutOfRange},
		"unknown topic":  {t.Context(), rig.NoMember, rig.OffsetAt(rig.TP("b", 0), 0), stream.ErrUnknownTopic},
		"no group":       {t.Context(), stream.GroupMetadata{Generation: -1}, rig.OffsetAt(rig.TP("a", 0), 0), stream.ErrInvalidGroup},
		"much metadata": {
			t.Context(), rig.NoMember, stream.Offsets{rig.TP("a", 0): {LeaderEpoch: -1, Metadata: string(make([]byte, 5000))}},
			stream.ErrMetadataTooLarge,
		},
		"ended context":   {ended, rig.NoMember, rig.OffsetAt(rig.TP("a", 0), 1), context.Canceled},
		"no group at all": {t.Context(), stream.GroupMetadata{}, rig.OffsetAt(rig.TP("a", 0), 0), stream.ErrInvalidGroup},
	} {
		for _, with := range []string{"nothing", "a record", "other offsets"} {
			t.Run(name+", with "+with, func(t *testing.T) {
				eng := streamtest.New(t)
				rig.Create(t, eng, "a", 1)
				rig.Fill(t, eng, rig.TP("a", 0), 0, 2)
				p := rig.TxnProducer(t, eng, "x")
				tx := rig.Begin(t, p)
				switch with {
				case "a record":
					rig.Put(t, tx, rig.TP("a", 0), "2")
				case "other offsets":
					kit.Check(t, tx.SendOffsets(t.Context(), rig.NoMember, rig.OffsetAt(rig.TP("a", 0), 1)))
				}
				kit.Is(t, tx.SendOffsets(refused.ctx, refused.g, refused.o), refused.want)
				kit.Check(t, tx.Commit(t.Context()))
				want := int64(-1)
				if with == "other offsets" {
					want = 1
				}
				kit.Eq(t, "offset", rig.OffsetOf(t, eng, rig.TP("a", 0)), want)
				rig.WantNextTxnCommits(t, eng, p, rig.TP("a", 0))
			})
		}
	}
}

// An unknown member, or one that missed a rebalance, cannot add offsets to a transaction. The transaction must then be
// aborted, and none of it is visible (D1, D5).
func TestOffsetsOfAStrangerAbortTheTxn(t *testing.T) {
	eng := streamtest.New(t)
	rig.Create(t, eng, "a", 1)
	rig.Create(t, eng, "out", 1)
	rig.Fill(t, eng, rig.TP("a", 0), 0, 3)
	m := rig.NewMember(t, eng, stream.ConsumerConfig{ManualCommit: true})
	kit.Eq(t, "polled", rig.Poll(t, m, 2), rig.Numbers(0, 2))
	p := rig.TxnProducer(t, eng, "x")
	now := m.Group()
	old, stranger := now, now
	old.Generation--
	stranger.MemberID = "stranger"
	for _, g := range []struct {
		stream.GroupMetadata
		want error
	}{{old, stream.ErrIllegalGeneration}, {stranger, stream.ErrUnknownMember}, {rig.NoMember, stream.ErrUnknownMember}} {
		tx := rig.Begin(t, p)
		rig.Put(t, tx, rig.TP("out", 0), "never")
		rig.WantAbort(t, tx.SendOffsets(t.Context(), g.GroupMetadata, rig.OffsetAt(rig.TP("a", 0), 2)), g.want)
		rig.WantAbort(t, tx.Commit(t.Context()), g.want)
		_, err := tx.ProduceSync(t.Context(), &stream.Record{Topic: "out"})
		rig.WantAbort(t, err, g.want)
		kit.Check(t, tx.Abort(t.Context()))
		kit.Eq(t, "offset", rig.Committed(t, m, rig.TP("a", 0)), -1)
		kit.Eq(t, "seen", rig.Seen(t, eng, stream.ReadCommitted, rig.TP("out", 0)), []string{})
	}
	tx := rig.Begin(t, p)
	rig.Put(t, tx, rig.TP("out", 0), "once")
	kit.Check(t, tx.SendOffsets(t.Context(), now, rig.OffsetAt(rig.TP("a", 0), 2)))
	kit.Eq(t, "offset while it is open", rig.Committed(t, m, rig.TP("a", 0)), -1)
	kit.Check(t, tx.Commit(t.Context()))
	kit.Eq(t, "offset", rig.Committed(t, m, rig.TP("a", 0)), 2)
	kit.Eq(t, "seen", rig.Seen(t, eng, stream.ReadCommitted, rig.TP("out", 0)), []string{"once"})
}

// If a record fails, for any reason and with any method, its transaction can only be aborted. The producer then
// continues (D1).
func TestTxnWithoutOneOfItsRecordsIsAborted(t *testing.T) {
	kit.Slow(t)
	ended, cancel := context.WithCancel(t.Context())
	cancel()
	big := []byte(strings.Repeat("x", 2000))
	cases := map[string]struct {
		ctx  context.Context
		r    stream.Record
		want error
	}{
		"too large for the producer": {t.Context(), stream.Record{Topic: "a", Value: big}, stream.ErrRecordTooLarge},
		"too large for the topic":    {t.Context(), stream.Record{Topic: "small", Value: big[:500]}, stream.ErrRecordTooLarge},
		"unknown topic":              {t.Context(), stream.Record{Topic: "b"}, stream.ErrUnknownTopic},
		"unknown partition":          {t.Context(), stream.Record{Topic: "a", Partition: 7}, stream.ErrUnknownTopic},
		"ended context":              {ended, stream.Record{Topic: "a"}, context.Canceled},
		"time before 1970": {
			t.Context(), stream.Record{Topic: "a", Timestamp: time.Unix(-1, 0)}, stream.ErrInvalidRecord,
		},
		"no key":                    {t.Context(), stream.Record{Topic: "compacted"}, stream.ErrInvalidRecord},
		"a sequence without a name": {t.Context(), stream.Record{Topic: "a", Sequence: 3}, stream.ErrInvalidRecord},
	}
	send := map[string]func(ctx context.Context, tx stream.Txn, r stream.Record) error{
		"Produce": func(ctx context.Context, tx stream.Txn, r stream.Record) error {
			told := make(chan error, 1)
			tx.Produce(ctx, &r, func(_ stream.Receipt, err error) { told <- err })
			return <-told
		},
		"Produce without a callback": nil,
		"ProduceSync": func(ctx context.Context, tx stream.Txn, r stream.Record) error {
			_, err := tx.ProduceSync(ctx, &r)
			return err
		},
		"ProduceAll": func(ctx context.Context, tx stream.Txn, r stream.Record) error {
			_, err := tx.ProduceAll(ctx, []stream.Record{{Topic: "a", Value: []byte("beside")}, r}, nil)
			return err
		},
	}
	for name, c := range cases {
		for verb, send := range send {
			if c.ctx == ended && verb != "ProduceSync" && verb != "ProduceAll" {
				continue // Produce does not have to wait
			}
			for _, first := range []bool{false, true} {
				t.Run(name+", "+verb, func(t *testing.T) {
					eng := streamtest.New(t)
					rig.Create(t, eng, "a", 2)
					kit.Check(t, eng.Admin().CreateTopic(t.Context(), "small", stream.TopicConfig{
						Partitions: 1, Config: map[string]string{"max.message.bytes": "300"},
					}))
					kit.Check(t, eng.Admin().CreateTopic(t.Context(), "compacted",
						stream.TopicConfig{Partitions: 1, Cleanup: stream.CleanupCompact}))
					p := rig.TxnProducer(t, eng, "x", func(c *stream.ProducerConfig) { c.MaxMessageBytes = 1000 })
					rig.WantNextTxnCommits(t, eng, p, rig.TP("a", 0))
					tx := rig.Begin(t, p)
					if !first {
						rig.Put(t, tx, rig.TP("a", 1), "written")
					}
					if send == nil {
						tx.Produce(c.ctx, &c.r, nil)
						kit.Check(t, p.Flush(t.Context()))
					} else {
						kit.Is(t, send(c.ctx, tx, c.r), c.want)
					}
					_, err := tx.ProduceSync(t.Context(), &stream.Record{Topic: "a", Partition: 1})
					kit.Is(t, err, stream.ErrTxnAborted, c.want)
					for range 2 {
						err := tx.Commit(t.Context())
						kit.Is(t, err, c.want, stream.ErrTxnAborted)
						if !stream.NeedsAbort(err) || stream.IsFatal(err) {
							t.Fatalf("%v: needs an abort %t, fatal %t", err, stream.NeedsAbort(err), stream.IsFatal(err))
						}
						if stream.IsRetriable(err) {
							t.Errorf("%v: committing again does not help", err)
						}
					}
					kit.Check(t, tx.Abort(t.Context()))
					kit.Is(t, tx.Abort(t.Context()), stream.ErrTxnDone)
					kit.Eq(t, "seen", rig.Seen(t, eng, stream.ReadCommitted, rig.TP("a", 0), rig.TP("a", 1)), []string{"goes on"})
					rig.WantNextTxnCommits(t, eng, p, rig.TP("a", 0), rig.TP("a", 1))
				})
			}
		}
	}
}

// A failed record's error reports that the transaction must be aborted, for any cause and any method.
func TestErrorsOfRecordsInATxn(t *testing.T) {
	eng := rig.OpenMemory(t)
	rig.Create(t, eng, "a", 1)
	p := rig.TxnProducer(t, eng, "x")
	for _, bad := range []struct {
		r   stream.Record
		why error
	}{
		{stream.Record{Topic: "missing"}, stream.ErrUnknownTopic},
		{stream.Record{Topic: "a", Value: make([]byte, 2<<20)}, stream.ErrRecordTooLarge},
		{stream.Record{Topic: "a", Partition: 7}, stream.ErrUnknownTopic},
	} {
		for call, send := range map[string]func(tx stream.Txn) error{
			"ProduceSync": func(tx stream.Txn) error { _, err := tx.ProduceSync(t.Context(), &bad.r); return err },
			"ProduceAll": func(tx stream.Txn) error {
				_, err := tx.ProduceAll(t.Context(), []stream.Record{bad.r}, nil)
				return err
			},
			"Produce": func(tx stream.Txn) error {
				told := make(chan error)
				tx.Produce(t.Context(), &bad.r, func(_ stream.Receipt, err error) { told <- err })
				return <-told
			},
		} {
			t.Run(call+" "+bad.why.Error(), func(t *testing.T) {
				tx := rig.Begin(t, p)
				rig.WantAbort(t, send(tx), bad.why)
				rig.WantAbort(t, tx.Commit(t.Context()), bad.why)
				kit.Check(t, tx.Abort(t.Context()))
			})
		}
	}
	rig.WantNextTxnCommits(t, eng, p, rig.TP("a", 0))
}

// A typed producer that wraps a transaction sends its records in it. An encoding error does not fail the transaction,
// because the record was never sent.
func TestTypedProducerInATxn(t *testing.T) {
	eng := streamtest.New(t)
	rig.Create(t, eng, "a", 1)
	p := rig.NewProducer(t, eng, stream.ProducerConfig{TransactionalID: "x"})
	read := func() (ns []int) {
		c := stream.NewTypedConsumer(rig.NewConsumer(t, eng, stream.ConsumerConfig{
			Topics: []string{"a"}, Reset: stream.ResetEarliest, Isolation: stream.ReadCommitted,
		}), stream.StringCodec(), stream.JSONCodec[map[string]any]())
		defer func() { kit.Check(t, c.Close(t.Context())) }()
		for _, r := range kit.Must(c.Poll(t.Context(), 0))(t) {
			ns = append(ns, int(r.Value["n"].(float64)))
		}
		return ns
	}
	send := func(tx stream.Txn, n int) {
		typed := stream.NewTypedProducer(tx, stream.StringCodec(), stream.JSONCodec[map[string]any]())
		kit.Must(typed.ProduceSync(t.Context(),
			&stream.TypedRecord[string, map[string]any]{Topic: "a", Key: "k", Value: map[string]any{"n": n}}))(t)
		typed.Produce(t.Context(), &stream.TypedRecord[string, map[string]any]{
			Topic: "a", Key: "k", Value: map[string]any{"n": n + 1},
		}, nil)
		_, err := typed.ProduceSync(t.Context(),
			&stream.TypedRecord[string, map[string]any]{Topic: "a", Value: map[string]any{"n": func() {}}})
		if err == nil {
			t.Error("a function is encoded")
		}
	}
	tx := rig.Begin(t, p)
	send(tx, 1)
	kit.Eq(t, "open", read(), nil)
	kit.Check(t, tx.Commit(t.Context()))
	kit.Eq(t, "committed", read(), []int{1, 2})
	tx = rig.Begin(t, p)
	send(tx, 3)
	kit.Check(t, tx.Abort(t.Context()))
	typed := stream.NewTypedProducer(tx, stream.StringCodec(), stream.JSONCodec[map[string]any]())
	_, err := typed.ProduceSync(t.Context(), &stream.TypedRecord[string, map[string]any]{Topic: "a"})
	kit.Is(t, err, stream.ErrTxnDone)
	kit.Eq(t, "aborted", read(), []int{1, 2})
}

// Close aborts the open transaction as far as its context allows. Readers continue, offsets are released, unsent
// records get their results, and the id is available immediately. The next producer with the id completes the rest (D3,
// D4).
func TestCloseWithAnOpenTxn(t *testing.T) {
	for _, hung := range []bool{false, true} {
		t.Run(fmt.Sprint("disk hangs ", hung), func(t *testing.T) {
			rig.OnSlowDisk(t, 1, func(t *testing.T, d *rig.SlowDisk, eng *stream.Engine) {
				p := rig.TxnProducer(t, eng, "x", func(c *stream.ProducerConfig) { c.Linger = time.Hour })
				tx := rig.Begin(t, p)
				rig.Put(t, tx, rig.TP("a", 0), "never")
				kit.Check(t, tx.SendOffsets(t.Context(), rig.NoMember, rig.OffsetAt(rig.TP("a", 0), 0)))
				rig.Fill(t, eng, rig.TP("a", 0), 0, 1)
				answers := newAnswers(t)
				release := d.Hang()
				defer release()
				if hung {
					tx.Produce(t.Context(), &stream.Record{Topic: "a", Acks: stream.AcksSynced}, answers.promise(0))
					flush, cancel := context.WithTimeout(t.Context(), time.Second)
					kit.Is(t, p.Flush(flush), context.DeadlineExceeded)
					cancel()
				} else {
					release()
					tx.Produce(t.Context(), &stream.Record{Topic: "a"}, answers.promise(0))
				}
				ctx, cancel := context.WithTimeout(t.Context(), time.Second)
				defer cancel()
				began := time.Now()
				err := p.Close(ctx)
				if hung {
					if err == nil || time.Since(began) > 3*time.Second {
						t.Errorf("error %v after %v", err, time.Since(began))
					}
				} else {
					kit.Check(t, err)
				}
				a := answers.next()
				if !errors.Is(a.err, stream.ErrTxnAborted) && !(hung && errors.Is(a.err, stream.ErrClosed)) {
					t.Error(a.err)
				}
				_, err = p.Begin(t.Context())
				kit.Is(t, err, stream.ErrClosed)
				release()
				next := rig.TxnProducer(t, eng, "x")
				kit.Eq(t, "seen", rig.Seen(t, eng, stream.ReadCommitted, rig.TP("a", 0)), rig.Numbers(0, 1))
				c := rig.NewConsumer(t, eng, stream.ConsumerConfig{
					Group: "g", Reset: stream.ResetEarliest, Isolation: stream.ReadCommitted,
				})
				kit.Check(t, c.Assign(rig.TP("a", 0)))
				kit.Eq(t, "polled", rig.Poll(t, c, 9), rig.Numbers(0, 1))
				kit.Eq(t, "offset", rig.Committed(t, c, rig.TP("a", 0)), -1)
				kit.Check(t, c.Close(t.Context()))
				rig.WantNextTxnCommits(t, eng, next, rig.TP("a", 0))
				kit.Check(t, p.Close(t.Context()))
			})
		})
	}
}
