package state_test

import (
	"context"
	"errors"
	"fmt"
	"runtime"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/job"
	"github.com/runnelmq/runnel/stream/state"
	"github.com/runnelmq/runnel/stream/streamtest"
)

func increment(tx *state.Tx) {
	n, _ := sums.Get(tx, "n")
	sums.Put(tx, "n", n+1)
}

// Wrong settings and wrong calls of Handle are named, and a name that a queue has is refused.
func TestMistakes(t *testing.T) {
	onEngine(t, func(r *rig) {
		for mistake, config := range map[string]state.Config{
			"Name must be":   {Name: "../p"},
			"MaxAttempts is": {Name: "p", MaxAttempts: -1},
			"Address has":    {Name: "p", Address: strings.Repeat("a", 1025)},
			"Producer has":   {Name: "p", Producer: stream.ProducerConfig{TransactionalID: "t"}},
		} {
			_, err := state.New(r.eng, config)
			kit.Says(r, err, stream.ErrInvalidConfig, mistake)
		}
		p := r.start(func(p *state.Processor) {
			summing(p)
			summing(p)
			alarm.Handle(p, nil)
		})
		kit.Contains(r, p.wait().Error(), "input events has a handler already", `the handler of timer "alarm" is nil`)
		kit.Is(r, p.update(increment), stream.ErrInvalidConfig)

		kit.Says(r, r.start(summing).Run(r.Context()), stream.ErrInvalidConfig, "is running already")
		r.config.Name = "jobs"
		kit.Must(job.Open(r.Context(), r.eng, job.Config{Name: "jobs"}))(r)
		kit.Says(r, r.start(summing).wait(), stream.ErrInconsistentProtocol, "needs another Name")
	})
}

// A state topic that could lose records is refused.
func TestStateTopicWithRetention(t *testing.T) {
	everywhere(t, func(r *rig) {
		r.ensure(stateTopic, stream.TopicConfig{Cleanup: stream.CleanupCompactDelete, Retention: day})
		kit.Says(r, r.start(summing).wait(), stream.ErrInvalidConfig, "could lose state to retention")
	})
}

// hesitantClient can delay one transaction by a second. Unlike streamtest.SlowRecord, it also works in front of a cluster.
type hesitantClient struct {
	stream.Client
	delaysNext atomic.Bool
}

type hesitantProducer struct {
	stream.Producer
	client *hesitantClient
}

func (c *hesitantClient) NewProducer(ctx ctxType, config stream.ProducerConfig) (stream.Producer, error) {
	producer, err := c.Client.NewProducer(ctx, config)
	if err != nil {
		return nil, err
	}
	return hesitantProducer{producer, c}, nil
}

func (p hesitantProducer) Begin(ctx ctxType) (stream.Txn, error) {
	if p.client.delaysNext.Swap(false) {
		time.Sleep(time.Second)
	}
	return p.Producer.Begin(ctx)
}

// Concurrent updates share transactions, none is lost, and each caller's View sees its own.
func TestConcurrentUpdates(t *testing.T) {
	everywhere(t, func(r *rig) {
		hesitant := &hesitantClient{Client: r.client}
		r.client = hesitant
		p := r.start(summing)
		r.settle()
		hesitant.delaysNext.Store(true)
		end := r.endOf(stateTopic)
		together(32, func(int) { _ = p.update(increment) })
		kit.Eq(r, "at most two transactions of three offsets", r.endOf(stateTopic)-end <= 6, true)

		together(32, func(int) {
			for range 4 {
				var own int64
				err := p.update(func(tx *state.Tx) {
					increment(tx)
					own, _ = sums.Get(tx, "n")
				})
				err = errors.Join(err, p.View(r.Context(), func(v *state.View) error {
					if n, _ := sums.Get(v, "n"); n < own {
						return fmt.Errorf("a View sees %d after an Update to %d", n, own)
					}
					return nil
				}))
				if err != nil {
					r.Error(err)
				}
			}
		})
		p.wantSums("n:160")
	})
}

