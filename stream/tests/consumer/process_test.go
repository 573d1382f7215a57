package consumer_test

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"math/rand/v2"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/runnelmq/runnel/internal/internals"
	"github.com/runnelmq/runnel/internal/storage/vfs"
	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/internal/test/rig"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/streamtest"
)

// processConfig configures a loop that reads topic "in" in group "g".
func processConfig(id string) stream.ProcessConfig {
	return stream.ProcessConfig{
		Producer:   stream.ProducerConfig{TransactionalID: id, Partitioner: stream.ManualPartitioner()},
		Consumer:   stream.ConsumerConfig{Group: "g", Topics: []string{"in"}, Reset: stream.ResetEarliest},
		MaxRecords: 7,
	}
}

// forwardRecords sends each record to the same partition of topic "out", and half of them to partition 0 of "half" too.
func forwardRecords(ctx context.Context, tx stream.Txn, rs []stream.Record) error {
	for i := range rs {
		v := append(slices.Clone(rs[i].Value), '\'')
		tx.Produce(ctx, &stream.Record{Topic: "out", Partition: rs[i].Partition, Value: v}, nil)
		if rs[i].Offset%2 == 0 {
			if _, err := tx.ProduceSync(ctx, &stream.Record{Topic: "half", Value: v}); err != nil {
				return err
			}
		}
	}
	return nil
}

// createProcessTopics creates the topics, with n records in each partition of "in".
func createProcessTopics(t testing.TB, eng *stream.Engine, partitions, n int) {
	t.Helper()
	rig.Create(t, eng, "in", partitions)
	rig.Create(t, eng, "out", partitions)
	rig.Create(t, eng, "half", 1)
	for p := range partitions {
		rig.Fill(t, eng, rig.TP("in", int32(p)), p*1000, p*1000+n)
	}
}

// wantOnce checks that the first n records of each partition of "in" were forwarded once and in order, and that the
// group has committed them.
func wantOnce(t testing.TB, eng *stream.Engine, partitions, n int) {
	t.Helper()
	var half []string
	for p := range partitions {
		var want []string
		for k := range n {
			v := fmt.Sprint(p*1000+k, "'")
			want = append(want, v)
			if k%2 == 0 {
				half = append(half, v)
			}
		}
		kit.Eq(t, fmt.Sprint("out ", p), rig.Seen(t, eng, stream.ReadCommitted, rig.TP("out", int32(p))),
			append([]string{}, want...))
		kit.Eq(t, fmt.Sprint("offset ", p), rig.OffsetOf(t, eng, rig.TP("in", int32(p))), int64(n))
	}
	got := rig.Seen(t, eng, stream.ReadCommitted, rig.TP("half", 0))
	slices.Sort(got)
	slices.Sort(half)
	kit.Eq(t, "half", got, half)
}

// A runningProcess is a Process call in the background.
type runningProcess struct {
	cancel context.CancelFunc
	ended  chan error
}

func start(
	t testing.TB, eng *stream.Engine, c stream.ProcessConfig,
	fn func(ctx context.Context, tx stream.Txn, rs []stream.Record) error,
) *runningProcess {
	ctx, cancel := context.WithCancel(t.Context())
	r := &runningProcess{cancel, make(chan error, 1)}
	go func() { r.ended <- eng.Process(ctx, c, fn) }()
	return r
}

// stop cancels the call and checks that it returns the context's error.
func (r *runningProcess) stop(t testing.TB) {
	t.Helper()
	r.cancel()
	kit.Is(t, kit.Receive(t, time.Minute, "the end of Process", r.ended), context.Canceled)
}

