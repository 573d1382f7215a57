package stream_test

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/runnelmq/runnel/internal/testkit"
	"github.com/runnelmq/runnel/internal/vfs"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/streamtest"
)

// E5: through whatever happens to one of its turns, Process sends each input on exactly once, for who reads committed
// records. What can be tried again it tries again by itself; else it returns the reason, with the turn undone, and the
// next Process takes the work up where the group stands.
func TestProcessThroughTrouble(t *testing.T) {
	boom := errors.New("boom")
	type turn struct {
		t      *testing.T
		eng    *stream.Engine
		ctx    context.Context
		cancel context.CancelFunc
		tx     stream.Txn
		rs     []stream.Record
	}
	for name, c := range map[string]struct {
		do   func(x turn) error
		want error // that Process returns; nil: it goes on
	}{
		"an error": {func(turn) error { return boom }, boom},
		"a retriable error": {func(turn) error {
			return fmt.Errorf("the database: %w", stream.ErrTimeout)
		}, nil},
		"a record too large": {func(x turn) error {
			_, err := x.tx.ProduceSync(x.ctx, &stream.Record{Topic: "out", Value: make([]byte, 2<<20)})
			return err
		}, stream.ErrRecordTooLarge},
		"a record too large that nobody looks at": {func(x turn) error {
			x.tx.Produce(x.ctx, &stream.Record{Topic: "out", Value: make([]byte, 2<<20)}, nil)
			return nil
		}, stream.ErrRecordTooLarge},
		"the timeout, and nothing": {func(turn) error {
			time.Sleep(2 * time.Minute)
			return nil
		}, nil},
		"the timeout, and more records": {func(x turn) error {
			time.Sleep(2 * time.Minute)
			_, err := x.tx.ProduceSync(x.ctx, &stream.Record{Topic: "out", Value: []byte("late")})
			return err
		}, nil},
		"the operator": {func(x turn) error {
			for _, i := range testkit.Must(x.eng.Admin().Transactions(x.ctx))(x.t) {
				testkit.Check(x.t, x.eng.Admin().AbortTransaction(x.ctx, tp("half", 0), i.ProducerID))
			}
			return nil
		}, nil},
		"the poll interval": {func(turn) error {
			time.Sleep(20 * time.Minute)
			return nil
		}, nil},
		"another instance": {func(x turn) error {
			txnProducer(x.t, x.eng, "x")
			return nil
		}, stream.ErrFenced},
		"another member": {func(x turn) error {
			m := newConsumer(x.t, x.eng, stream.ConsumerConfig{
				Group: "g", Topics: []string{"in"}, Reset: stream.ResetEarliest, ManualCommit: true,
			})
			_, err := m.Poll(x.ctx, 1)
			report(x.t, err)
			return m.Close(x.ctx)
		}, nil},
		"the end of the context": {func(x turn) error {
			x.cancel()
			return nil
		}, context.Canceled},
		"the end of the context as an error": {func(x turn) error {
			x.cancel()
			return x.ctx.Err()
		}, context.Canceled},
		"Commit and Abort": {func(x turn) error {
			wantErr(x.t, x.tx.Commit(x.ctx), stream.ErrUnsupported)
			wantErr(x.t, x.tx.Abort(x.ctx), stream.ErrUnsupported)
			return nil
		}, nil},
		"ErrRebalance of fn": {func(turn) error { return stream.ErrRebalance }, nil},
	} {
		for _, first := range []bool{true, false} { // before it sends its records, or after
			t.Run(fmt.Sprintf("%s, first %t", name, first), func(t *testing.T) {
				if first && (name == "the operator" || name == "the timeout, and more records") {
					t.Skip("nothing is open yet")
				}
				streamtest.Run(t, func(t *testing.T, eng *stream.Engine) {
					const parts, n = 2, 30
					ins(t, eng, parts, n)
					turns := 0
					var r *running
					fn := func(ctx context.Context, tx stream.Txn, rs []stream.Record) error {
						turns++
						if len(rs) == 0 || len(rs) > 7 {
							t.Errorf("%d records", len(rs))
						}
						if turns != 3 {
							return primed(ctx, tx, rs)
						}
						x := turn{t, eng, ctx, r.cancel, tx, rs}
						if first {
							if err := c.do(x); err != nil {
								return err
							}
							return primed(ctx, tx, rs)
						}
						if err := primed(ctx, tx, rs); err != nil {
							return err
						}
						return c.do(x)
					}
					ready := make(chan struct{})
					r = start(t, eng, processConfig("x"), func(ctx context.Context, tx stream.Txn, rs []stream.Record) error {
						<-ready
						return fn(ctx, tx, rs)
					})
					close(ready)
					time.Sleep(time.Hour)
					if c.want != nil {
						select {
						case err := <-r.ended:
							wantErr(t, err, c.want)
						default:
							t.Fatal("Process goes on")
						}
						testkit.Eq(t, "turns", turns, 3)
						r = start(t, eng, processConfig("x"), primed)
						time.Sleep(time.Minute)
					} else if turns < 4 {
						t.Errorf("%d turns", turns)
					}
					select {
					case err := <-r.ended:
						t.Fatalf("Process ends: %v", err)
					default:
					}
					r.stop(t)
					wantOnce(t, eng, parts, n)
				})
			})
		}
	}
}

