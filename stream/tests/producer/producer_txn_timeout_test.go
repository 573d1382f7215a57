package producer_test

import (
	"context"
	"errors"
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/internal/test/rig"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/streamtest"
)

// A transaction is aborted exactly TransactionTimeout after its first record or offsets. Blocked readers continue and
// its offsets are released. Further calls return ErrTxnAborted, which requires an abort and is not fatal. After Abort
// the producer continues (D4).
func TestTxnThatTakesTooLong(t *testing.T) {
	calls := map[string]func(ctx context.Context, tx stream.Txn) error{
		"Commit": func(ctx context.Context, tx stream.Txn) error { return tx.Commit(ctx) },
		"ProduceSync, the same partition": func(ctx context.Context, tx stream.Txn) error {
			_, err := tx.ProduceSync(ctx, &stream.Record{Topic: "a"})
			return err
		},
		"ProduceSync, another partition": func(ctx context.Context, tx stream.Txn) error {
			_, err := tx.ProduceSync(ctx, &stream.Record{Topic: "a", Partition: 1})
			return err
		},
		"Produce": func(ctx context.Context, tx stream.Txn) error {
			told := make(chan error, 1)
			tx.Produce(ctx, &stream.Record{Topic: "a"}, func(_ stream.Receipt, err error) { told <- err })
			return <-told
		},
		"ProduceAll": func(ctx context.Context, tx stream.Txn) error {
			_, err := tx.ProduceAll(ctx, []stream.Record{{Topic: "a"}, {Topic: "a", Partition: 1}}, nil)
			return err
		},
		"SendOffsets": func(ctx context.Context, tx stream.Txn) error {
			return tx.SendOffsets(ctx, rig.NoMember, rig.OffsetAt(rig.TP("a", 0), 0))
		},
	}
	for name, call := range calls {
		for _, with := range []string{"a record", "offsets"} {
			t.Run(name+", with "+with, func(t *testing.T) {
				streamtest.Run(t, func(t *testing.T, eng *stream.Engine) {
					rig.Create(t, eng, "a", 2)
					p := rig.TxnProducer(t, eng, "x", func(c *stream.ProducerConfig) { c.TransactionTimeout = 10 * time.Second })
					tx := rig.Begin(t, p)
					time.Sleep(time.Hour) // nothing has been done yet
					began := time.Now()
					if with == "a record" {
						rig.Put(t, tx, rig.TP("a", 0), "late")
					} else {
						kit.Check(t, tx.SendOffsets(t.Context(), rig.NoMember, rig.OffsetAt(rig.TP("a", 0), 0)))
					}
					rig.Fill(t, eng, rig.TP("a", 0), 0, 1)
					c := rig.NewConsumer(t, eng, stream.ConsumerConfig{
						Group: "g", Reset: stream.ResetEarliest, Isolation: stream.ReadCommitted, MaxWait: time.Hour,
					})
					kit.Check(t, c.Assign(rig.TP("a", 0)))
					kit.Eq(t, "read", rig.Poll(t, c, 9), rig.Numbers(0, 1))
					if waited := time.Since(began); waited < 10*time.Second || waited > 10*time.Second+5*time.Millisecond {
						t.Errorf("the reader was held for %v", waited)
					}
					rig.WantAbort(t, call(t.Context(), tx))
					rig.WantAbort(t, tx.Commit(t.Context()))
					_, err := tx.ProduceSync(t.Context(), &stream.Record{Topic: "a", Value: []byte("later")})
					rig.WantAbort(t, err)
					kit.Check(t, tx.Abort(t.Context()))
					rig.WantNextTxnCommits(t, eng, p, rig.TP("a", 0), rig.TP("a", 1))
					kit.Eq(t, "offset", rig.OffsetOf(t, eng, rig.TP("a", 0)), -1)
					kit.Eq(t, "seen", rig.Seen(t, eng, stream.ReadCommitted, rig.TP("a", 0)), []string{"0", "goes on"})
				})
			})
		}
	}
}

// A transaction that times out unnoticed, or is abandoned, stays aborted. Its producer can call Abort immediately or
// after other producers have used the id (D4).
func TestTimeoutThenAbortOrNothing(t *testing.T) {
	streamtest.Run(t, func(t *testing.T, eng *stream.Engine) {
		rig.Create(t, eng, "a", 1)
		p := rig.TxnProducer(t, eng, "x")
		tx := rig.Begin(t, p)
		rig.Put(t, tx, rig.TP("a", 0), "late")
		time.Sleep(65 * time.Second) // the default is a minute
		kit.Eq(t, "state", kit.Must(eng.Admin().Transactions(t.Context()))(t)[0].State, "CompleteAbort")
		kit.Check(t, tx.Abort(t.Context()))
		rig.WantNextTxnCommits(t, eng, p, rig.TP("a", 0))
		tx = rig.Begin(t, p)
		rig.Put(t, tx, rig.TP("a", 0), "late")
		time.Sleep(61 * time.Second)
		next := rig.TxnProducer(t, eng, "x")
		kit.Is(t, tx.Commit(t.Context()), stream.ErrFenced)
		rig.WantNextTxnCommits(t, eng, next, rig.TP("a", 0))
		kit.Check(t, p.Close(t.Context()))
		rig.WantNextTxnCommits(t, eng, next, rig.TP("a", 0))
	})
}

