package stream_test

import (
	"context"
	"errors"
	"fmt"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/runnelmq/runnel/internal/testkit"
	"github.com/runnelmq/runnel/stream"
)

// D1: a Commit whose context ends before the records are durable has done nothing: more can be sent, and a later
// Commit, or Abort, ends the transaction.
func TestCommitAgainAfterItsContextHasEnded(t *testing.T) {
	for _, then := range []string{"Commit", "Abort"} {
		for _, acks := range []stream.Acks{stream.AcksNone, stream.AcksWritten, stream.AcksSynced} {
			t.Run(fmt.Sprint(then, ", acks ", acks), func(t *testing.T) {
				onSlowDisk(t, 2, func(t *testing.T, d *slowDisk, eng *stream.Engine) {
					p := txnProducer(t, eng, "x", func(c *stream.ProducerConfig) { c.Acks = acks })
					release := d.hang()
					defer release()
					tx := begin(t, p)
					answers := newAnswers(t)
					tx.Produce(t.Context(), &stream.Record{Topic: "a", Value: []byte("one")}, answers.promise(0))
					for range 2 {
						ctx, cancel := context.WithTimeout(t.Context(), time.Second)
						err := tx.Commit(ctx)
						cancel()
						wantErr(t, err, context.DeadlineExceeded)
						if stream.NeedsAbort(err) || stream.IsFatal(err) {
							t.Fatal(err)
						}
						testkit.Eq(t, "seen", seen(t, eng, stream.ReadCommitted, tp("a", 0)), []string{})
					}
					tx.Produce(t.Context(), &stream.Record{Topic: "a", Partition: 1, Value: []byte("two")}, answers.promise(1))
					release()
					want := []string{"one", "two"}
					if then == "Abort" {
						testkit.Check(t, tx.Abort(t.Context()))
						want = []string{}
					} else {
						testkit.Check(t, tx.Commit(t.Context()))
					}
					testkit.Eq(t, "seen", seen(t, eng, stream.ReadCommitted, tp("a", 0), tp("a", 1)), want)
					synctest.Wait()
					for range 2 {
						if a := answers.next(); a.err != nil && then == "Commit" {
							t.Error(a.err)
						}
					}
					goesOn(t, eng, p, tp("a", 0), tp("a", 1))
				})
			})
		}
	}
}

// D1: a promise that sends while Commit waits for it is answered, and holds Commit up neither by that nor by waiting
// for its turn; what it sends is not part of the transaction.
func TestPromiseProducesDuringCommit(t *testing.T) {
	onSlowDisk(t, 1, func(t *testing.T, d *slowDisk, eng *stream.Engine) {
		p := txnProducer(t, eng, "x")
		for _, commit := range []bool{true, false} {
			release := d.hang()
			defer release()
			tx := begin(t, p)
			var late, other atomic.Pointer[error]
			tx.Produce(t.Context(), &stream.Record{Topic: "a", Value: []byte("in time"), Acks: stream.AcksSynced},
				func(_ stream.Receipt, err error) {
					report(t, err)
					tx.Produce(t.Context(), &stream.Record{Topic: "a", Value: []byte("late")}, func(_ stream.Receipt, err error) {
						late.Store(&err)
					})
					err = tx.SendOffsets(t.Context(), noMember, offsetAt(tp("a", 0), 0))
					other.Store(&err)
				})
			ended := make(chan error, 1)
			synctest.Wait()
			go func() {
				if commit {
					ended <- tx.Commit(t.Context())
				} else {
					ended <- tx.Abort(t.Context())
				}
			}()
			synctest.Wait()
			release()
			testkit.Check(t, <-ended)
			testkit.Check(t, p.Flush(t.Context()))
			wantErr(t, *late.Load(), stream.ErrInvalidTxnState)
			wantErr(t, *other.Load(), stream.ErrInvalidTxnState)
			testkit.Eq(t, "seen", seen(t, eng, stream.ReadCommitted, tp("a", 0)), []string{"in time"})
			testkit.Eq(t, "offset", offsetOf(t, eng, tp("a", 0)), -1)
		}
	})
}