// E5: a panic in fn is the caller's, as in every function that it calls; the transaction is aborted and the member
// leaves on its way, so that others go on at once.
func TestProcessAndAPanic(t *testing.T) {
	streamtest.Run(t, func(t *testing.T, eng *stream.Engine) {
		ins(t, eng, 1, 10)
		func() {
			defer func() { testkit.Eq(t, "recovered", recover(), any("boom")) }()
			_ = eng.Process(t.Context(), processConfig("x"), func(ctx context.Context, tx stream.Txn, rs []stream.Record) error {
				report(t, primed(ctx, tx, rs))
				panic("boom")
			})
		}()
		testkit.Eq(t, "members", len(groupOf(t, eng).Members), 0)
		testkit.Eq(t, "seen", seen(t, eng, stream.ReadCommitted, tp("out", 0)), []string{})
		r := start(t, eng, processConfig("y"), primed)
		synctest.Wait()
		r.stop(t)
		wantOnce(t, eng, 1, 10)
	})
}

// E5: when the engine is closed in the middle of a turn, Process returns ErrClosed, and in the next life its work is
// taken up.
func TestProcessAndTheEnginesClose(t *testing.T) {
	for _, inFn := range []bool{true, false} {
		t.Run(fmt.Sprint("in fn ", inFn), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				sim := vfs.NewSim(1)
				eng := testkit.Must(stream.Open("/data", &stream.Options{FS: sim, MinFree: -1}))(t)
				ins(t, eng, 2, 20)
				turns := 0
				r := start(t, eng, processConfig("x"), func(ctx context.Context, tx stream.Txn, rs []stream.Record) error {
					if err := primed(ctx, tx, rs); err != nil {
						return err
					}
					if turns++; inFn && turns == 2 {
						return eng.Close()
					}
					return nil
				})
				synctest.Wait()
				if !inFn {
					testkit.Check(t, eng.Close())
				}
				wantErr(t, <-r.ended, stream.ErrClosed)
				eng = testkit.Must(stream.Open("/data", &stream.Options{FS: sim, MinFree: -1}))(t)
				r = start(t, eng, processConfig("x"), primed)
				synctest.Wait()
				r.stop(t)
				wantOnce(t, eng, 2, 20)
				testkit.Check(t, eng.Close())
			})
		})
	}
}

// E5: through storage that fails and comes back, in the store of decisions, in a partition that is read or in one that
// is written, Process goes on by itself, and sends each input on exactly once.
func TestProcessThroughStorageErrors(t *testing.T) {
	for _, where := range []string{"/meta/", "topics/in-", "topics/out-", "topics/"} {
		for _, kind := range []vfs.OpKind{vfs.OpSync, vfs.OpWrite} {
			t.Run(fmt.Sprint(strings.Trim(where, "/"), " ", kind), func(t *testing.T) {
				inBubble(t, func(o *stream.Options) {
					o.SyncInterval = time.Second
				}, func(t *testing.T, sim *vfs.Sim, eng *stream.Engine, _ *states) {
					const parts, n = 2, 60
					ins(t, eng, parts, n)
					time.Sleep(5 * time.Second) // what there is is durable
					turns := 0
					r := start(t, eng, processConfig("x"), func(ctx context.Context, tx stream.Txn, rs []stream.Record) error {
						if turns++; turns%5 == 0 && turns <= 30 {
							// without an end, each would come before what the one before has taken offline is back
							failing(sim, where, kind)
							go func() {
								time.Sleep(3 * time.Second)
								sim.Inject(nil)
							}()
						}
						return primed(ctx, tx, rs)
					})
					time.Sleep(time.Hour)
					select {
					case err := <-r.ended:
						t.Errorf("Process ends: %v", err)
						r = start(t, eng, processConfig("x"), primed)
						time.Sleep(time.Hour)
					default:
					}
					sim.Inject(nil)
					time.Sleep(time.Minute)
					r.stop(t)
					wantOnce(t, eng, parts, n)
					if turns < 5 {
						t.Errorf("%d turns", turns)
					}
				})
			})
		}
	}
}