// An Update does not return its own error while what it has read may still be undone.
func TestUpdateReturnsOnlyWhatIsCommitted(t *testing.T) {
	onEngine(t, func(r *rig) {
		p := r.start(summing)
		r.settle()
		streamtest.SlowRecord(r, r.eng, stateTopic, 1, time.Second)
		go func() { _ = p.update(increment) }()
		kit.Advance(time.Millisecond)
		p.wantSums("")

		kit.Is(r, p.Update(r.Context(), func(_ ctxType, tx *state.Tx) error {
			if _, exists := sums.Get(tx, "n"); exists {
				return errBroken
			}
			return nil
		}), errBroken)
		p.wantSums("n:1")
	})
}

// An Update whose context ends during its commit says that its outcome is unknown, and one that never ran does not.
func TestUpdateAndItsContext(t *testing.T) {
	onEngine(t, func(r *rig) {
		p := r.start(summing)
		r.settle()
		streamtest.SlowRecord(r, r.eng, stateTopic, 1, 10*time.Second)
		ctx, cancel := context.WithTimeout(r.Context(), time.Second)
		defer cancel()
		update := func(_ ctxType, tx *state.Tx) error {
			increment(tx)
			return nil
		}
		kit.Is(r, p.Update(ctx, update), context.DeadlineExceeded, stream.ErrOutcomeUnknown)
		kit.Eq(r, "the error", p.Update(ctx, update), context.DeadlineExceeded)
		r.settle()
		p.wantSums("n:1")
	})
}

// Whatever happens to a commit, an Update that returns nil counts once, and so does each record.
func TestFailedCommits(t *testing.T) {
	onEngine(t, func(r *rig) {
		p := r.start(summing)
		faults := []func() func(){
			func() func() { return streamtest.FailNextCommit(r, r.eng) },
			func() func() { return streamtest.UnknownNextCommit(r, r.eng, true) },
			func() func() { return streamtest.UnknownNextCommit(r, r.eng, false) },
			func() func() { return streamtest.UnknownNextWrite(r, r.eng, stateTopic, true) },
			func() func() { return streamtest.FailNextSync(r, r.eng, stateTopic) },
			func() func() { return streamtest.FenceNextTxn(r, r.eng) },
			func() func() { streamtest.Evict(r, r.eng, "p"); return func() {} },
			func() func() { streamtest.Rebalance(r, r.eng, "p"); return func() {} },
		}
		for _, set := range faults {
			for _, work := range []func(){func() { p.mustUpdate(increment) }, func() { r.send("n", 100) }} {
				r.settle()
				lift := set()
				work()
				time.Sleep(time.Minute)
				lift()
			}
		}
		r.settle()
		p.wantSums(fmt.Sprint("n:", 101*len(faults)))
		kit.Check(r, r.metrics().Err)
	})
}

// On a full disk Update fails without an effect, views go on, and no record becomes a dead letter.
func TestFullDisk(t *testing.T) {
	onEngine(t, func(r *rig) {
		r.config.MaxAttempts = 1
		p := r.start(summing)
		r.send("a", 1)
		r.settle()
		p.stop()
		r.send("a", 2)
		lift := streamtest.FillDisk(r, r.eng)
		p = r.start(summing)
		time.Sleep(time.Minute)
		err := p.update(increment)
		kit.Is(r, err, stream.ErrDiskFull)
		kit.Eq(r, "is unknown", errors.Is(err, stream.ErrOutcomeUnknown), false)
		kit.Is(r, r.metrics().Err, stream.ErrDiskFull)
		p.wantSums("a:1")

		lift()
		p.mustUpdate(increment)
		r.settle()
		p.wantSums("a:3 n:1")
		kit.Eq(r, "dead letters", r.metrics().Dead, 0)
	})
}

