package streamtest_test

import (
	"context"
	"errors"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/streamtest"
)

// A failed commit has no effect, and can be repeated. A lifted fault hits nothing.
func TestFailNextCommit(t *testing.T) {
	inBothTimes(t, func(f *fixture) {
		streamtest.Produce(f, f.eng, "in", "a")
		streamtest.FailNextCommit(f, f.eng)
		streamtest.FailNextCommit(f, f.eng)
		streamtest.FailNextCommit(f, f.eng)()
		c, tx := f.member(), f.begin("out", "b")
		f.polls(c, "a")
		for _, err := range []error{c.Commit(f.ctx), tx.Commit(f.ctx)} {
			kit.Is(f, err, stream.ErrMetaFailed)
			kit.Eq(f, "retriable", stream.IsRetriable(err), true)
		}
		kit.Eq(f, "offsets", len(kit.Must(c.Committed(f.ctx))(f)), 0)
		f.holds("out")
		f.ok(errors.Join(c.Commit(f.ctx), tx.Commit(f.ctx)))
		streamtest.WaitCaughtUp(f, f.eng, "g")
		f.holds("out", "b")
	})
}

// After an unknown outcome, a second Commit commits once, and Abort tells what has happened.
func TestUnknownNextCommit(t *testing.T) {
	for _, applied := range []bool{false, true} {
		inBothTimes(t, func(f *fixture) {
			unknown := func(commit func(context.Context) error) {
				streamtest.UnknownNextCommit(f, f.eng, applied)
				kit.Is(f, commit(f.ctx), stream.ErrMetaFailed, stream.ErrOutcomeUnknown)
			}
			streamtest.Produce(f, f.eng, "in", "a")
			c := f.member()
			f.polls(c, "a")
			unknown(c.Commit)
			kit.Eq(f, "committed", kit.Must(c.Committed(f.ctx))(f)[in0].Offset == 1, applied)
			tx := f.begin("out", "b")
			unknown(tx.Commit)
			f.ok(tx.Commit(f.ctx))
			f.holds("out", "b")
			tx = f.begin("out", "c")
			unknown(tx.Commit)
			kit.Eq(f, "too late", errors.Is(tx.Abort(f.ctx), stream.ErrInvalidTxnState), applied)
			kit.Eq(f, "visible", len(streamtest.ReadAll(f, f.eng, "out")) == 2, applied)
		})
	}
}

// A fenced transaction leaves nothing, and blocks no reader. A commit of offsets does not use up the fault.
func TestFenceNextTxn(t *testing.T) {
	inBothTimes(t, func(f *fixture) {
		streamtest.FenceNextTxn(f, f.eng)
		f.ok(f.eng.Admin().SetOffsets(f.ctx, "g", stream.Offsets{in0: {}}))
		tx := f.begin("out", "zombie")
		kit.Is(f, tx.Commit(f.ctx), stream.ErrFenced)
		kit.Is(f, tx.Commit(f.ctx), stream.ErrFenced)
		f.ok(f.begin("out", "a").Commit(f.ctx))
		f.holds("out", "a")
	})
}

// Only the n-th record of the topic is slow, by exactly the delay.
func TestSlowRecordTakesItsTime(t *testing.T) {
	for _, c := range []stream.ProducerConfig{{}, {Acks: stream.AcksWritten}, {Name: "named"}} {
		virtually(t, func(f *fixture) {
			p := f.producer(c)
			streamtest.SlowRecord(f, f.eng, "in", 3, time.Minute)
			streamtest.SlowRecord(f, f.eng, "in", 3, time.Second)
			for _, want := range []time.Duration{0, 0, time.Minute, 0} {
				began := time.Now()
				f.ok(errors.Join(f.send(p, "out", "x"), f.send(p, "in", "x")))
				kit.Eq(f, "delay", time.Since(began), want)
			}
			streamtest.SlowRecord(f, f.eng, "in", 1, time.Hour)
			kit.Is(f, f.send(p, "in", "late"), stream.ErrTimeout)
			f.holds("in", "x", "x", "x", "x")
		})
	}
}

