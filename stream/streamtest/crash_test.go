package streamtest_test

import (
	"bytes"
	"context"
	"errors"
	"log/slog"
	"strconv"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/streamtest"
)

type crashFunc func(testing.TB, *stream.Engine) *stream.Engine

// A crash flushes and commits nothing. Restart keeps written records, and PowerCut loses them.
func TestWhatSurvivesACrash(t *testing.T) {
	inBothTimes(t, func(f *fixture) {
		written := stream.Record{Value: []byte("written"), Acks: stream.AcksWritten}
		streamtest.Produce(f, f.eng, "in", "synced")
		streamtest.ProduceRecords(f, f.eng, "in", written)
		f.eng = streamtest.PowerCut(f, f.eng)
		f.polls(f.consumer(stream.ConsumerConfig{CommitInterval: time.Hour}), "synced")
		kit.Must(f.queue().Receive(f.ctx, 1))(f)
		f.begin("out", "open")
		streamtest.ProduceRecords(f, f.eng, "in", written)
		outcome := make(chan error, 1)
		f.producer(stream.ProducerConfig{Linger: time.Minute}).Produce(f.ctx, &stream.Record{Topic: "in"},
			func(_ stream.Receipt, err error) { outcome <- err })

		f.eng = streamtest.Restart(f, f.eng)
		kit.Is(f, <-outcome, stream.ErrClosed)
		f.polls(f.member(), "synced", "written")
		kit.Eq(f, "attempt", kit.Must(f.queue().Receive(f.ctx, 1))(f)[0].Attempt, 2)
		streamtest.ProduceRecords(f, f.eng, "out", written)
		f.ok(f.eng.Close())
		f.eng = streamtest.PowerCut(f, f.eng)
		f.holds("out", "written")
	})
}

// After a crash no old handle reports success, and the program hears nothing more from the old engine.
func TestOldHandlesAreClosed(t *testing.T) {
	var logged bytes.Buffer
	f := newFixture(t, streamtest.New(t, streamtest.WithOptions(stream.Options{
		Logger: slog.New(slog.NewTextHandler(&logged, &slog.HandlerOptions{Level: slog.LevelWarn})),
		Events: stream.Events{PartitionState: func(_ stream.TopicPartition, _ stream.PartitionState, err error) {
			t.Errorf("event: %v", err)
		}},
	})))
	streamtest.Produce(t, f.eng, "in", "a")
	var heard rebalanceLog
	ctx, p, tx := f.ctx, f.producer(stream.ProducerConfig{}), f.begin("out", "x")
	c, q := f.consumer(stream.ConsumerConfig{Listener: &heard}), f.queue()
	f.polls(c, "a")
	ds := kit.Must(q.Receive(ctx, 1))(t)
	empty := kit.Must(f.producer(stream.ProducerConfig{TransactionalID: "empty"}).Begin(ctx))(t)
	streamtest.Restart(t, f.eng)
	async := make(chan error, 1)
	c.CommitAsync(nil, func(_ stream.Offsets, err error) { async <- err })
	for i, err := range []error{
		f.send(p, "in", "x"), p.Flush(ctx), p.Close(ctx),
		f.send(tx, "in", "x"), tx.SendOffsets(ctx, c.Group(), nil), tx.Commit(ctx), tx.Abort(ctx), empty.Commit(ctx),
		errorOf(c.Poll(ctx, 1)), c.Commit(ctx), <-async, c.Seek(in0, 0), errorOf(c.Lag(ctx)), c.Unsubscribe(), c.Close(ctx),
		errorOf(q.Receive(ctx, 1)), q.Renew(ctx, ds...), q.Accept(ctx, ds...), q.Reject(ctx, nil, ds...), q.Close(ctx),
		errorOf(f.eng.NewProducer(ctx, stream.ProducerConfig{})), errorOf(f.eng.NewConsumer(ctx, stream.ConsumerConfig{})),
		errorOf(f.eng.Admin().Topics(ctx)), errorOf(f.eng.Admin().Groups(ctx)), f.eng.Close(),
	} {
		if !errors.Is(err, stream.ErrClosed) {
			t.Errorf("call %d: %v", i, err)
		}
	}
	kit.Eq(t, "listener", heard.text, "assigned ")
	kit.Eq(t, "log", logged.String(), "")
}

