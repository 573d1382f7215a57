package engine_test

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"math"
	"slices"
	"strings"
	"sync"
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

// stallRig is an engine with the topic "t", whose disk can stall.
type stallRig struct {
	*testing.T
	eng *stream.Engine
	log kit.Log
}

func withStallRig(t *testing.T, fn func(r *stallRig)) {
	synctest.Test(t, func(t *testing.T) {
		r := &stallRig{T: t}
		r.eng = streamtest.New(t, streamtest.WithOptions(stream.Options{Logger: slog.New(slog.NewTextHandler(&r.log, nil))}))
		rig.Create(t, r.eng, "t", 1)
		fn(r)
	})
}

// stall has the disk stall from now on.
func (r *stallRig) stall(d time.Duration) (lift func()) {
	p := rig.NewProducer(r, r.eng, stream.ProducerConfig{})
	streamtest.CreateTopic(r, r.eng, "other", 1)
	lift = streamtest.SlowNextSync(r, r.eng, "", d)
	p.Produce(r.Context(), &stream.Record{Topic: "other"}, func(stream.Receipt, error) {})
	kit.Advance(10 * time.Millisecond)
	return lift
}

// write appends records that are visible at once.
func (r *stallRig) write(p stream.Producer, n int) {
	for range n {
		kit.Must(p.ProduceSync(r.Context(), &stream.Record{Topic: "t", Acks: stream.AcksWritten}))(r)
	}
}

func (r *stallRig) committed() int64 { return rig.GroupOf(r, r.eng).Offsets[rig.TP("t", 0)].Offset }

func TestStallIsShownWhileItLasts(t *testing.T) {
	withStallRig(t, func(r *stallRig) {
		rig.Poll(r, rig.NewConsumer(r, r.eng, stream.ConsumerConfig{Group: "g", Topics: []string{"t"}}), 1)
		kit.Must(r.eng.NewQueue(r.Context(), stream.QueueConfig{Group: "q", Topics: []string{"t"}}))(r)
		wantShown := func(state stream.PartitionState, stall, total float64) {
			r.Helper()
			began := time.Now()
			for _, h := range kit.Must(r.eng.Admin().Health(r.Context()))(r) {
				kit.Eq(r, "state", h.State, state)
			}
			for _, name := range []string{"g", "q"} {
				text := fmt.Sprint(kit.Must(r.eng.Admin().Explain(r.Context(), name))(r))
				kit.Eq(r, text, strings.Contains(text, "t-0: the disk has not answered for"), stall > 0)
			}
			m := r.eng.Metrics()
			kit.Check(r, m.Err)
			kit.Eq(r, "partitions", m.PartitionStates[state], 2)
			shown := rig.Exposition(r.T, m)
			kit.Eq(r, "stall", math.Round(shown["runnel_disk_stall_seconds"]), stall)
			kit.Eq(r, "all stalls", math.Round(shown["runnel_disk_stalled_seconds_total"]), total)
			kit.Eq(r, "time to answer", time.Since(began), 0)
		}
		p := rig.NewProducer(r, r.eng, stream.ProducerConfig{})
		r.stall(time.Minute)
		kit.Advance(4 * time.Second)
		r.write(p, 1)
		wantShown(stream.PartitionOK, 0, 0)
		kit.Advance(26 * time.Second)
		wantShown(stream.PartitionStalled, 30, 30)
		kit.Advance(time.Hour)
		wantShown(stream.PartitionOK, 0, 60)
		kit.Eq(r, "lines", []int{r.log.Count("disk is stalled"), r.log.Count("disk answers again")}, []int{1, 1})
	})
}