// Process forwards each input exactly once for read-committed consumers, whatever happens to an iteration. It retries
// retriable errors. Otherwise it aborts the iteration and returns the error, and the next Process resumes at the
// committed offsets (E5).
func TestProcessThroughTrouble(t *testing.T) {
	kit.Slow(t)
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
		want error // the error that Process returns; nil: it continues
	}{
		"an error": {func(turn) error { return boom }, boom},
		"a retriable error": {func(turn) error {
			return fmt.Errorf("the database: %w", stream.ErrTimeout)
		}, nil},
		"a record too large": {func(x turn) error {
			_, err := x.tx.ProduceSync(x.ctx, &stream.Record{Topic: "out", Value: make([]byte, 2<<20)})
			return err
		}, stream.ErrRecordTooLarge},
		"a record too large whose error is ignored": {func(x turn) error {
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
			for _, i := range kit.Must(x.eng.Admin().Transactions(x.ctx))(x.t) {
				kit.Check(x.t, x.eng.Admin().AbortTransaction(x.ctx, rig.TP("half", 0), i.ProducerID))
			}
			return nil
		}, nil},
		"the poll interval": {func(turn) error {
			time.Sleep(20 * time.Minute)
			return nil
		}, nil},
		"another instance": {func(x turn) error {
			rig.TxnProducer(x.t, x.eng, "x")
			return nil
		}, stream.ErrFenced},
		"another member": {func(x turn) error {
			m := rig.NewConsumer(x.t, x.eng, stream.ConsumerConfig{
				Group: "g", Topics: []string{"in"}, Reset: stream.ResetEarliest, ManualCommit: true,
			})
			_, err := m.Poll(x.ctx, 1)
			rig.Report(x.t, err)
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
			kit.Is(x.t, x.tx.Commit(x.ctx), stream.ErrUnsupported)
			kit.Is(x.t, x.tx.Abort(x.ctx), stream.ErrUnsupported)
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
					createProcessTopics(t, eng, parts, n)
					turns := 0
					var r *runningProcess
					fn := func(ctx context.Context, tx stream.Txn, rs []stream.Record) error {
						turns++
						if len(rs) == 0 || len(rs) > 7 {
							t.Errorf("%d records", len(rs))
						}
						if turns != 3 {
							return forwardRecords(ctx, tx, rs)
						}
						x := turn{t, eng, ctx, r.cancel, tx, rs}
						if first {
							if err := c.do(x); err != nil {
								return err
							}
							return forwardRecords(ctx, tx, rs)
						}
						if err := forwardRecords(ctx, tx, rs); err != nil {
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
					kit.Advance(time.Hour)
					if c.want != nil {
						select {
						case err := <-r.ended:
							kit.Is(t, err, c.want)
						default:
							t.Fatal("Process goes on")
						}
						kit.Eq(t, "turns", turns, 3)
						r = start(t, eng, processConfig("x"), forwardRecords)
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

// A panic in fn propagates to the caller. The transaction is aborted and the member leaves, so other members continue
// immediately (E5).
func TestProcessAndAPanic(t *testing.T) {
	streamtest.Run(t, func(t *testing.T, eng *stream.Engine) {
		createProcessTopics(t, eng, 1, 10)
		func() {
			defer func() { kit.Eq(t, "recovered", recover(), any("boom")) }()
			_ = eng.Process(t.Context(), processConfig("x"), func(ctx context.Context, tx stream.Txn, rs []stream.Record) error {
				rig.Report(t, forwardRecords(ctx, tx, rs))
				panic("boom")
			})
		}()
		kit.Eq(t, "members", len(rig.GroupOf(t, eng).Members), 0)
		kit.Eq(t, "seen", rig.Seen(t, eng, stream.ReadCommitted, rig.TP("out", 0)), []string{})
		r := start(t, eng, processConfig("y"), forwardRecords)
		synctest.Wait()
		r.stop(t)
		wantOnce(t, eng, 1, 10)
	})
}

// An error whose methods panic ends Process like any other that no new transaction can cure.
func TestProcessAndANilPointerAsError(t *testing.T) {
	streamtest.Run(t, func(t *testing.T, eng *stream.Engine) {
		createProcessTopics(t, eng, 1, 10)
		missing := (*fs.PathError)(nil)
		err := eng.Process(t.Context(), processConfig("x"), func(context.Context, stream.Txn, []stream.Record) error { return missing })
		kit.Says(t, err, missing, "a nil *fs.PathError")
	})
}

// If the engine closes during an iteration, Process returns ErrClosed. Its work resumes after a restart (E5).
func TestProcessAndTheEnginesClose(t *testing.T) {
	for _, inFn := range []bool{true, false} {
		t.Run(fmt.Sprint("in fn ", inFn), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				sim := vfs.NewSim(1)
				eng := kit.Must(stream.Open("/data", internals.OnFS(sim, stream.Options{MinFree: -1})))(t)
				createProcessTopics(t, eng, 2, 20)
				turns := 0
				r := start(t, eng, processConfig("x"), func(ctx context.Context, tx stream.Txn, rs []stream.Record) error {
					if err := forwardRecords(ctx, tx, rs); err != nil {
						return err
					}
					if turns++; inFn && turns == 2 {
						return eng.Close()
					}
					return nil
				})
				synctest.Wait()
				if !inFn {
					kit.Check(t, eng.Close())
				}
				kit.Is(t, <-r.ended, stream.ErrClosed)
				eng = kit.Must(stream.Open("/data", internals.OnFS(sim, stream.Options{MinFree: -1})))(t)
				r = start(t, eng, processConfig("x"), forwardRecords)
				synctest.Wait()
				r.stop(t)
				wantOnce(t, eng, 2, 20)
				kit.Check(t, eng.Close())
			})
		})
	}
}

// Process survives temporary failures of the metadata store, an input partition or an output partition, and forwards
// each input exactly once (E5).
func TestProcessThroughStorageErrors(t *testing.T) {
	for _, where := range []string{"/meta/", "topics/in-", "topics/out-", "topics/"} {
		for _, kind := range []vfs.OpKind{vfs.OpSync, vfs.OpWrite} {
			t.Run(fmt.Sprint(strings.Trim(where, "/"), " ", kind), func(t *testing.T) {
				rig.InBubble(t, func(o *stream.Options) {
					o.SyncInterval = time.Second
				}, func(t *testing.T, sim *vfs.Sim, eng *stream.Engine, _ *rig.States) {
					const parts, n = 2, 60
					createProcessTopics(t, eng, parts, n)
					time.Sleep(5 * time.Second) // the existing records are durable
					turns := 0
					r := start(t, eng, processConfig("x"), func(ctx context.Context, tx stream.Txn, rs []stream.Record) error {
						if turns++; turns%5 == 0 && turns <= 30 {
							// without a limit, each failure would occur before the recovery from the previous one
							rig.Failing(eng, sim, where, kind)
							go func() {
								time.Sleep(3 * time.Second)
								sim.Inject(nil)
							}()
						}
						return forwardRecords(ctx, tx, rs)
					})
					time.Sleep(time.Hour)
					select {
					case err := <-r.ended:
						t.Errorf("Process ends: %v", err)
						r = start(t, eng, processConfig("x"), forwardRecords)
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

// Process returns promptly if its context ends while a commit waits for the disk, and leaves nothing half done. The
// next Process forwards the unfinished records once (E5).
func TestProcessEndsInCommit(t *testing.T) {
	for _, after := range []time.Duration{time.Millisecond, 2 * time.Second, 2 * time.Minute} {
		t.Run(after.String(), func(t *testing.T) {
			rig.OnSlowDisk(t, 1, func(t *testing.T, d *rig.SlowDisk, eng *stream.Engine) {
				createProcessTopics(t, eng, 1, 20)
				kit.Must(rig.NewProducer(t, eng, stream.ProducerConfig{}).ProduceSync(t.Context(), &stream.Record{Topic: "a"}))(t)
				turns := 0
				release := func() {}
				defer func() { release() }()
				r := start(t, eng, processConfig("x"), func(ctx context.Context, tx stream.Txn, rs []stream.Record) error {
					if turns++; turns == 2 {
						release = d.Hang()
					}
					return forwardRecords(ctx, tx, rs)
				})
				kit.Advance(after)
				if turns < 2 { // more if the waiting transaction times out
					t.Errorf("%d turns", turns)
				}
				began := time.Now()
				r.cancel()
				kit.Is(t, <-r.ended, context.Canceled)
				if took := time.Since(began); took > time.Minute {
					t.Errorf("Process ends after %v", took)
				}
				release()
				r = start(t, eng, processConfig("x"), forwardRecords)
				time.Sleep(10 * time.Minute)
				r.stop(t)
				wantOnce(t, eng, 1, 20)
			})
		})
	}
}

// A transaction that fn retains is unusable after its iteration, however that ended.
func TestTxnOfProcessIsDoneAfterItsTurn(t *testing.T) {
	streamtest.Run(t, func(t *testing.T, eng *stream.Engine) {
		createProcessTopics(t, eng, 1, 20)
		var kept []stream.Txn
		r := start(t, eng, processConfig("x"), func(ctx context.Context, tx stream.Txn, rs []stream.Record) error {
			if kept = append(kept, tx); len(kept) == 2 {
				return stream.ErrTimeout
			}
			return forwardRecords(ctx, tx, rs)
		})
		kit.Advance(time.Minute)
		r.stop(t)
		kit.Eq(t, "turns", len(kept), 4)
		for _, tx := range kept {
			_, err := tx.ProduceSync(t.Context(), &stream.Record{Topic: "out"})
			kit.Is(t, err, stream.ErrTxnDone)
			kit.Is(t, tx.SendOffsets(t.Context(), rig.NoMember, rig.OffsetAt(rig.TP("in", 0), 0)), stream.ErrTxnDone)
		}
		wantOnce(t, eng, 1, 20)
	})
}

// processHistories is the number of random histories of TestProcessesShareAGroup.
func processHistories() int { return kit.Rounds(4, 40) }

// Three Process loops with separate transactional ids share a group with members that join and leave. While records are
// written, the loops restart, are fenced or evicted, return errors, time out and have their transactions aborted.
// Read-committed consumers must see each input forwarded exactly once and in order, and the group must commit all input
// (E5).
func TestProcessesShareAGroup(t *testing.T) {
	kit.Slow(t)
	histories := processHistories()
	rnd := kit.Rand(t)
	for i := range histories {
		seed := rnd.Uint64()
		if kit.SeedOr(0) != 0 && histories == 1 { // replay of a failed seed
			seed = kit.SeedOr(0)
		}
		streamtest.Run(t, func(t *testing.T, eng *stream.Engine) {
			shareAGroup(t, eng, rand.New(rand.NewPCG(seed, 5)))
		})
		if t.Failed() {
			t.Fatalf("history %d (repeat with -args -seed=%d -scale=0)", i, seed)
		}
	}
}

func shareAGroup(t *testing.T, eng *stream.Engine, r *rand.Rand) {
	parts := 1 + r.IntN(4)
	n := 20
	createProcessTopics(t, eng, parts, n)
	boom := errors.New("boom")
	var turns atomic.Int64
	loops := make([]*runningProcess, 3)
	begin := func(i int) {
		c := processConfig(fmt.Sprint("x", i))
		c.MaxRecords = 1 + r.IntN(9)
		c.Producer.TransactionTimeout = 20 * time.Second
		c.Consumer.MaxPollInterval = time.Minute
		if r.IntN(3) == 0 {
			c.Consumer.Assignors = []stream.Assignor{stream.CooperativeStickyAssignor()}
		}
		own := rand.New(rand.NewPCG(r.Uint64(), 6))
		loops[i] = start(t, eng, c, func(ctx context.Context, tx stream.Txn, rs []stream.Record) error {
			turns.Add(1)
			trouble := own.IntN(40)
			if trouble == 0 {
				time.Sleep(time.Duration(own.IntN(100)) * time.Second)
			}
			if err := forwardRecords(ctx, tx, rs); err != nil {
				return err
			}
			time.Sleep(time.Duration(own.IntN(300)) * time.Millisecond)
			switch trouble {
			case 1:
				time.Sleep(time.Duration(own.IntN(100)) * time.Second)
			case 2:
				return boom
			case 3:
				return fmt.Errorf("busy: %w", stream.ErrTimeout)
			}
			return nil
		})
	}
	for i := range loops {
		begin(i)
	}
	var others []stream.Consumer
	for range 30 {
		time.Sleep(time.Duration(r.IntN(3000)) * time.Millisecond)
		i := r.IntN(len(loops))
		for k, l := range loops { // restart the loops that have ended
			select {
			case err := <-l.ended:
				if !errors.Is(err, boom) && !errors.Is(err, stream.ErrFenced) && !errors.Is(err, context.Canceled) {
					t.Errorf("Process ends: %v", err)
				}
				begin(k)
			default:
			}
		}
		switch r.IntN(9) {
		case 0:
			loops[i].cancel()
		case 1:
			kit.Check(t, rig.TxnProducer(t, eng, fmt.Sprint("x", i)).Close(t.Context()))
		case 2:
			c := rig.NewConsumer(t, eng, stream.ConsumerConfig{
				Group: "g", Topics: []string{"in"}, Reset: stream.ResetEarliest, ManualCommit: true, MaxPollInterval: time.Minute,
			})
			if _, err := c.Poll(t.Context(), 1); err != nil {
				t.Error(err)
			}
			others = append(others, c) // until it is evicted, or closes
		case 3:
			if len(others) > 0 {
				kit.Check(t, others[0].Close(t.Context()))
				others = others[1:]
			}
		case 4:
			for _, info := range kit.Must(eng.Admin().Transactions(t.Context()))(t) {
				if len(info.Partitions) > 0 {
					err := eng.Admin().AbortTransaction(t.Context(), info.Partitions[0], info.ProducerID)
					if err != nil && !errors.Is(err, stream.ErrNoTxn) && !errors.Is(err, stream.ErrInvalidTxnState) {
						t.Error(err)
					}
				}
			}
		case 5, 6:
			for p := range parts {
				rig.Fill(t, eng, rig.TP("in", int32(p)), p*1000+n, p*1000+n+10)
			}
			n += 10
		}
	}
	for _, g := range others {
		kit.Check(t, g.Close(t.Context()))
	}
	for range 20 { // to its end
		time.Sleep(5 * time.Minute)
		for k, l := range loops {
			select {
			case <-l.ended:
				begin(k)
			default:
			}
		}
	}
	for _, l := range loops {
		l.cancel()
		err := <-l.ended
		if !errors.Is(err, context.Canceled) && !errors.Is(err, boom) {
			t.Error(err)
		}
	}
	wantOnce(t, eng, parts, n)
	if turns.Load() == 0 {
		t.Error("nothing has been done")
	}
}

// The function owns its slice of records. However it changes the slice, even before an error, the group commits all
// records once, and an abort rewinds to the first (D5).
func TestProcessWhoseFunctionChangesItsRecords(t *testing.T) {
	kit.Slow(t)
	for name, change := range map[string]func(rs []stream.Record){
		"sorts":  slices.Reverse[[]stream.Record],
		"clears": func(rs []stream.Record) { clear(rs) },
	} {
		t.Run(name, func(t *testing.T) {
			eng, err := stream.OpenMemory(nil)
			kit.Check(t, err)
			defer eng.Close()
			rig.Create(t, eng, "in", 2)
			rig.Create(t, eng, "a", 1)
			in := rig.NewProducer(t, eng, stream.ProducerConfig{Partitioner: stream.ManualPartitioner()})
			for i := range 20 {
				kit.Must(in.ProduceSync(t.Context(), &stream.Record{
					Topic: "in", Partition: int32(i % 2), Value: []byte(fmt.Sprint(i)),
				}))(t)
			}
			turns := 0
			ctx, cancel := context.WithCancel(t.Context())
			defer cancel()
			err = eng.Process(ctx, stream.ProcessConfig{
				Producer: stream.ProducerConfig{TransactionalID: "x"}, MaxRecords: 5,
				Consumer: stream.ConsumerConfig{Group: "g", Topics: []string{"in"}, Reset: stream.ResetEarliest, MaxWait: -1},
			}, func(ctx context.Context, tx stream.Txn, rs []stream.Record) error {
				var vs []stream.Record
				for _, r := range rs {
					vs = append(vs, stream.Record{Topic: "a", Value: slices.Clone(r.Value)})
				}
				change(rs)
				if _, err := tx.ProduceAll(ctx, vs, nil); err != nil {
					return err
				}
				if turns++; turns == 2 {
					return fmt.Errorf("%w: on purpose", stream.ErrDiskFull) // it is retried
				}
				if turns == 5 {
					cancel()
				}
				return nil
			})
			kit.Is(t, err, context.Canceled)
			got := map[string]int{}
			for _, v := range rig.Drained(t, rig.Reader(t, eng, stream.ReadCommitted)) {
				got[v]++
			}
			committed := int64(0)
			for _, g := range kit.Must(eng.Admin().Groups(t.Context(), "g"))(t) {
				for _, o := range g.Offsets {
					committed += o.Offset
				}
			}
			if int64(len(got)) != committed || committed < 15 {
				t.Errorf("%d records have come out, %d are committed: %v", len(got), committed, got)
			}
			for v, n := range got {
				if n != 1 {
					t.Errorf("%s has come out %d times", v, n)
				}
			}
		})
	}
}

// Process resumes an input partition that failed a poll and has recovered (E5). Polls skip it until then.
func TestProcessResumesARecoveredPartition(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		sim := vfs.NewSim(1)
		eng := kit.Must(stream.Open("/data", internals.OnFS(sim, stream.Options{MinFree: -1})))(t)
		defer func() { rig.Report(t, eng.Close()) }()
		createProcessTopics(t, eng, 2, 10)
		kit.Check(t, eng.Close())
		eng = kit.Must(stream.Open("/data", internals.OnFS(sim, stream.Options{MinFree: -1})))(t)
		rig.Failing(eng, sim, "topics/in-0", vfs.OpRead) // its log cannot be opened
		r := start(t, eng, processConfig("x"), forwardRecords)
		time.Sleep(5 * time.Second)
		kit.Eq(t, "state of the unreadable partition", rig.Health(t, eng, rig.TP("in", 0)).State, stream.PartitionFailed)
		sim.Inject(nil)
		time.Sleep(time.Minute)
		r.stop(t)
		kit.Eq(t, "committed offset a minute after the partition recovered", rig.OffsetOf(t, eng, rig.TP("in", 0)), 10)
		wantOnce(t, eng, 2, 10)
	})
}

// The backoff of Process doubles up to a second, and a committed transaction resets it.
func TestProcessBackoff(t *testing.T) {
	streamtest.Run(t, func(t *testing.T, eng *stream.Engine) {
		createProcessTopics(t, eng, 1, 10) // two transactions
		var calls []time.Time
		r := start(t, eng, processConfig("x"), func(ctx context.Context, tx stream.Txn, rs []stream.Record) error {
			calls = append(calls, time.Now())
			if n := len(calls); n == 7 || n == 10 {
				return forwardRecords(ctx, tx, rs)
			}
			return stream.ErrTimeout
		})
		time.Sleep(time.Minute)
		r.stop(t)
		var pauses []int64
		for i := 1; i < len(calls); i++ {
			pauses = append(pauses, calls[i].Sub(calls[i-1]).Milliseconds())
		}
		kit.Eq(t, "pauses in ms after six failures, a commit and two failures",
			pauses, []int64{100, 200, 400, 800, 1000, 1000, 0, 100, 200})
		wantOnce(t, eng, 1, 10)
	})
}

// Process repeats a commit of unknown outcome until it knows the outcome (E5). The commit is the last one, so no later
// transaction can make up for it.
func TestProcessResolvesAnUnknownCommit(t *testing.T) {
	for name, kind := range map[string]vfs.OpKind{"lost": vfs.OpWrite, "stored": vfs.OpSync} {
		t.Run(name, func(t *testing.T) {
			rig.OnSlowDisk(t, 1, func(t *testing.T, d *rig.SlowDisk, eng *stream.Engine) {
				createProcessTopics(t, eng, 1, 10) // two transactions
				calls := 0
				fn := func(ctx context.Context, tx stream.Txn, rs []stream.Record) error {
					if calls++; calls == 2 {
						rig.Failing(eng, d.Sim, "/meta/", kind)
					}
					return forwardRecords(ctx, tx, rs)
				}
				r := start(t, eng, processConfig("x"), fn)
				time.Sleep(3 * time.Second)
				d.Inject(nil)
				time.Sleep(time.Minute)
				r.stop(t)
				kit.Eq(t, "committed offset after the store recovered", rig.OffsetOf(t, eng, rig.TP("in", 0)), 10)
				kit.Eq(t, "calls", calls, 2)
				wantOnce(t, eng, 1, 10)
			})
		})
	}
}

// Process returns ErrUnknownTopic when an output topic has been deleted. It does not retry, though the error is
// retriable, and it does not commit the input.
func TestProcessEndsWhenAnOutputTopicIsDeleted(t *testing.T) {
	for name, topic := range map[string]string{"Produce": "out", "ProduceSync": "half"} {
		t.Run(name, func(t *testing.T) {
			streamtest.Run(t, func(t *testing.T, eng *stream.Engine) {
				createProcessTopics(t, eng, 1, 10)
				calls := 0
				fn := func(ctx context.Context, tx stream.Txn, rs []stream.Record) error {
					switch calls++; calls {
					case 2:
						kit.Check(t, eng.Admin().DeleteTopic(ctx, topic))
					case 3:
						return errors.New("retried although the output topic is gone")
					}
					return forwardRecords(ctx, tx, rs)
				}
				ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
				defer cancel()
				kit.Is(t, eng.Process(ctx, processConfig("x"), fn), stream.ErrUnknownTopic)
				kit.Eq(t, "committed offset", rig.OffsetOf(t, eng, rig.TP("in", 0)), 7)
			})
		})
	}
}

// A missing topic ends Process immediately, with any send method.
func TestProcessIntoATopicThatIsNotThere(t *testing.T) {
	rig.InBubble(t, nil, func(t *testing.T, _ *vfs.Sim, eng *stream.Engine, _ *rig.States) {
		createProcessTopics(t, eng, 1, 5)
		for _, waits := range []bool{true, false} {
			calls := 0
			kit.Is(t, eng.Process(t.Context(), processConfig("p"),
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

// The outcome that OnTxnEnd hears is the true one, also if the context ends while a commit's outcome is unknown (D5).
func TestProcessResolvesUnknownOutcomes(t *testing.T) {
	for applied, want := range map[bool]stream.TxnOutcome{true: stream.TxnCommitted, false: stream.TxnAborted} {
		streamtest.Run(t, func(t *testing.T, eng *stream.Engine) {
			streamtest.Produce(t, eng, "a", "1")
			rig.Create(t, eng, "out", 1)
			streamtest.UnknownNextCommit(t, eng, applied)
			ctx, cancel := context.WithTimeout(t.Context(), 50*time.Millisecond) // before the commit is tried again
			defer cancel()
			var outcomes []stream.TxnOutcome
			err := eng.Process(ctx, stream.ProcessConfig{
				Producer: stream.ProducerConfig{TransactionalID: "x"},
				Consumer: stream.ConsumerConfig{Group: "g", Topics: []string{"a"}, Reset: stream.ResetEarliest},
				OnTxnEnd: func(o stream.TxnOutcome) { outcomes = append(outcomes, o) },
			}, func(ctx context.Context, tx stream.Txn, _ []stream.Record) error {
				tx.Produce(ctx, &stream.Record{Topic: "out"}, nil)
				return nil
			})
			kit.Is(t, err, context.DeadlineExceeded)
			kit.Eq(t, "outcomes", outcomes, []stream.TxnOutcome{want})
			kit.Eq(t, "there is output", len(streamtest.ReadAll(t, eng, "out")) == 1, applied)
		})
	}
}