// An output that is offline holds the input, but not the updates that do not need it.
func TestUpdatesGoOnWithoutAnOutput(t *testing.T) {
	onEngine(t, func(r *rig) {
		r.config.MaxAttempts = 1
		streamtest.Produce(r, r.eng, "out", "first")
		lift := streamtest.TakeOffline(r, r.eng, "out", 0)
		p := r.start(func(p *state.Processor) {
			events.Handle(p, func(_ ctxType, tx *state.Tx, e record) error {
				out.Produce(tx, "", e.Key)
				return nil
			})
		})
		r.send("a", 1)
		for range 10 {
			time.Sleep(7 * time.Second)
			p.mustUpdate(increment)
		}
		kit.Is(r, p.update(func(tx *state.Tx) { out.Produce(tx, "", "lost") }), stream.ErrTxnAborted)
		lift()
		r.settle()
		p.wantSums("n:10")
		r.wantOut("first", "a")
	})
}

// Behind a backlog of slow records, View and Update answer at once. A slow View holds up no writer, and keeps its instant.
func TestCallersDoNotStarve(t *testing.T) {
	onEngine(t, func(r *rig) {
		r.sendMany(1000, 1)
		p := r.start(func(p *state.Processor) {
			events.Handle(p, func(ctx ctxType, tx *state.Tx, e record) error {
				time.Sleep(time.Second)
				return addToSum(ctx, tx, e)
			})
		})
		time.Sleep(10 * time.Second)
		began := time.Now()
		p.mustUpdate(increment)
		if took := time.Since(began); took > 3*time.Second {
			r.Fatalf("Update has taken %v", took)
		}
		p.view(func(v *state.View) {
			before, _ := sums.Get(v, "k0")
			r.settle()
			after, _ := sums.Get(v, "k0")
			kit.Eq(r, "in one view", fmt.Sprint(before > 5, after == before), "true true")
		})
		p.wantSums("k0:1000 n:1")
	})
}

// A handler that calls the processor gets an error in place of a deadlock, and a panic of an Update is its caller's and leaves nothing.
func TestCallsInsideCalls(t *testing.T) {
	onEngine(t, func(r *rig) {
		p := r.start(summing)
		receipt := r.send("a", 1)
		kit.Check(r, p.Update(r.Context(), func(ctx ctxType, _ *state.Tx) error {
			_, sendErr := events.Send(ctx, p.Processor, "a", event{})
			for _, err := range []error{
				p.View(ctx, func(*state.View) error { return nil }), p.Update(ctx, func(ctxType, *state.Tx) error { return nil }),
				p.Wait(ctx, receipt), p.Erase(ctx, "a"), sendErr,
			} {
				kit.Is(r, err, stream.ErrUnsupported)
			}
			return nil
		}))
		func() {
			defer func() { kit.Eq(r, "panic", recover(), any("boom")) }()
			_ = p.update(func(tx *state.Tx) {
				increment(tx)
				panic("boom")
			})
		}()
		p.mustUpdate(increment)
		r.settle()
		p.wantSums("a:1 n:1")
		kit.Is(r, p.Wait(r.Context(), stream.Receipt{Topic: "other"}), stream.ErrInvalidConfig)
		kit.Is(r, p.Wait(r.Context(), stream.Receipt{Topic: "events", Offset: -1}), stream.ErrInvalidConfig)
	})
}

// A stop commits what is done and no half of a call, even if a handler ends the goroutine. Callers then get Run's error, until it runs
// again.
func TestStopAndRunAgain(t *testing.T) {
	onEngine(t, func(r *rig) {
		r.send("a", 1)
		r.send("exit", 1)
		exits := true
		p := r.start(func(p *state.Processor) {
			events.Handle(p, func(ctx ctxType, tx *state.Tx, e record) error {
				_ = addToSum(ctx, tx, e)
				if e.Key == "exit" && exits {
					runtime.Goexit()
				}
				return nil
			})
		})
		_ = p.wait()
		kit.Contains(r, fmt.Sprint(p.update(increment)), "a handler has ended the goroutine of Run")

		exits = false
		stop := streamtest.Go(r, p.Run)
		kit.Advance(time.Second)
		p.wantSums("a:1 exit:1")
		stop()
		kit.Is(r, p.View(r.Context(), func(*state.View) error { return nil }), context.Canceled)
	})
}

