package stream_test

import (
	"context"
	"errors"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/runnelmq/runnel/internal/testkit"
	"github.com/runnelmq/runnel/internal/vfs"
	"github.com/runnelmq/runnel/stream"
)

// D4, B2: a record of a transaction that has been aborted is refused also when the log has forgotten its producer: it
// would hold readers of committed records for ever.
func TestRecordOfATxnThatEndedDaysAgo(t *testing.T) {
	for _, how := range []string{"time is up", "another instance"} {
		t.Run(how, func(t *testing.T) {
			inBubble(t, func(o *stream.Options) {
				o.SyncInterval = 0
			}, func(t *testing.T, _ *vfs.Sim, eng *stream.Engine, _ *states) {
				create(t, eng, "a", 1)
				p := txnProducer(t, eng, "x")
				tx := begin(t, p)
				put(t, tx, tp("a", 0), "one")
				if how == "another instance" {
					p = txnProducer(t, eng, "x")
				}
				other := newProducer(t, eng, stream.ProducerConfig{})
				for range 30 {
					time.Sleep(time.Hour)
					put(t, other, tp("a", 0), "plain")
				}
				_, err := tx.ProduceSync(t.Context(), &stream.Record{Topic: "a", Value: []byte("late")})
				if how == "another instance" {
					wantErr(t, err, stream.ErrFenced)
				} else {
					wantAbort(t, err)
					testkit.Check(t, tx.Abort(t.Context()))
				}
				goesOn(t, eng, p, tp("a", 0))
				testkit.Eq(t, "seen", len(seen(t, eng, stream.ReadCommitted, tp("a", 0))), 31)
			})
		})
	}
}

// D1: when a partition has failed and is up again, a transaction that was committed is there, or not there at all: the
// marker that the failure has taken is written before anybody reads.
func TestCommittedTxnIsWholeWhenAPartitionComesBack(t *testing.T) {
	for _, offline := range []time.Duration{0, time.Second, 7 * time.Second, 17 * time.Second, 37 * time.Second} {
		inBubble(t, nil, func(t *testing.T, sim *vfs.Sim, eng *stream.Engine, _ *states) {
			create(t, eng, "a", 2)
			tx := begin(t, txnProducer(t, eng, "x"))
			put(t, tx, tp("a", 0), "v")
			put(t, tx, tp("a", 1), "v")
			testkit.Check(t, tx.Commit(t.Context()))
			failing(sim, "topics/a-0", vfs.OpSync)
			other := newProducer(t, eng, stream.ProducerConfig{Partitioner: stream.ManualPartitioner()})
			_, err := other.ProduceSync(t.Context(), &stream.Record{Topic: "a"})
			wantErr(t, err, stream.ErrPartitionFailed)
			time.Sleep(offline)
			sim.Inject(nil)
			for health(t, eng, tp("a", 0)).State != stream.PartitionOK {
				time.Sleep(time.Millisecond)
			}
			testkit.Eq(t, "seen", seen(t, eng, stream.ReadCommitted, tp("a", 0), tp("a", 1)), []string{"v", "v"})
		})
	}
}

// Whatever keeps a record from being written, its error says that the transaction can only be aborted, by whichever
// call.
func TestErrorsOfRecordsInATxn(t *testing.T) {
	eng := openMemory(t)
	create(t, eng, "a", 1)
	p := txnProducer(t, eng, "x")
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
				tx := begin(t, p)
				wantAbort(t, send(tx), bad.why)
				wantAbort(t, tx.Commit(t.Context()), bad.why)
				testkit.Check(t, tx.Abort(t.Context()))
			})
		}
	}
	goesOn(t, eng, p, tp("a", 0))
}