// A call within milliseconds of the timeout either succeeds or is refused. A transaction is fully visible if Commit
// succeeded and invisible otherwise, whatever was in flight (D4).
func TestLateSendsRaceTheTimeout(t *testing.T) {
	const timeout = time.Second
	for _, before := range []time.Duration{-1500, -1000, -500, -1, 0, 1, 500, 1000, 1500} { // µs
		for _, busy := range []bool{false, true} {
			t.Run(fmt.Sprintf("%v, busy %t", before*time.Microsecond, busy), func(t *testing.T) {
				streamtest.Run(t, func(t *testing.T, eng *stream.Engine) {
					rig.Create(t, eng, "a", 2)
					p := rig.TxnProducer(t, eng, "x", func(c *stream.ProducerConfig) { c.TransactionTimeout = timeout })
					want := []string{}
					for n := range 20 {
						began := time.Now()
						tx := rig.Begin(t, p)
						rig.Put(t, tx, rig.TP("a", 0), fmt.Sprint(n))
						time.Sleep(time.Until(began.Add(timeout - before*time.Microsecond)))
						sent := []string{fmt.Sprint(n)}
						if busy {
							for range 3 {
								go tx.Produce(t.Context(), &stream.Record{Topic: "a", Partition: 1, Value: []byte("beside")}, nil)
							}
						}
						v := fmt.Sprint(n, "'")
						tx.Produce(t.Context(), &stream.Record{Topic: "a", Value: []byte(v)}, nil)
						sent = append(sent, v)
						if busy {
							synctest.Wait()
						}
						if err := tx.Commit(t.Context()); err == nil {
							want = append(want, sent...)
						} else {
							rig.WantAbort(t, err)
							kit.Check(t, tx.Abort(t.Context()))
						}
					}
					kit.Eq(t, "seen", rig.Seen(t, eng, stream.ReadCommitted, rig.TP("a", 0)), want)
					if n := len(rig.Seen(t, eng, stream.ReadCommitted, rig.TP("a", 1))); busy && n != len(want)/2*3 {
						t.Errorf("%d records of %d transactions", n, len(want)/2)
					}
					if before > 1000 && len(want) != 40 || before < -1000 && len(want) != 0 {
						t.Errorf("%d are committed", len(want)/2)
					}
				})
			})
		}
	}
}

// A Commit whose context ends before the records are durable has no effect. The transaction accepts more records, and a
// later Commit or Abort ends it (D1).
func TestCommitAgainAfterItsContextHasEnded(t *testing.T) {
	for _, then := range []string{"Commit", "Abort"} {
		for _, acks := range []stream.Acks{stream.AcksNone, stream.AcksWritten, stream.AcksSynced} {
			t.Run(fmt.Sprint(then, ", acks ", acks), func(t *testing.T) {
				rig.OnSlowDisk(t, 2, func(t *testing.T, d *rig.SlowDisk, eng *stream.Engine) {
					p := rig.TxnProducer(t, eng, "x", func(c *stream.ProducerConfig) { c.Acks = acks })
					release := d.Hang()
					defer release()
					tx := rig.Begin(t, p)
					answers := newAnswers(t)
					tx.Produce(t.Context(), &stream.Record{Topic: "a", Value: []byte("one")}, answers.promise(0))
					for range 2 {
						ctx, cancel := context.WithTimeout(t.Context(), time.Second)
						err := tx.Commit(ctx)
						cancel()
						kit.Is(t, err, context.DeadlineExceeded)
						if stream.NeedsAbort(err) || stream.IsFatal(err) {
							t.Fatal(err)
						}
						kit.Eq(t, "seen", rig.Seen(t, eng, stream.ReadCommitted, rig.TP("a", 0)), []string{})
					}
					tx.Produce(t.Context(), &stream.Record{Topic: "a", Partition: 1, Value: []byte("two")}, answers.promise(1))
					release()
					want := []string{"one", "two"}
					if then == "Abort" {
						kit.Check(t, tx.Abort(t.Context()))
						want = []string{}
					} else {
						kit.Check(t, tx.Commit(t.Context()))
					}
					kit.Eq(t, "seen", rig.Seen(t, eng, stream.ReadCommitted, rig.TP("a", 0), rig.TP("a", 1)), want)
					synctest.Wait()
					for range 2 {
						if a := answers.next(); a.err != nil && then == "Commit" {
							t.Error(a.err)
						}
					}
					rig.WantNextTxnCommits(t, eng, p, rig.TP("a", 0), rig.TP("a", 1))
				})
			})
		}
	}
}

// A hung disk blocks neither Commit past the transaction timeout nor the resulting abort. Readers of other partitions
// continue, and the producer gets an error that requires an abort (D4).
func TestCommitOnAHungDiskEndsWithTheTimeout(t *testing.T) {
	rig.OnSlowDisk(t, 2, func(t *testing.T, d *rig.SlowDisk, eng *stream.Engine) {
		p := rig.TxnProducer(t, eng, "x", func(c *stream.ProducerConfig) { c.TransactionTimeout = 10 * time.Second })
		release := d.Hang()
		defer release()
		tx := rig.Begin(t, p)
		rig.Put(t, tx, rig.TP("a", 0), "never")
		began := time.Now()
		err := tx.Commit(t.Context())
		if took := time.Since(began); took < 9*time.Second || took > 11*time.Second {
			t.Errorf("Commit took %v", took)
		}
		if errors.Is(err, context.Canceled) || err == nil {
			t.Error(err)
		}
		time.Sleep(time.Second)
		rig.WantAbort(t, tx.Commit(t.Context()))
		rig.Fill(t, eng, rig.TP("a", 0), 0, 1)
		kit.Eq(t, "seen", rig.Seen(t, eng, stream.ReadCommitted, rig.TP("a", 0)), rig.Numbers(0, 1))
		kit.Check(t, tx.Abort(t.Context()))
		release()
		rig.WantNextTxnCommits(t, eng, p, rig.TP("a", 0), rig.TP("a", 1))
	})
}