// A slow record keeps its place among those of its producer, and holds up no other producer.
func TestSlowRecordKeepsOrder(t *testing.T) {
	inBothTimes(t, func(f *fixture) {
		lift := streamtest.SlowRecord(f, f.eng, "in", 1, time.Hour)
		p := f.producer(stream.ProducerConfig{})
		ended, cancel := context.WithCancel(f.ctx)
		cancel()
		for _, v := range []string{"a", "b"} {
			p.Produce(f.ctx, &stream.Record{Topic: "in", Value: []byte(v)}, nil)
			kit.Is(f, p.Flush(ended), context.Canceled)
		}
		streamtest.Produce(f, f.eng, "in", "other")
		lift()
		f.ok(p.Flush(f.ctx))
		f.holds("in", "other", "a", "b")
	})
}

// A full disk refuses records without a trace. Reads and commits go on (F2).
func TestFillDisk(t *testing.T) {
	test := func(f *fixture) {
		streamtest.Produce(f, f.eng, "in", "a")
		p, tx := f.producer(stream.ProducerConfig{}), f.begin("in", "b")
		lift := streamtest.FillDisk(f, f.eng)
		kit.Is(f, f.send(p, "in", "x"), stream.ErrDiskFull)
		kit.Is(f, f.send(p, "out", "x"), stream.ErrDiskFull)
		f.stateIs(stream.PartitionDiskFull)
		f.ok(tx.Commit(f.ctx))
		f.holds("in", "a", "b")
		c := f.member()
		f.polls(c, "a", "b")
		f.ok(c.Commit(f.ctx))
		lift()
		f.ok(f.send(p, "in", "c"))
		f.eng = streamtest.PowerCut(f, f.eng)
		f.holds("in", "a", "b", "c")
	}
	inBothTimes(t, test)
	test(newFixture(t, streamtest.New(t, streamtest.WithOptions(stream.Options{MinFree: 1 << 20}))))
}

// A failed sync is not acknowledged, and loses only what was not synced (F4).
func TestFailNextSync(t *testing.T) {
	inBothTimes(t, func(f *fixture) {
		p := f.producer(stream.ProducerConfig{})
		for _, v := range []string{"a", "b"} {
			lift := streamtest.FailNextSync(f, f.eng, "in")
			f.ok(f.send(p, "out", "x"))
			streamtest.ProduceRecords(f, f.eng, "in", stream.Record{Acks: stream.AcksWritten})
			kit.Is(f, f.send(p, "in", "x"), stream.ErrPartitionFailed, stream.ErrOutcomeUnknown)
			lift()
			f.ok(f.send(p, "in", v))
		}
		f.holds("in", "a", "b")
	})
}

// A failed write has an unknown outcome, and the test chooses which. Earlier records stay.
func TestUnknownNextWrite(t *testing.T) {
	inBothTimes(t, func(f *fixture) {
		p := f.producer(stream.ProducerConfig{})
		streamtest.ProduceRecords(f, f.eng, "in", stream.Record{Value: []byte("first"), Acks: stream.AcksWritten})
		for _, v := range []string{"lost", "kept"} {
			lift := streamtest.UnknownNextWrite(f, f.eng, "in", v == "kept")
			f.ok(f.send(p, "out", "x"))
			kit.Is(f, f.send(p, "in", v), stream.ErrPartitionFailed, stream.ErrOutcomeUnknown)
			lift()
		}
		f.ok(f.send(p, "in", "last"))
		f.holds("in", "first", "kept", "last")
	})
}

// A caller that gives up during a slow sync has an unknown outcome, and its record is kept. One that waits gets its receipt late.
func TestSlowNextSync(t *testing.T) {
	virtually(t, func(f *fixture) {
		p := f.producer(stream.ProducerConfig{})
		streamtest.SlowNextSync(f, f.eng, "in", time.Second)
		began := time.Now()
		f.ok(f.send(p, "out", "x"))
		ctx, cancel := context.WithCancel(f.ctx)
		time.AfterFunc(time.Millisecond, cancel)
		kit.Is(f, errorOf(p.ProduceSync(ctx, orderRecord("in", 1))), context.Canceled, stream.ErrOutcomeUnknown)
		hasty := f.producer(stream.ProducerConfig{DeliveryTimeout: 100 * time.Millisecond})
		kit.Is(f, f.send(hasty, "in", "2"), stream.ErrTimeout, stream.ErrOutcomeUnknown)
		f.ok(f.send(p, "in", "3"))
		f.ok(f.send(p, "in", "4"))
		kit.Eq(f, "wait", time.Since(began), time.Second)
		f.holds("in", "1", "2", "3", "4")
	})
}

