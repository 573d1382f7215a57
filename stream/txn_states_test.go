package stream_test

import (
	"context"
	"errors"
	"fmt"
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/testkit"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/streamtest"
)

// A transactional producer has one transaction at a time, and produces in it only; a plain one has none. Whatever is
// refused leaves what is open as it is.
func TestBeginAndWhatIsOutside(t *testing.T) {
	eng := streamtest.New(t)
	create(t, eng, "a", 1)
	p := txnProducer(t, eng, "x")
	r := stream.Record{Topic: "a"}
	outside := func(when string) {
		t.Helper()
		told := make(chan error, 1)
		p.Produce(t.Context(), &r, func(_ stream.Receipt, err error) { told <- err })
		wantErr(t, <-told, stream.ErrNoTxn)
		p.Produce(t.Context(), &r, nil)
		_, err := p.ProduceSync(t.Context(), &r)
		wantErr(t, err, stream.ErrNoTxn)
		out, err := p.ProduceAll(t.Context(), []stream.Record{r, r}, nil)
		wantErr(t, err, stream.ErrNoTxn)
		wantErr(t, out[0].Err, stream.ErrNoTxn)
		wantErr(t, out[1].Err, stream.ErrNoTxn)
		testkit.Check(t, p.Flush(t.Context()))
	}
	outside("before the first transaction")
	testkit.Eq(t, "end", endOf(t, eng, tp("a", 0)), 0)
	tx := begin(t, p)
	put(t, tx, tp("a", 0), "one")
	_, err := p.Begin(t.Context())
	wantErr(t, err, stream.ErrInvalidTxnState)
	outside("beside a transaction")
	put(t, tx, tp("a", 0), "two")
	testkit.Check(t, tx.Commit(t.Context()))
	outside("after a transaction")
	testkit.Eq(t, "seen", seen(t, eng, stream.ReadCommitted, tp("a", 0)), []string{"one", "two"})

	ended, cancel := context.WithCancel(t.Context())
	cancel()
	_, err = p.Begin(ended)
	wantErr(t, err, context.Canceled)
	_, err = p.LastSequence(t.Context(), tp("a", 0))
	wantErr(t, err, stream.ErrUnsupported)
	goesOn(t, eng, p, tp("a", 0))
	testkit.Check(t, p.Close(t.Context()))
	_, err = p.Begin(t.Context())
	wantErr(t, err, stream.ErrClosed)

	plain := newProducer(t, eng, stream.ProducerConfig{})
	_, err = plain.Begin(t.Context())
	wantErr(t, err, stream.ErrInvalidTxnState)
	put(t, plain, tp("a", 0), "plain")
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
		wantErr(t, err, stream.ErrInvalidConfig)
	}
	for _, d := range []time.Duration{0, time.Millisecond, 15 * time.Minute} {
		newProducer(t, eng, stream.ProducerConfig{TransactionalID: "x", TransactionTimeout: d})
	}
	for _, c := range []stream.ProcessConfig{
		{},
		{Producer: stream.ProducerConfig{TransactionalID: "x"}},
		{Consumer: stream.ConsumerConfig{Group: "g"}},
		{Producer: stream.ProducerConfig{TransactionalID: "x"}, Consumer: stream.ConsumerConfig{Group: "g"}, MaxRecords: -1},
	} {
		err := eng.Process(t.Context(), c, func(context.Context, stream.Txn, []stream.Record) error { return nil })
		wantErr(t, err, stream.ErrInvalidConfig)
	}
}

// After its end, whichever it was, a transaction answers every call with ErrTxnDone, and changes nothing.
func TestTxnIsDoneAfterItsEnd(t *testing.T) {
	for name, end := range map[string]func(t *testing.T, p stream.Producer, tx stream.Txn){
		"Commit": func(t *testing.T, _ stream.Producer, tx stream.Txn) { testkit.Check(t, tx.Commit(t.Context())) },
		"Abort":  func(t *testing.T, _ stream.Producer, tx stream.Txn) { testkit.Check(t, tx.Abort(t.Context())) },
		"Close":  func(t *testing.T, p stream.Producer, _ stream.Txn) { testkit.Check(t, p.Close(t.Context())) },
	} {
		for _, used := range []bool{true, false} {
			t.Run(fmt.Sprintf("%s, used %t", name, used), func(t *testing.T) {
				eng := streamtest.New(t)
				create(t, eng, "a", 1)
				p := txnProducer(t, eng, "x")
				tx := begin(t, p)
				if used {
					put(t, tx, tp("a", 0), "in time")
				}
				end(t, p, tx)
				before := endOf(t, eng, tp("a", 0))
				everyCall(t, tx, tp("a", 0), func(call string, err error) {
					if !errors.Is(err, stream.ErrTxnDone) {
						t.Errorf("%s: %v", call, err)
					}
				})
				testkit.Eq(t, "end", endOf(t, eng, tp("a", 0)), before)
				testkit.Eq(t, "offset", offsetOf(t, eng, tp("a", 0)), -1)
				want := []string{}
				if used && name == "Commit" {
					want = append(want, "in time")
				}
				testkit.Eq(t, "seen", seen(t, eng, stream.ReadCommitted, tp("a", 0)), want)
			})
		}
	}
}