// A partition whose disk hangs holds the next transaction of the id up for a moment, and those after it, which write
// elsewhere, not at all.
func TestTxnsBesideAPartitionThatHangs(t *testing.T) {
	onSlowDisk(t, 2, func(t *testing.T, d *slowDisk, eng *stream.Engine) {
		p := txnProducer(t, eng, "x")
		tx := begin(t, p)
		put(t, tx, tp("a", 0), "v")
		testkit.Check(t, tx.Commit(t.Context()))
		over := make(chan struct{})
		d.onSync(func(name string) {
			if strings.Contains(name, "a-0/") {
				<-over
			}
		})
		for i := range 30 {
			began := time.Now()
			tx := begin(t, p)
			put(t, tx, tp("a", 1), "v")
			testkit.Check(t, tx.Commit(t.Context()))
			most := 20 * time.Millisecond
			if i == 0 {
				most = time.Second
			}
			if took := time.Since(began); took > most {
				t.Errorf("transaction %d took %v", i, took)
			}
			time.Sleep(300 * time.Millisecond)
		}
		d.onSync(nil)
		close(over)
	})
}

// Abort does not wait for a call that waits for memory: nothing of the transaction is sent any more.
func TestAbortWhileProduceWaitsForMemory(t *testing.T) {
	inBubble(t, nil, func(t *testing.T, sim *vfs.Sim, eng *stream.Engine, _ *states) {
		create(t, eng, "a", 1)
		p := txnProducer(t, eng, "x", func(c *stream.ProducerConfig) {
			c.BufferMemory, c.BatchSize, c.Retries, c.MaxBlock = 64<<10, 16<<10, -1, time.Minute
		})
		tx := begin(t, p)
		put(t, tx, tp("a", 0), "first")
		failing(sim, "topics/a-0", vfs.OpSync, vfs.OpWrite, vfs.OpRead, vfs.OpCreate)
		other := newProducer(t, eng, stream.ProducerConfig{})
		_, err := other.ProduceSync(t.Context(), &stream.Record{Topic: "a"})
		wantErr(t, err, stream.ErrPartitionFailed)
		sent := make(chan struct{})
		go func() {
			defer close(sent)
			for range 40 {
				tx.Produce(context.Background(), &stream.Record{Topic: "a", Value: make([]byte, 4000)}, nil)
			}
		}()
		synctest.Wait()
		select {
		case <-sent:
			t.Fatal("there is room for all records")
		default:
		}
		began := time.Now()
		testkit.Check(t, tx.Abort(t.Context()))
		if took := time.Since(began); took > 2*time.Second { // for what is on its way
			t.Errorf("Abort took %v", took)
		}
		<-sent
		sim.Inject(nil)
		time.Sleep(15 * time.Second)
		goesOn(t, eng, p, tp("a", 0))
	})
}

// F1: Close whose context has ended, beside a Commit.
func TestCloseBesideCommitOfATxn(t *testing.T) {
	for range 30 {
		eng := openMemory(t)
		create(t, eng, "a", 2)
		p := txnProducer(t, eng, "x")
		tx := begin(t, p)
		put(t, tx, tp("a", 0), "v")
		put(t, tx, tp("a", 1), "v")
		done := make(chan struct{})
		go func() {
			defer close(done)
			_ = tx.Commit(context.Background())
		}()
		ended, cancel := context.WithCancel(t.Context())
		cancel()
		_ = p.Close(ended)
		<-done
		if n := len(seen(t, eng, stream.ReadCommitted, tp("a", 0), tp("a", 1))); n != 0 && n != 2 {
			t.Fatalf("%d of 2 records are seen", n)
		}
	}
}

// A topic that is not there ends Process at once, whichever way the function sends.
func TestProcessIntoATopicThatIsNotThere(t *testing.T) {
	inBubble(t, nil, func(t *testing.T, _ *vfs.Sim, eng *stream.Engine, _ *states) {
		ins(t, eng, 1, 5)
		for _, waits := range []bool{true, false} {
			calls := 0
			wantErr(t, eng.Process(t.Context(), processConfig("p"),
				func(ctx context.Context, tx stream.Txn, rs []stream.Record) error {
					if calls++; calls > 1 {
						return errors.Join(stream.ErrUnknownTopic, context.Canceled) // ends the retries
					}
					r := stream.Record{Topic: "mistyped"}
					if waits {
						_, err := tx.ProduceSync(ctx, &r)
						return err
					}
					tx.Produce(ctx, &r, nil)
					return nil
				}), stream.ErrUnknownTopic)
			if calls != 1 {
				t.Errorf("%d calls, want 1: Process must not retry when the output topic does not exist", calls)
			}
		}
	})
}