// Each call that waits for a sync returns when its context ends, and so does the same call behind it.
func TestCallsReturnDuringAStall(t *testing.T) {
	calls := func(c *syncedClients, ctx context.Context) map[string]func() error {
		all := c.promisingCalls(ctx)
		delete(all, "Produce") // these two return at once, and their callbacks tell the outcome
		delete(all, "CommitAsync")
		all["NewProducer"] = func() error { return errOnly(c.NewProducer(ctx, stream.ProducerConfig{Name: "p"})) }
		all["NewProducer of transactions"] = func() error { return errOnly(c.NewProducer(ctx, stream.ProducerConfig{TransactionalID: "y"})) }
		all["NewConsumer"] = func() error {
			return errOnly(c.NewConsumer(ctx, stream.ConsumerConfig{Group: "h", Topics: []string{"t"}}))
		}
		all["Txn.Abort"] = func() error { return c.txn.Abort(ctx) }
		return all
	}
	for name := range calls(&syncedClients{syncedMachine: &syncedMachine{}}, t.Context()) {
		t.Run(name, func(t *testing.T) {
			withStallRig(t, func(r *stallRig) {
				c := (&syncedMachine{Engine: r.eng, t: r.T}).clients()
				rig.Finish(c.consumer)
				r.stall(time.Minute)
				for round := range 2 {
					ctx, cancel := context.WithTimeout(r.Context(), time.Second)
					began := time.Now()
					err := calls(c, ctx)[name]()
					cancel()
					if took := time.Since(began); took > 2*time.Second {
						r.Fatalf("call %d has taken %v: %v", round, took, err)
					}
					if round == 0 {
						kit.Is(r, err, context.DeadlineExceeded)
						looksFirst := name == "Signal" || name == "Cancel" // for its job among the unsynced records
						kit.Eq(r, "the outcome is unknown", errors.Is(err, stream.ErrOutcomeUnknown), !looksFirst)
					}
				}
				_ = r.eng.Close() // it returns, though its clients may run out of CloseTimeout
			})
		})
	}
}

// A deferred Close after a signal has an ended context, and may be the first call to meet the stall.
func TestCloseWithAnEndedContextDuringAStall(t *testing.T) {
	withStallRig(t, func(r *stallRig) {
		c := rig.NewConsumer(r, r.eng, stream.ConsumerConfig{Group: "g", Topics: []string{"t"}})
		rig.Poll(r, c, 1)
		streamtest.SlowNextSync(r, r.eng, "", time.Minute)
		ended, cancel := context.WithCancel(r.Context())
		cancel()
		began := time.Now()
		_ = c.Close(ended) // its commit may still take effect
		kit.Eq(r, "wait", time.Since(began).Truncate(time.Second), 5*time.Second)
	})
}

// A caller that repeats a Commit of unknown outcome learns the outcome.
func TestCommitIsRepeatedAfterAStall(t *testing.T) {
	withStallRig(t, func(r *stallRig) {
		p := rig.TxnProducer(r, r.eng, "x")
		tx := rig.Begin(r, p)
		rig.Put(r, tx, rig.TP("t", 0), "once")
		r.stall(10 * time.Minute)
		brief, cancel := context.WithTimeout(r.Context(), time.Second)
		defer cancel()
		kit.Is(r, tx.Commit(brief), stream.ErrOutcomeUnknown)
		kit.Check(r, tx.Commit(r.Context()))
		kit.Eq(r, "committed", rig.Seen(r, r.eng, stream.ReadCommitted, rig.TP("t", 0)), []string{"once"})
		rig.WantNextTxnCommits(r, r.eng, p, rig.TP("t", 0))
	})
}

// Leases, members and transactions outlast a stall of many times their limits. Afterwards they have the time that was left.
func TestNothingExpiresForAStall(t *testing.T) {
	withStallRig(t, func(r *stallRig) {
		ctx := r.Context()
		streamtest.Produce(r, r.eng, "t", "kept", "left")
		q := kit.Must(r.eng.NewQueue(ctx, stream.QueueConfig{Group: "q", Topics: []string{"t"}, Lease: 10 * time.Second}))(r)
		jobs := kit.Must(q.Receive(ctx, 2))(r)
		c := rig.NewConsumer(r, r.eng, stream.ConsumerConfig{Group: "g", Topics: []string{"t"}, MaxPollInterval: 10 * time.Second})
		rig.Poll(r, c, 2)
		var txns []stream.Txn
		for _, id := range []string{"kept", "left"} {
			p := rig.NewProducer(r, r.eng, stream.ProducerConfig{TransactionalID: id, TransactionTimeout: 10 * time.Second})
			txns = append(txns, rig.Begin(r, p))
			rig.Put(r, txns[len(txns)-1], rig.TP("t", 0), id)
		}
		wantAlive := func(jobs int64, members, txns int) {
			r.Helper()
			m := r.eng.Metrics()
			open := slices.DeleteFunc(kit.Must(r.eng.Admin().Transactions(ctx))(r), func(i stream.TxnInfo) bool { return i.State != "Ongoing" })
			kit.Eq(r, "jobs, members and transactions", fmt.Sprint(m.Queues["q"].InWork, m.Groups["g"].Members, len(open)),
				fmt.Sprint(jobs, members, txns))
		}

		kit.Advance(5 * time.Second)
		r.stall(time.Minute)
		kit.Advance(time.Minute + 4*time.Second)
		wantAlive(2, 1, 2)
		kit.Check(r, errors.Join(q.Accept(ctx, jobs[0]), txns[0].Commit(ctx)))
		kit.Advance(3 * time.Second)
		wantAlive(0, 0, 0)
	})
}