// During a slow sync, records can be read and are not durable. A crash does not wait for it.
func TestPowerCutDuringASlowSync(t *testing.T) {
	inBothTimes(t, func(f *fixture) {
		lift := streamtest.SlowNextSync(f, f.eng, "in", time.Hour)
		p, outcome := f.producer(stream.ProducerConfig{}), make(chan error)
		go func() { outcome <- f.send(p, "in", "a") }()
		f.polls(f.consumer(stream.ConsumerConfig{Visibility: stream.Published, MaxWait: time.Minute}), "a")
		f.eng = streamtest.PowerCut(f, f.eng)
		kit.Is(f, <-outcome, stream.ErrOutcomeUnknown)
		lift()
		f.holds("in")
	})
}

// A failed store refuses commits, with the very errors of UnknownNextCommit and FailNextCommit. Appends go on.
func TestFailMetadata(t *testing.T) {
	inBothTimes(t, func(f *fixture) {
		streamtest.Produce(f, f.eng, "in", "a")
		c, q := f.member(), f.queue()
		f.polls(c, "a")
		ds := kit.Must(q.Receive(f.ctx, 1))(f)
		streamtest.UnknownNextCommit(f, f.eng, false)
		streamtest.FailNextCommit(f, f.eng)
		want := errors.Join(c.Commit(f.ctx), c.Commit(f.ctx)).Error()
		lift := streamtest.FailMetadata(f, f.eng)
		kit.Eq(f, "errors", errors.Join(c.Commit(f.ctx), c.Commit(f.ctx)).Error(), want)
		kit.Is(f, q.Accept(f.ctx, ds...), stream.ErrMetaFailed)
		streamtest.Produce(f, f.eng, "in", "b")
		lift()
		f.ok(c.Commit(f.ctx))
		f.eng = streamtest.PowerCut(f, f.eng)
		f.polls(f.member(), "b")
	})
}

// A write that fails just before lift does not stop the store after it.
func TestFailMetadataIsLiftedDuringAWrite(t *testing.T) {
	noticed := make(chan error, 1)
	eng := streamtest.New(t, streamtest.WithOptions(stream.Options{
		Events: stream.Events{MetaFailed: func(err error) { noticed <- err }},
	}))
	f := newFixture(t, eng)
	streamtest.Produce(t, eng, "in", "a")
	c := f.member()
	f.polls(c, "a")

	lift := streamtest.FailMetadata(t, eng)
	lifted := make(chan struct{})
	streamtest.OnStoreOp(t, eng, sync.OnceFunc(func() {
		go func() {
			defer close(lifted)
			lift()
		}()
		select {
		case <-noticed:
		case <-lifted:
			t.Error("lift has returned, and the store has yet to fail")
		}
	}))
	kit.Is(f, c.Commit(f.ctx), stream.ErrMetaFailed)
	<-lifted
	f.ok(c.Commit(f.ctx))
}

// A first append that meets the store's failure has written nothing, and its error must not say otherwise.
func TestFirstAppendMeetsAFailingStore(t *testing.T) {
	virtually(t, func(f *fixture) {
		p := f.producer(stream.ProducerConfig{})
		streamtest.FailMetadata(f, f.eng)
		kit.Eq(f, "error", f.send(p, "in", "x").Error(),
			"metadata store failed: input/output error (injected by streamtest)")
	})
}

// An offline partition is readable, affects no other, and stays offline until all its faults are lifted.
func TestTakeOffline(t *testing.T) {
	inBothTimes(t, func(f *fixture) {
		p := f.producer(stream.ProducerConfig{})
		for _, have := range [][]string{nil, {"a"}} {
			lift := streamtest.TakeOffline(f, f.eng, "in", 0)
			streamtest.TakeOffline(f, f.eng, "in", 0)()
			f.stateIs(stream.PartitionFailed)
			kit.Is(f, f.send(p, "in", "x"), stream.ErrPartitionFailed)
			f.ok(f.send(p, "out", "x"))
			if have != nil {
				f.polls(f.member(), have...)
			}
			lift()
			lift()
			f.stateIs(stream.PartitionOK)
			f.ok(f.send(p, "in", "a"))
		}
		rs := streamtest.ReadAll(f, f.eng, "in")
		kit.Eq(f, "the epoch has risen", rs[1].LeaderEpoch > rs[0].LeaderEpoch, true)
	})
}