// A transaction of nothing is ended without a trace, also one that has not been able to do what it was asked for.
func TestTxnOfNothing(t *testing.T) {
	eng := streamtest.New(t)
	create(t, eng, "a", 1)
	p := txnProducer(t, eng, "x")
	for range 3 {
		testkit.Check(t, begin(t, p).Commit(t.Context()))
		testkit.Check(t, begin(t, p).Abort(t.Context()))
		tx := begin(t, p)
		out, err := tx.ProduceAll(t.Context(), nil, nil)
		testkit.Check(t, err)
		testkit.Eq(t, "results", len(out), 0)
		testkit.Check(t, tx.SendOffsets(t.Context(), noMember, nil))
		testkit.Check(t, tx.Commit(t.Context()))
	}
	testkit.Eq(t, "end", endOf(t, eng, tp("a", 0)), 0)
	testkit.Eq(t, "transactions", testkit.Must(eng.Admin().Transactions(t.Context()))(t)[0].State, "Empty")
	goesOn(t, eng, p, tp("a", 0))
}

// D5: offsets that are refused, without the group's refusing the member, are not part of the transaction and no harm to
// it: it can be committed, with and without records and other offsets.
func TestRefusedOffsetsLeaveTheTxnAsItIs(t *testing.T) {
	ended, cancel := context.WithCancel(t.Context())
	cancel()
	for name, refused := range map[string]struct {
		ctx  context.Context
		g    stream.GroupMetadata
		o    stream.Offsets
		want error
	}{
		"behind the end": {t.Context(), noMember, offsetAt(tp("a", 0), 99), stream.ErrOffsetOutOfRange},
		"negative":       {t.Context(), noMember, offsetAt(tp("a", 0), -1), stream.ErrOffsetOutOfRange},
		"unknown topic":  {t.Context(), noMember, offsetAt(tp("b", 0), 0), stream.ErrUnknownTopic},
		"no group":       {t.Context(), stream.GroupMetadata{Generation: -1}, offsetAt(tp("a", 0), 0), stream.ErrInvalidGroup},
		"much metadata": {
			t.Context(), noMember, stream.Offsets{tp("a", 0): {LeaderEpoch: -1, Metadata: string(make([]byte, 5000))}},
			stream.ErrMetadataTooLarge,
		},
		"ended context":   {ended, noMember, offsetAt(tp("a", 0), 1), context.Canceled},
		"no group at all": {t.Context(), stream.GroupMetadata{}, offsetAt(tp("a", 0), 0), stream.ErrInvalidGroup},
	} {
		for _, with := range []string{"nothing", "a record", "other offsets"} {
			t.Run(name+", with "+with, func(t *testing.T) {
				eng := streamtest.New(t)
				create(t, eng, "a", 1)
				fill(t, eng, tp("a", 0), 0, 2)
				p := txnProducer(t, eng, "x")
				tx := begin(t, p)
				switch with {
				case "a record":
					put(t, tx, tp("a", 0), "2")
				case "other offsets":
					testkit.Check(t, tx.SendOffsets(t.Context(), noMember, offsetAt(tp("a", 0), 1)))
				}
				wantErr(t, tx.SendOffsets(refused.ctx, refused.g, refused.o), refused.want)
				testkit.Check(t, tx.Commit(t.Context()))
				want := int64(-1)
				if with == "other offsets" {
					want = 1
				}
				testkit.Eq(t, "offset", offsetOf(t, eng, tp("a", 0)), want)
				goesOn(t, eng, p, tp("a", 0))
			})
		}
	}
}

// D1, D5: a member that the group does not know, or that has missed a rebalance, does not get its offsets into a
// transaction; it can only be aborted then, and nothing of it is seen.
func TestOffsetsOfAStrangerAbortTheTxn(t *testing.T) {
	eng := streamtest.New(t)
	create(t, eng, "a", 1)
	create(t, eng, "out", 1)
	fill(t, eng, tp("a", 0), 0, 3)
	m := newMember(t, eng, stream.ConsumerConfig{ManualCommit: true})
	testkit.Eq(t, "polled", poll(t, m, 2), numbers(0, 2))
	p := txnProducer(t, eng, "x")
	now := m.Group()
	old, stranger := now, now
	old.Generation--
	stranger.MemberID = "somebody"
	for _, g := range []struct {
		stream.GroupMetadata
		want error
	}{{old, stream.ErrIllegalGeneration}, {stranger, stream.ErrUnknownMember}, {noMember, stream.ErrUnknownMember}} {
		tx := begin(t, p)
		put(t, tx, tp("out", 0), "never")
		wantAbort(t, tx.SendOffsets(t.Context(), g.GroupMetadata, offsetAt(tp("a", 0), 2)), g.want)
		wantAbort(t, tx.Commit(t.Context()), g.want)
		_, err := tx.ProduceSync(t.Context(), &stream.Record{Topic: "out"})
		wantAbort(t, err, g.want)
		testkit.Check(t, tx.Abort(t.Context()))
		testkit.Eq(t, "offset", committed(t, m, tp("a", 0)), -1)
		testkit.Eq(t, "seen", seen(t, eng, stream.ReadCommitted, tp("out", 0)), []string{})
	}
	tx := begin(t, p)
	put(t, tx, tp("out", 0), "once")
	testkit.Check(t, tx.SendOffsets(t.Context(), now, offsetAt(tp("a", 0), 2)))
	testkit.Eq(t, "offset while it is open", committed(t, m, tp("a", 0)), -1)
	testkit.Check(t, tx.Commit(t.Context()))
	testkit.Eq(t, "offset", committed(t, m, tp("a", 0)), 2)
	testkit.Eq(t, "seen", seen(t, eng, stream.ReadCommitted, tp("out", 0)), []string{"once"})
}