// A function of Process that waits for a stalled disk is not repeated with fewer records.
func TestProcessOutlastsAStall(t *testing.T) {
	withStallRig(t, func(r *stallRig) {
		streamtest.Produce(r, r.eng, "t", "a", "b")
		streamtest.CreateTopic(r, r.eng, "out", 1)
		c := stream.ProcessConfig{
			Producer: stream.ProducerConfig{TransactionalID: "x"}, Consumer: stream.ConsumerConfig{Group: "g", Topics: []string{"t"}},
		}
		var calls atomic.Int64
		streamtest.Go(r, func(ctx context.Context) error {
			return r.eng.Process(ctx, c, func(ctx context.Context, tx stream.Txn, rs []stream.Record) error {
				calls.Add(int64(len(rs)))
				tx.Produce(ctx, &stream.Record{Topic: "out"}, nil)
				time.Sleep(time.Second)
				return r.eng.Admin().AlterTopic(ctx, "out", map[string]string{"retention.ms": "9999999"})
			})
		})
		synctest.Wait()
		r.stall(10 * time.Minute)
		kit.Advance(11 * time.Minute)
		kit.Eq(r, "calls for two records", calls.Load(), 2)
		kit.Eq(r, "committed", r.committed(), 2)
	})
}

// commitLog notes the offsets that OnCommit gets. It has no lock, since a polling goroutine makes all calls.
type commitLog []int64

func (*commitLog) OnConsume([]stream.Record)   {}
func (l *commitLog) OnCommit(o stream.Offsets) { *l = append(*l, o[rig.TP("t", 0)].Offset) }

// Records are delivered while an automatic commit waits. One commit runs at a time, and no later commit overtakes it.
func TestPollsGoOnBesideAnAutomaticCommit(t *testing.T) {
	withStallRig(t, func(r *stallRig) {
		var commits commitLog
		p := rig.NewProducer(r, r.eng, stream.ProducerConfig{})
		c := rig.NewConsumer(r, r.eng, stream.ConsumerConfig{
			Group: "g", Topics: []string{"t"}, CommitInterval: time.Second, Interceptors: []stream.ConsumerInterceptor{&commits},
		})
		r.write(p, 2)
		rig.Poll(r, c, 2)
		commits = nil // that of its start
		r.stall(time.Minute)
		for range 20 {
			kit.Advance(2 * time.Second)
			r.write(p, 1)
			rig.WantDuration(r.T, "poll", 0, func() { kit.Eq(r, "records", len(rig.Poll(r, c, 1)), 1) })
		}
		kit.Eq(r, "commits during the stall", len(commits), 0)
		kit.Check(r, c.CommitOffsets(r.Context(), rig.OffsetAt(rig.TP("t", 0), 1)))
		kit.Eq(r, "committed", r.committed(), 1)
		rig.Poll(r, c, 1)
		kit.Eq(r, "commits", commits, commitLog{2, 1, 22})
	})
}

// OnCommit gets commits in their order, also if the callback of an earlier commit is slow.
func TestOnCommitKeepsTheOrderBehindACallback(t *testing.T) {
	withStallRig(t, func(r *stallRig) {
		var commits commitLog
		c := rig.NewConsumer(r, r.eng, stream.ConsumerConfig{
			Group: "g", Topics: []string{"t"}, CommitInterval: time.Second, Interceptors: []stream.ConsumerInterceptor{&commits},
		})
		r.write(rig.NewProducer(r, r.eng, stream.ProducerConfig{}), 10)
		rig.Poll(r, c, 10)
		commits = nil // that of its start
		r.stall(10 * time.Second)
		c.CommitAsync(rig.OffsetAt(rig.TP("t", 0), 1), func(stream.Offsets, error) { time.Sleep(time.Second) })
		c.CommitAsync(rig.OffsetAt(rig.TP("t", 0), 2), nil)
		kit.Advance(2 * time.Second)
		rig.Poll(r, c, 1)
		kit.Advance(time.Minute)
		rig.Poll(r, c, 1)
		kit.Eq(r, "commits", commits, commitLog{1, 2, 10})
	})
}