// A crash does not wait for a handler, a callback or a listener, nor for a Close that waits for them.
func TestCrashWaitsForNoHandler(t *testing.T) {
	for _, closing := range []bool{false, true} {
		virtually(t, func(f *fixture) {
			streamtest.Produce(f, f.eng, "in", "a")
			release := make(chan struct{})
			defer close(release)
			c, q := f.consumer(stream.ConsumerConfig{Listener: &rebalanceLog{wait: release}}), f.queue()
			handling := make(chan context.Context)
			streamtest.Go(f, func(ctx context.Context) error { return errorOf(c.Poll(ctx, 1)) })
			streamtest.Go(f, func(ctx context.Context) error {
				return q.Run(ctx, func(ctx context.Context, _ *stream.Delivery) error {
					handling <- ctx
					<-release
					return nil
				})
			})
			handler := <-handling
			f.producer(stream.ProducerConfig{}).Produce(f.ctx, &stream.Record{Topic: "out"},
				func(stream.Receipt, error) { <-release })
			if closing {
				streamtest.Go(f, func(context.Context) error { return f.eng.Close() })
			}
			time.Sleep(time.Second)
			began := time.Now()
			streamtest.Restart(f, f.eng)
			<-handler.Done()
			kit.Eq(f, "waited", time.Since(began), 0)
		})
	}
}

// A crash amid calls of all kinds ends each with ErrClosed, and loses nothing that was acknowledged.
func TestCrashAmidCalls(t *testing.T) {
	inBothTimes(t, func(f *fixture) {
		var acked sync.Map
		var next atomic.Int64
		r := kit.Rand(f)
		for round := range kit.Size(2, 20) {
			var all sync.WaitGroup
			steps, crashed := make(chan struct{}, 8), make(chan struct{})
			for i, step := range f.busySteps(&acked) {
				all.Go(func() {
					var err error
					for ; err == nil; err = step(strconv.FormatInt(next.Add(1), 10)) {
						select {
						case steps <- struct{}{}:
						case <-crashed:
						}
					}
					if !errors.Is(err, stream.ErrClosed) {
						f.Errorf("caller %d: %v", i, err)
					}
				})
			}
			for range r.IntN(60) {
				<-steps
			}
			eng := []crashFunc{streamtest.Restart, streamtest.PowerCut}[round%2](f, f.eng)
			close(crashed)
			all.Wait()
			f.eng = eng
		}
		var want []string
		for _, r := range streamtest.ReadAll(f, f.eng, "in") {
			acked.Delete(string(r.Value))
			want = append(want, string(r.Value))
		}
		for v := range acked.Range {
			f.Errorf("record %s is lost", v)
		}
		streamtest.Go(f, f.copyExactlyOnce)
		streamtest.WaitCaughtUp(f, f.eng, "copy")
		f.holds("out", want...)
	})
}

func (f *fixture) copyExactlyOnce(ctx context.Context) error {
	return f.eng.Process(ctx, stream.ProcessConfig{
		Producer: stream.ProducerConfig{TransactionalID: "copy"},
		Consumer: stream.ConsumerConfig{Group: "copy", Topics: []string{"in"}, Reset: stream.ResetEarliest},
	}, func(ctx context.Context, tx stream.Txn, rs []stream.Record) error {
		for _, r := range rs {
			tx.Produce(ctx, &stream.Record{Topic: "out", Value: r.Value}, nil)
		}
		return nil
	})
}

// busySteps returns one step for each of several callers. Those that write their argument to "in" note that in acked.
func (f *fixture) busySteps(acked *sync.Map) []func(v string) error {
	p, txns := f.producer(stream.ProducerConfig{}), f.producer(stream.ProducerConfig{TransactionalID: "tx"})
	c, q := f.consumer(stream.ConsumerConfig{}), f.queue()
	note := func(v string, err error) error {
		if err == nil {
			acked.Store(v, true)
		}
		return err
	}
	return []func(string) error{
		func(v string) error { return note(v, f.send(p, "in", v)) },
		func(v string) error {
			done := make(chan error, 1)
			p.Produce(f.ctx, &stream.Record{Topic: "in", Value: []byte(v)}, func(_ stream.Receipt, err error) { done <- err })
			return errors.Join(p.Flush(f.ctx), note(v, <-done))
		},
		func(v string) error {
			tx, err := txns.Begin(f.ctx)
			if err != nil {
				return err
			}
			return note(v, errors.Join(f.send(tx, "in", v), tx.Commit(f.ctx)))
		},
		func(string) error { return errors.Join(errorOf(c.Poll(f.ctx, 2)), c.Commit(f.ctx)) },
		func(string) error { return f.copyExactlyOnce(f.ctx) },
		func(string) error { return q.Run(f.ctx, func(context.Context, *stream.Delivery) error { return nil }) },
		func(v string) error {
			return errors.Join(f.eng.Admin().CreateTopic(f.ctx, v, stream.TopicConfig{}), f.eng.Admin().DeleteTopic(f.ctx, v))
		},
	}
}