// A damaged record is reported and never delivered, also after a crash (A8).
func TestFlipBit(t *testing.T) {
	keep := func(_ testing.TB, eng *stream.Engine) *stream.Engine { return eng }
	for _, then := range []crashFunc{keep, streamtest.Restart, streamtest.PowerCut} {
		for at := range 3 {
			inBothTimes(t, func(f *fixture) {
				values := []string{"a", "b", "c"}
				streamtest.Produce(f, f.eng, "in", values...)
				lift := streamtest.FlipBit(f, f.eng, "in", 0, int64(at))
				f.eng = then(f, f.eng)
				c := f.member()
				if at > 0 {
					f.polls(c, values[:at]...)
				}
				damage, ok := errors.AsType[*stream.CorruptError](errorOf(c.Poll(f.ctx, 0)))
				if !ok || damage.From != int64(at) || damage.To != int64(at+1) {
					f.Fatalf("damage at %d: %v", at, damage)
				}
				f.stateIs(stream.PartitionDamaged)
				lift()
				f.polls(c, values[at:]...)
				f.stateIs(stream.PartitionOK)
			})
		}
	}
}

// Faults outlast a crash, are lifted on the new engine, and do not keep it from closing if they are left.
func TestFaultsOutlastACrash(t *testing.T) {
	inBothTimes(t, func(f *fixture) {
		lift := streamtest.FillDisk(f, f.eng)
		streamtest.TakeOffline(f, f.eng, "in", 0)
		f.eng = streamtest.PowerCut(f, f.eng)
		p := f.producer(stream.ProducerConfig{})
		kit.Is(f, f.send(p, "in", "x"), stream.ErrPartitionFailed)
		kit.Is(f, f.send(p, "out", "x"), stream.ErrDiskFull)
		lift()
		f.ok(f.send(p, "out", "a"))
		streamtest.SlowRecord(f, f.eng, "out", 1, time.Hour)
		p.Produce(context.Background(), &stream.Record{Topic: "out"}, nil)
		brief, cancel := context.WithTimeout(f.ctx, 100*time.Millisecond)
		defer cancel()
		kit.Is(f, p.Flush(brief), context.DeadlineExceeded)
		streamtest.FailMetadata(f, f.eng)
		kit.Is(f, f.eng.Admin().CreateTopic(f.ctx, "new", stream.TopicConfig{}), stream.ErrMetaFailed)
	})
}

// Each fault exposes a program that mishandles its error, and that passes without the fault.
func TestFaultsCatchCarelessPrograms(t *testing.T) {
	ignoresProduce := func(f *fixture) {
		_ = f.send(f.producer(stream.ProducerConfig{DeliveryTimeout: time.Second}), "out", "a")
	}
	ignoresCommit := func(f *fixture) { _ = f.begin("out", "a").Commit(f.ctx) }
	repeatsTxn := func(f *fixture) {
		if f.begin("out", "a").Commit(f.ctx) != nil {
			ignoresCommit(f)
		}
	}
	copiesBlindly := func(f *fixture) {
		for range 2 { // two runs of the program
			c := f.member()
			rs, _ := c.Poll(f.ctx, 0)
			streamtest.ProduceRecords(f, f.eng, "out", rs...)
			_, _ = c.Commit(f.ctx), c.Close(f.ctx)
		}
	}
	const lost, twice = `- "a"`, `+ "a"`
	for name, c := range map[string]struct {
		program func(f *fixture)
		want    string
		set     func(f *fixture) func()
	}{
		"commit":   {copiesBlindly, twice, func(f *fixture) func() { return streamtest.FailNextCommit(f, f.eng) }},
		"applied":  {repeatsTxn, twice, func(f *fixture) func() { return streamtest.UnknownNextCommit(f, f.eng, true) }},
		"dropped":  {ignoresCommit, lost, func(f *fixture) func() { return streamtest.UnknownNextCommit(f, f.eng, false) }},
		"fenced":   {ignoresCommit, lost, func(f *fixture) func() { return streamtest.FenceNextTxn(f, f.eng) }},
		"full":     {ignoresProduce, lost, func(f *fixture) func() { return streamtest.FillDisk(f, f.eng) }},
		"sync":     {ignoresProduce, lost, func(f *fixture) func() { return streamtest.FailNextSync(f, f.eng, "out") }},
		"metadata": {ignoresProduce, lost, func(f *fixture) func() { return streamtest.FailMetadata(f, f.eng) }},
		"offline":  {ignoresProduce, lost, func(f *fixture) func() { return streamtest.TakeOffline(f, f.eng, "out", 0) }},
		"bit":      {copiesBlindly, lost, func(f *fixture) func() { return streamtest.FlipBit(f, f.eng, "in", 0, 0) }},
		"slow": {ignoresProduce, lost, func(f *fixture) func() {
			return streamtest.SlowRecord(f, f.eng, "out", 1, time.Minute)
		}},
	} {
		t.Run(name, func(t *testing.T) {
			virtually(t, func(f *fixture) {
				streamtest.Produce(f, f.eng, "in", "a")
				c.program(f)
				f.holds("out", "a")
			})
			virtually(t, func(f *fixture) {
				streamtest.Produce(f, f.eng, "in", "a")
				lift := c.set(f)
				c.program(f)
				lift()
				failsWith(f, c.want, func(t testing.TB) { streamtest.RequireValues(t, streamtest.ReadAll(t, f.eng, "out"), "a") })
			})
		})
	}
}