// A standby serves View and Wait, names the owner to Update, and takes over without counting anything twice.
func TestStandby(t *testing.T) {
	everywhere(t, func(r *rig) {
		r.config.Address = "first:80"
		first := r.start(summing)
		first.mustUpdate(increment)
		r.client = r.connect()
		r.config.Address = "second:80"
		second := r.start(summing)

		err := second.update(increment)
		refusal, _ := errors.AsType[*state.NotOwnerError](err)
		kit.Is(r, err, state.ErrNotOwner)
		kit.Eq(r, "address", refusal.Address, "first:80")
		kit.Check(r, second.Wait(r.Context(), r.send("a", 1)))
		second.wantSums("a:1 n:1")
		first.mustUpdate(increment)

		r.sendMany(3000, 1)
		first.stop()
		time.Sleep(15 * time.Second)
		second.mustUpdate(increment)
		r.settle()
		second.wantSums("a:1 k0:3000 n:3")
		m := r.metrics()
		kit.Eq(r, "metrics", fmt.Sprint(m.IsOwner, " ", m.Owner, " ", m.Lag), "true second:80 0")
		kit.Eq(r, "owners", r.log.Count("is the processor's owner"), 2)
	})
}

// An owner that was replaced in the middle of a call commits nothing of it, and becomes a standby.
func TestReplacedOwner(t *testing.T) {
	onEngine(t, func(r *rig) {
		release := make(chan struct{})
		first := r.start(func(p *state.Processor) {
			events.Handle(p, func(ctx ctxType, tx *state.Tx, e record) error {
				<-release
				out.Produce(tx, "", "by the first")
				return addToSum(ctx, tx, e)
			})
		})
		r.settle()
		member := kit.Must(r.eng.Admin().Groups(r.Context(), "p"))(r)[0].Members[0].MemberID
		second := r.start(summing)
		receipt := r.send("a", 1)
		time.Sleep(time.Second)
		streamtest.Evict(r, r.eng, "p", member)
		kit.Check(r, second.Wait(r.Context(), receipt))

		close(release)
		r.settle()
		first.wantSums("a:1")
		kit.Is(r, first.update(increment), state.ErrNotOwner)
		r.wantOut()
	})
}

// Updates that are refused again and again do not starve the input.
func TestRefusedUpdatesLeaveRoom(t *testing.T) {
	everywhere(t, func(r *rig) {
		p := r.start(func(p *state.Processor) {
			events.Handle(p, func(ctx ctxType, tx *state.Tx, e record) error {
				time.Sleep(10 * time.Millisecond)
				return addToSum(ctx, tx, e)
			})
		})
		r.settle()
		r.sendMany(50, 1)
		together(2, func(int) {
			for range 10 {
				if err := p.update(func(tx *state.Tx) { tx.Produce(stream.Record{Topic: "missing"}) }); !errors.Is(err, stream.ErrUnknownTopic) {
					r.Errorf("Update has returned %v", err)
				}
			}
		})
		p.wantSums("k0:50")
	})
}