// D3, D4: Close aborts what is open, as far as its context leaves time: readers go on, offsets are free, what has not
// been handed over is answered, and the id can be had at once. What it has no time for, whoever has the id next does.
func TestCloseWithAnOpenTxn(t *testing.T) {
	for _, hung := range []bool{false, true} {
		t.Run(fmt.Sprint("disk hangs ", hung), func(t *testing.T) {
			onSlowDisk(t, 1, func(t *testing.T, d *slowDisk, eng *stream.Engine) {
				p := txnProducer(t, eng, "x", func(c *stream.ProducerConfig) { c.Linger = time.Hour })
				tx := begin(t, p)
				put(t, tx, tp("a", 0), "never")
				testkit.Check(t, tx.SendOffsets(t.Context(), noMember, offsetAt(tp("a", 0), 0)))
				fill(t, eng, tp("a", 0), 0, 1)
				answers := newAnswers(t)
				release := d.hang()
				defer release()
				if hung {
					tx.Produce(t.Context(), &stream.Record{Topic: "a", Acks: stream.AcksSynced}, answers.promise(0))
					flush, cancel := context.WithTimeout(t.Context(), time.Second)
					wantErr(t, p.Flush(flush), context.DeadlineExceeded)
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
					testkit.Check(t, err)
				}
				a := answers.next()
				if !errors.Is(a.err, stream.ErrTxnAborted) && !(hung && errors.Is(a.err, stream.ErrClosed)) {
					t.Error(a.err)
				}
				_, err = p.Begin(t.Context())
				wantErr(t, err, stream.ErrClosed)
				release()
				next := txnProducer(t, eng, "x")
				testkit.Eq(t, "seen", seen(t, eng, stream.ReadCommitted, tp("a", 0)), numbers(0, 1))
				c := newConsumer(t, eng, stream.ConsumerConfig{
					Group: "g", Reset: stream.ResetEarliest, Isolation: stream.ReadCommitted,
				})
				testkit.Check(t, c.Assign(tp("a", 0)))
				testkit.Eq(t, "polled", poll(t, c, 9), numbers(0, 1))
				testkit.Eq(t, "offset", committed(t, c, tp("a", 0)), -1)
				testkit.Check(t, c.Close(t.Context()))
				goesOn(t, eng, next, tp("a", 0))
				testkit.Check(t, p.Close(t.Context()))
			})
		})
	}
}

// D4: a Commit that waits for a disk that hangs ends when the transaction's time is up, and so does an abort by the
// timeout: readers of other partitions are not held up for ever, and the producer hears that it can only abort.
func TestCommitOnAHungDiskEndsWithTheTimeout(t *testing.T) {
	onSlowDisk(t, 2, func(t *testing.T, d *slowDisk, eng *stream.Engine) {
		p := txnProducer(t, eng, "x", func(c *stream.ProducerConfig) { c.TransactionTimeout = 10 * time.Second })
		release := d.hang()
		defer release()
		tx := begin(t, p)
		put(t, tx, tp("a", 0), "never")
		began := time.Now()
		err := tx.Commit(t.Context())
		if took := time.Since(began); took < 9*time.Second || took > 11*time.Second {
			t.Errorf("Commit took %v", took)
		}
		if errors.Is(err, context.Canceled) || err == nil {
			t.Error(err)
		}
		time.Sleep(time.Second)
		wantAbort(t, tx.Commit(t.Context()))
		fill(t, eng, tp("a", 0), 0, 1)
		testkit.Eq(t, "seen", seen(t, eng, stream.ReadCommitted, tp("a", 0)), numbers(0, 1))
		testkit.Check(t, tx.Abort(t.Context()))
		release()
		goesOn(t, eng, p, tp("a", 0), tp("a", 1))
	})
}