// A call that cannot work fails the test and names the cause.
func TestMisuseIsExplained(t *testing.T) {
	virtually(t, func(f *fixture) {
		foreign := kit.Must(stream.OpenMemory(nil))(f)
		defer foreign.Close()
		eng := streamtest.Restart(f, f.eng)
		streamtest.Produce(f, eng, "in", "a")
		streamtest.FlipBit(f, eng, "in", 0, 0)
		for want, fn := range map[string]func(t testing.TB){
			"need an engine of":     func(t testing.TB) { streamtest.FillDisk(t, foreign) },
			"streamtest.New":        func(t testing.TB) { streamtest.Restart(t, nil) },
			"has been stopped":      func(t testing.TB) { streamtest.PowerCut(t, f.eng) },
			"use the one that":      func(t testing.TB) { streamtest.FillDisk(t, f.eng) },
			"caught up: closed":     func(t testing.TB) { streamtest.WaitCaughtUp(t, f.eng, "g") },
			`"g": closed`:           func(t testing.TB) { streamtest.Evict(t, f.eng, "g") },
			"in-7":                  func(t testing.TB) { streamtest.TakeOffline(t, eng, "in", 7) },
			"no record at offset 1": func(t testing.TB) { streamtest.FlipBit(t, eng, "in", 0, 1) },
			"already damaged":       func(t testing.TB) { streamtest.FlipBit(t, eng, "in", 0, 0) },
			"are corrupt":           func(t testing.TB) { streamtest.ReadAll(t, eng, "in") },
			"unknown topic":         func(t testing.TB) { streamtest.ReadAll(t, eng, "typo") },
			"record 1 of 1":         func(t testing.TB) { streamtest.Produce(t, eng, "a/b", "x") },
			"n >= 1":                func(t testing.TB) { streamtest.SlowRecord(t, eng, "in", 0, 0) },
			"has no member":         func(t testing.TB) { streamtest.Rebalance(t, eng, "g") },
			"only 0 of the members": func(t testing.TB) { streamtest.Evict(t, eng, "g", "m") },
		} {
			failsWith(f, want, fn)
		}
	})
}

// The damage outlasts a crash, although recovery writes back the copy that the engine's journal has.
func TestFlipBitOfAJournalledRecord(t *testing.T) {
	inBothTimes(t, func(f *fixture) {
		p := kit.Must(f.eng.NewProducer(f.ctx, stream.ProducerConfig{TransactionalID: "x"}))(f)
		tx := kit.Must(p.Begin(f.ctx))(f)
		tx.Produce(f.ctx, &stream.Record{Topic: "in", Value: []byte("a")}, nil)
		kit.Check(f, tx.Commit(f.ctx))
		streamtest.FlipBit(f, f.eng, "in", 0, 0)
		f.eng = streamtest.PowerCut(f, f.eng)
		kit.Is(f, errorOf(f.member().Poll(f.ctx, 0)), stream.ErrCorrupt)
	})
}

// An open queue reads records as they arrive, and must not deliver what it has kept of them.
func TestFlipBitReachesAnOpenQueue(t *testing.T) {
	virtually(t, func(f *fixture) {
		q := f.queue()
		streamtest.Produce(f, f.eng, "in", "a")
		synctest.Wait()
		lift := streamtest.FlipBit(f, f.eng, "in", 0, 0)
		ctx, cancel := context.WithTimeout(f.ctx, time.Second)
		defer cancel()
		kit.Is(f, errorOf(q.Receive(ctx, 1)), stream.ErrCorrupt)
		lift()
		kit.Eq(f, "value", string(kit.Must(q.Receive(f.ctx, 1))(f)[0].Value), "a")
	})
}