// A loop that has fallen asleep during a stall commits the rest when the stall ends.
func TestIdleLoopCommitsAfterAStall(t *testing.T) {
	withStallRig(t, func(r *stallRig) {
		p := rig.NewProducer(r, r.eng, stream.ProducerConfig{})
		c := rig.NewConsumer(r, r.eng, stream.ConsumerConfig{Group: "g", Topics: []string{"t"}})
		streamtest.Go(r, func(ctx context.Context) error {
			for range c.Records(ctx) {
			}
			return nil
		})
		synctest.Wait()
		r.stall(time.Minute)
		for range 2 {
			r.write(p, 1)
			kit.Advance(10 * time.Second)
		}
		kit.Advance(41 * time.Second)
		kit.Eq(r, "committed", r.committed(), 2)
	})
}

// An automatic commit that is still waiting does not undo the offsets of a later transaction.
func TestAutomaticCommitDoesNotOvertakeATransaction(t *testing.T) {
	withStallRig(t, func(r *stallRig) {
		p := rig.NewProducer(r, r.eng, stream.ProducerConfig{})
		c := rig.NewConsumer(r, r.eng, stream.ConsumerConfig{Group: "g", Topics: []string{"t"}, CommitInterval: time.Second})
		tx := rig.Begin(r, rig.TxnProducer(r, r.eng, "x"))
		r.write(p, 3)
		rig.Poll(r, c, 1)
		r.stall(time.Minute)
		c.CommitAsync(rig.OffsetAt(rig.TP("t", 0), 0), nil) // the automatic commit has to wait behind it
		kit.Advance(2 * time.Second)
		rig.Poll(r, c, 2)
		began := time.Now()
		kit.Check(r, tx.SendOffsets(r.Context(), c.Group(), rig.OffsetAt(rig.TP("t", 0), 3)))
		kit.Eq(r, "it has waited for the automatic commit", time.Since(began) > 50*time.Second, true)
		kit.Check(r, tx.Commit(r.Context()))
		kit.Eq(r, "committed", r.committed(), 3)
	})
}

// Callers that share syncs do not wait for each other for longer because one sync was slow.
func TestSyncsResumeAtOnceAfterAStall(t *testing.T) {
	withStallRig(t, func(r *stallRig) {
		p := rig.NewProducer(r, r.eng, stream.ProducerConfig{})
		streamtest.SlowNextSync(r, r.eng, "", 10*time.Second)
		began := time.Now()
		var callers sync.WaitGroup
		for caller := range 8 {
			callers.Go(func() {
				for range 1 + caller {
					rig.Report(r, errOnly(p.ProduceSync(r.Context(), &stream.Record{Topic: "t"})))
				}
			})
		}
		callers.Wait()
		kit.Eq(r, "time", time.Since(began).Truncate(time.Second), 10*time.Second)
	})
}

// The first append to a partition creates its files, with syncs. It does not hold up its caller either, nor the callers behind it.
func TestFirstAppendReturnsDuringAStall(t *testing.T) {
	for _, name := range []string{"ProduceSync", "ProduceAll"} {
		synctest.Test(t, func(t *testing.T) {
			disk := vfs.NewSim(1)
			eng := kit.Must(stream.Open("/data", internals.OnFS(disk, stream.Options{MinFree: -1})))(t)
			rig.Create(t, eng, "t", 1)
			c := &syncedClients{syncedMachine: &syncedMachine{Engine: eng}, producer: rig.NewProducer(t, eng, stream.ProducerConfig{})}
			until := time.Now().Add(time.Minute)
			disk.DelaySyncs(func() { time.Sleep(time.Until(until)) })
			for _, name := range []string{name, "ProduceAll"} {
				ctx, cancel := context.WithTimeout(t.Context(), time.Second)
				rig.WantDuration(t, name, time.Second, func() { kit.Is(t, c.promisingCalls(ctx)[name](), context.DeadlineExceeded) })
				cancel()
			}
			kit.Advance(time.Minute)
			kit.Check(t, eng.Close())
		})
	}
}