// A wait that cannot end says why: Run was not called, or an Update waits for itself.
func TestWaitsThatCannotEnd(t *testing.T) {
	onEngine(t, func(r *rig) {
		nothing := func(ctxType, *state.Tx) error { return nil }
		limited := func() context.Context {
			ctx, cancel := context.WithTimeout(r.Context(), 2*time.Minute)
			r.Cleanup(cancel)
			return ctx
		}
		kit.Says(r, kit.Must(state.New(r.eng, r.config))(r).Update(limited(), nothing), context.DeadlineExceeded, "waiting for a call of Run")

		p := r.start(summing)
		kit.Is(r, p.Update(r.Context(), func(ctxType, *state.Tx) error { return p.Update(limited(), nothing) }), context.DeadlineExceeded)
		kit.Contains(r, r.log.String(), `on="an Update"`, "waits for itself")
		kit.Eq(r, "stuck", r.metrics().Stuck, "")
	})
}

// An Update that has lost the log in the middle of its commit says that its outcome is unknown, and does not run again.
func TestUpdateCutOffInItsCommit(t *testing.T) {
	onEngine(t, func(r *rig) {
		r.client = lateCommits{r.eng, func() { r.eng = streamtest.Restart(r, r.eng) }, new(atomic.Bool)}
		p := r.start(summing)
		p.mustUpdate(increment)
		r.client.(lateCommits).isArmed.Store(true)
		kit.Is(r, p.update(increment), stream.ErrOutcomeUnknown)
		kit.Is(r, p.wait(), stream.ErrClosed)
		r.client = r.eng
		r.start(summing).wantSums("n:2")
	})
}

// lateCommits is a client whose next commit, once it is armed, succeeds and then crashes before it returns.
type lateCommits struct {
	stream.Client
	crash   func()
	isArmed *atomic.Bool
}

type lateProducer struct {
	stream.Producer
	client lateCommits
}

type lateTxn struct {
	stream.Txn
	client lateCommits
}

func (c lateCommits) NewProducer(ctx ctxType, config stream.ProducerConfig) (stream.Producer, error) {
	p, err := c.Client.NewProducer(ctx, config)
	return lateProducer{p, c}, err
}

func (p lateProducer) Begin(ctx ctxType) (stream.Txn, error) {
	txn, err := p.Producer.Begin(ctx)
	return lateTxn{txn, p.client}, err
}

func (t lateTxn) Commit(ctx ctxType) error {
	if err := t.Txn.Commit(ctx); err != nil || !t.client.isArmed.Swap(false) {
		return err
	}
	t.client.crash()
	return errors.Join(stream.ErrClosed, stream.ErrOutcomeUnknown)
}

// A View sees an Update that has just returned, also one so large that the cache is still taking it. It runs alone, so that a
// core is free for the View.
func TestViewAfterALargeUpdate(t *testing.T) {
	inBubble(t, false, func(r *rig) {
		p := r.start(summing)
		p.mustUpdate(func(tx *state.Tx) {
			for i := range int64(20_000) {
				sums.Put(tx, state.Number(i), i)
			}
		})
		p.view(func(v *state.View) {
			_, isSeen := sums.Get(v, state.Number(0))
			kit.Eq(r, "is seen", isSeen, true)
		})
	})
}

// Behind a backlog, transactions are short for a while after an Update, since the next one waits for a whole transaction.
func TestShortBatchesAfterAnUpdate(t *testing.T) {
	kit.Slow(t)
	onEngine(t, func(r *rig) {
		r.sendMany(20_000, 1)
		p := r.start(func(p *state.Processor) {
			events.Handle(p, func(ctxType, *state.Tx, record) error {
				time.Sleep(5 * time.Millisecond)
				return nil
			})
		})
		writesInASecond := func() int64 {
			before := r.endOf(stateTopic)
			kit.Advance(time.Second)
			return r.endOf(stateTopic) - before
		}
		usual := writesInASecond()
		p.mustUpdate(func(tx *state.Tx) { sums.Put(tx, "a", 1) })
		kit.Eq(r, "shorter", writesInASecond() > 3*usual, true)
		kit.Advance(time.Minute)
		kit.Eq(r, "as usual again", writesInASecond() < 2*usual, true)
	})
}
