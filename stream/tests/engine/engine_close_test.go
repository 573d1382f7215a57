package engine_test

import (
	"context"
	"errors"
	"log/slog"
	"math/rand/v2"
	"regexp"
	"runtime"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"go.uber.org/goleak"

	"github.com/runnelmq/runnel/internal/storage/vfs"
	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/internal/test/rig"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/streamtest"
)

// call is a call that the tests make after, and during, a Close.
type call struct {
	name string
	fn   func(ctx context.Context) error
}

func consumerCalls(c stream.Consumer) []call {
	p, o := rig.TP("a", 0), stream.Offsets{rig.TP("a", 0): {}}
	return []call{
		{"Poll", func(ctx context.Context) error { _, err := c.Poll(ctx, 3); return err }},
		{"PollInto", func(ctx context.Context) error { _, err := c.PollInto(ctx, make([]stream.Record, 3)); return err }},
		{"PollInto nothing", func(ctx context.Context) error { _, err := c.PollInto(ctx, nil); return err }},
		{"Records", func(ctx context.Context) (last error) {
			for _, err := range c.Records(ctx) {
				last = err
				if err == nil {
					break
				}
			}
			return last
		}},
		{"Commit", c.Commit},
		{"CommitRecords", func(ctx context.Context) error {
			return c.CommitRecords(ctx, stream.Record{Topic: "a", Offset: 0})
		}},
		{"CommitOffsets", func(ctx context.Context) error { return c.CommitOffsets(ctx, o) }},
		{"Subscribe", func(context.Context) error { return c.Subscribe("a") }},
		{"SubscribeRegexp", func(context.Context) error { return c.SubscribeRegexp(regexp.MustCompile("a")) }},
		{"Assign", func(context.Context) error { return c.Assign(p) }},
		{"Unsubscribe", func(context.Context) error { return c.Unsubscribe() }},
		{"Seek", func(context.Context) error { return c.Seek(p, 0) }},
		{"SeekToStart", func(context.Context) error { return c.SeekToStart() }},
		{"SeekToEnd", func(context.Context) error { return c.SeekToEnd() }},
		{"SeekToTime", func(ctx context.Context) error { return c.SeekToTime(ctx, time.UnixMilli(1)) }},
		{"Position", func(context.Context) error { _, err := c.Position(p); return err }},
		{"Committed", func(ctx context.Context) error { _, err := c.Committed(ctx, p); return err }},
	}
}

func producerCalls(p stream.Producer) []call {
	calls := []call{{"LastSequence", func(ctx context.Context) error {
		_, err := p.LastSequence(ctx, rig.TP("a", 0))
		return err
	}}}
	for name, produce := range rig.Verbs {
		calls = append(calls, call{name, func(ctx context.Context) error {
			_, err := produce(p, ctx, &stream.Record{Topic: "a"})
			return err
		}})
	}
	return calls
}

func engineCalls(eng *stream.Engine) []call {
	a := eng.Admin()
	return []call{
		{"NewProducer", func(ctx context.Context) error {
			p, err := eng.NewProducer(ctx, stream.ProducerConfig{})
			if err == nil {
				err = p.Close(ctx)
			}
			return err
		}},
		{"NewProducer with a name", func(ctx context.Context) error {
			p, err := eng.NewProducer(ctx, stream.ProducerConfig{Name: "n"})
			if err == nil {
				err = p.Close(ctx)
			}
			return err
		}},
		{"NewConsumer", func(ctx context.Context) error {
			c, err := eng.NewConsumer(ctx, stream.ConsumerConfig{Topics: []string{"a"}})
			if err == nil {
				err = c.Close(ctx)
			}
			return err
		}},
		{"CreateTopic", func(ctx context.Context) error {
			err := a.CreateTopic(ctx, "t"+strconv.Itoa(rand.IntN(10)), stream.TopicConfig{})
			if errors.Is(err, stream.ErrTopicExists) {
				return nil
			}
			return err
		}},
		{"Topics", func(ctx context.Context) error { _, err := a.Topics(ctx); return err }},
		{"Topics by name", func(ctx context.Context) error { _, err := a.Topics(ctx, "a"); return err }},
		{"AddPartitions", func(ctx context.Context) error {
			err := a.AddPartitions(ctx, "a", 1)
			if errors.Is(err, stream.ErrInvalidPartitions) {
				return nil
			}
			return err
		}},
		{"DeleteTopic", func(ctx context.Context) error {
			err := a.DeleteTopic(ctx, "none")
			if errors.Is(err, stream.ErrUnknownTopic) {
				return nil
			}
			return err
		}},
		{"StartOffsets", func(ctx context.Context) error { _, err := a.StartOffsets(ctx, rig.TP("a", 0)); return err }},
		{"EndOffsets", func(ctx context.Context) error { _, err := a.EndOffsets(ctx, rig.TP("a", 0)); return err }},
		{"OffsetsForTime", func(ctx context.Context) error {
			_, err := a.OffsetsForTime(ctx, time.UnixMilli(1), rig.TP("a", 0))
			return err
		}},
	}
}

// Every call returns ErrClosed after Close (F1).
func TestEverythingIsErrClosedAfterClose(t *testing.T) {
	rig.OnFileSystems(t, func(t *testing.T, g *rig.Dir) {
		eng := g.Open()
		rig.Create(t, eng, "a", 1)
		rig.Fill(t, eng, rig.TP("a", 0), 0, 5)
		open := func() (p stream.Producer, c stream.Consumer) {
			p = rig.NewProducer(t, eng, stream.ProducerConfig{Name: "n"})
			kit.Must(p.ProduceSync(t.Context(), &stream.Record{Topic: "a"}))(t)
			c = rig.NewConsumer(t, eng, stream.ConsumerConfig{Group: "g", Topics: []string{"a"}, Reset: stream.ResetEarliest})
			rig.Poll(t, c, 1)
			return p, c
		}
		closed := func(what string, calls []call) {
			t.Helper()
			for _, f := range calls {
				if err := f.fn(t.Context()); !errors.Is(err, stream.ErrClosed) || !stream.IsFatal(err) || stream.IsRetriable(err) {
					t.Errorf("%s, %s: %v", what, f.name, err)
				}
			}
		}
		p, c := open()
		for range 3 {
			kit.Check(t, p.Close(t.Context()))
			kit.Check(t, c.Close(t.Context()))
		}
		closed("producer", producerCalls(p))
		closed("consumer", consumerCalls(c))
		kit.Eq(t, "assignment", len(c.Assignment()), 0)

		p, c = open()
		for range 3 {
			kit.Check(t, eng.Close())
		}
		closed("producer of a closed engine", producerCalls(p))
		closed("consumer of a closed engine", consumerCalls(c))
		closed("engine", engineCalls(eng))
		kit.Check(t, p.Close(t.Context()))
		kit.Check(t, c.Close(t.Context()))
		kit.Check(t, p.Flush(t.Context()))
		goleak.VerifyNone(t, rig.IgnoreBroker)
	})
}

// A waiting poll gets ErrClosed when its consumer or engine is closed, once or repeatedly (F1).
func TestCloseEndsAPollThatWaits(t *testing.T) {
	for _, how := range []string{"consumer", "engine", "both"} {
		t.Run(how, func(t *testing.T) {
			rig.OnFileSystems(t, func(t *testing.T, g *rig.Dir) {
				for _, visibility := range []stream.Visibility{stream.Published, stream.Durable} {
					eng := g.Reopen()
					if visibility == stream.Published {
						rig.Create(t, eng, "a", 2)
					}
					c := rig.NewConsumer(t, eng, stream.ConsumerConfig{
						Group: "g", Topics: []string{"a"}, MaxWait: rig.Forever, Visibility: visibility,
					})
					ended := make(chan error, 1)
					go func() { _, err := c.Poll(context.Background(), 1); ended <- err }()
					var wg sync.WaitGroup
					for range 3 {
						if how != "engine" {
							wg.Go(func() { rig.Report(t, c.Close(context.Background())) })
						}
						if how != "consumer" {
							wg.Go(func() { rig.Report(t, eng.Close()) })
						}
					}
					kit.Is(t, <-ended, stream.ErrClosed)
					wg.Wait()
				}
			})
		})
	}
}

// A Close waits for a concurrent Close, so the shutdown is complete when either returns (F1).
func TestSecondCloseWaitsForTheFirst(t *testing.T) {
	for name, closer := range map[string]func(eng *stream.Engine, p stream.Producer) error{
		"producer": func(_ *stream.Engine, p stream.Producer) error { return p.Close(context.Background()) },
		"engine":   func(eng *stream.Engine, _ stream.Producer) error { return eng.Close() },
	} {
		t.Run(name, func(t *testing.T) {
			eng := streamtest.New(t)
			rig.Create(t, eng, "a", 1)
			p := rig.NewProducer(t, eng, stream.ProducerConfig{})
			running, release := make(chan struct{}), make(chan struct{})
			ended := false
			p.Produce(t.Context(), &stream.Record{Topic: "a"}, func(stream.Receipt, error) {
				close(running)
				<-release
				ended = true
			})
			<-running
			first := make(chan error)
			go func() { first <- p.Close(context.Background()) }()
			for { // the first Close has begun when the producer refuses records
				if _, err := p.ProduceSync(t.Context(), &stream.Record{Topic: "a"}); err != nil {
					kit.Is(t, err, stream.ErrClosed)
					break
				}
			}
			go releaseSoon(release)
			err := closer(eng, p)
			if !ended {
				t.Errorf("the second Close returned (%v) while the first waited for a promise", err)
			}
			kit.Check(t, err)
			kit.Check(t, <-first)
		})
	}
}

// releaseSoon closes a channel after every runnable goroutine has had many turns. A correct test never depends on how
// many.
func releaseSoon(release chan struct{}) {
	for range 10_000 {
		runtime.Gosched()
	}
	close(release)
}

// The engine's Close waits for a consumer's Close that is committing, which then succeeds (F1).
func TestEngineCloseWaitsForAConsumersClose(t *testing.T) {
	rig.OnSim(t, func(t *testing.T, g *rig.Dir) {
		eng := g.Open(func(o *stream.Options) { o.SyncInterval = rig.Forever })
		rig.Create(t, eng, "a", 1)
		rig.Fill(t, eng, rig.TP("a", 0), 0, 5)
		c := rig.NewConsumer(t, eng, stream.ConsumerConfig{Group: "g", Topics: []string{"a"}, Reset: stream.ResetEarliest})
		kit.Eq(t, "polled", len(rig.Poll(t, c, 5)), 5)
		rig.Finish(c)
		syncing, release := make(chan struct{}), make(chan struct{})
		var once sync.Once
		g.Sim.Inject(func(op vfs.Op) error {
			if op.Kind == vfs.OpSync && strings.Contains(op.Name, "JOURNAL") {
				once.Do(func() { close(syncing) })
				<-release
			}
			return nil
		})
		first := make(chan error)
		go func() { first <- c.Close(context.Background()) }()
		<-syncing
		go releaseSoon(release)
		closed := make(chan error)
		go func() { closed <- eng.Close() }()
		if err := <-first; err != nil {
			t.Errorf("the consumer's Close: %v", err)
		}
		kit.Check(t, <-closed)
		g.Sim.Inject(nil)
		eng = g.Reopen()
		kit.Eq(t, "committed", rig.Committed(t, rig.NewConsumer(t, eng, stream.ConsumerConfig{Group: "g"}), rig.TP("a", 0)), 5)
	})
}

// Close races with every call, a hundred times. Nothing panics, hangs or leaks, and the only error is ErrClosed (F1).
func TestCloseRacesWithAllCalls(t *testing.T) {
	kit.Slow(t)
	rounds := kit.Size(4, 100)
	for range rounds {
		eng := kit.Must(stream.OpenMemory(nil))(t)
		rig.Create(t, eng, "a", 1)
		p := rig.NewProducer(t, eng, stream.ProducerConfig{Name: "own", Acks: stream.AcksWritten})
		c := rig.NewConsumer(t, eng, stream.ConsumerConfig{
			Group: "g", Topics: []string{"a"}, Reset: stream.ResetEarliest, MaxWait: rig.Forever, CommitInterval: 1,
		})
		kit.Must(p.ProduceSync(t.Context(), &stream.Record{Topic: "a"}))(t)
		var wg sync.WaitGroup
		begin := make(chan struct{})
		all := append(append(engineCalls(eng), producerCalls(p)...), consumerCalls(c)...)
		for _, f := range all {
			wg.Go(func() {
				<-begin
				for {
					ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
					err := f.fn(ctx)
					cancel()
					switch {
					case errors.Is(err, stream.ErrClosed):
						return
					case err == nil, errors.Is(err, stream.ErrNoSubscription), errors.Is(err, stream.ErrNotAssigned),
						errors.Is(err, stream.ErrUnsupported):
					case errors.Is(err, stream.ErrUnknownMember), errors.Is(err, stream.ErrRebalance),
						errors.Is(err, stream.ErrIllegalGeneration):
					// a commit concurrent with Subscribe and Unsubscribe
					default:
						t.Errorf("%s: %v", f.name, err)
						return
					}
					if f.name == "PollInto nothing" || f.name == "Committed" { // see TestEverythingIsErrClosedAfterClose
						return
					}
				}
			})
		}
		for range 3 {
			wg.Go(func() {
				<-begin
				_, _ = p.ProduceSync(context.Background(), &stream.Record{Topic: "a"}) // some work first
				if err := eng.Close(); err != nil {
					t.Errorf("close: %v", err)
				}
			})
		}
		close(begin)
		wg.Wait()
		kit.Check(t, eng.Close())
	}
	goleak.VerifyNone(t, rig.IgnoreBroker)
}

// A record whose error does not match ErrOutcomeUnknown is not in the log; one that is acknowledged is.
func TestErrorsDuringCloseTellWhatBecameOfTheRecord(t *testing.T) {
	kit.Slow(t)
	rig.OnSim(t, func(t *testing.T, g *rig.Dir) {
		eng := g.Open()
		rig.Create(t, eng, "a", 1)
		for round := range 60 {
			p := rig.NewProducer(t, eng, stream.ProducerConfig{})
			type outcome struct {
				value string
				err   error
			}
			var results [6][]outcome
			begun := make(chan struct{})
			var once sync.Once
			var wg sync.WaitGroup
			for k := range results {
				wg.Go(func() {
					for i := 0; ; i++ {
						v := strconv.Itoa(round) + "." + strconv.Itoa(k) + "." + strconv.Itoa(i)
						_, err := p.ProduceSync(context.Background(), &stream.Record{Topic: "a", Value: []byte(v)})
						results[k] = append(results[k], outcome{v, err})
						once.Do(func() { close(begun) })
						if err != nil {
							return
						}
					}
				})
			}
			<-begun
			kit.Check(t, eng.Close())
			wg.Wait()
			eng = g.Open()
			there := map[string]bool{}
			for _, r := range rig.ReadAll(t, eng, rig.TP("a", 0)) {
				there[string(r.Value)] = true
			}
			for _, o := range slices.Concat(results[:]...) {
				if o.err == nil && !there[o.value] {
					t.Fatalf("%s was acknowledged and is not there", o.value)
				}
				if o.err != nil && !errors.Is(o.err, stream.ErrOutcomeUnknown) && there[o.value] {
					t.Fatalf("%s failed with %q, which is not ErrOutcomeUnknown, and is there", o.value, o.err)
				}
			}
		}
	})
}

// An engine that is closed because its goroutine panics gives the last poll to the next run (E4).
func TestEngineClosedByAPanic(t *testing.T) {
	rig.OnSim(t, func(t *testing.T, g *rig.Dir) {
		config := stream.ConsumerConfig{Group: "g", Topics: []string{"a"}, Reset: stream.ResetEarliest}
		eng := g.Open()
		rig.Create(t, eng, "a", 1)
		rig.Fill(t, eng, rig.TP("a", 0), 0, 100)
		func() {
			defer func() { kit.Eq(t, "the panic goes on", recover(), "a bug") }()
			defer eng.Close()
			kit.Eq(t, "the first run", rig.Poll(t, rig.NewConsumer(t, eng, config), 100), rig.Numbers(0, 100))
			panic("a bug")
		}()
		kit.Eq(t, "the second run", rig.Poll(t, rig.NewConsumer(t, g.Reopen(), config), 100), rig.Numbers(0, 100))
	})
}

// Close commits no input while the output cannot be written (E4).
func TestCloseFlushesBeforeItCommits(t *testing.T) {
	for range 8 { // clients are kept in a map, which has no order
		streamtest.Run(t, func(t *testing.T, eng *stream.Engine) {
			config := stream.ConsumerConfig{Group: "g", Topics: []string{"in"}, Reset: stream.ResetEarliest}
			streamtest.Produce(t, eng, "in", "1")
			rig.Create(t, eng, "out", 1)
			rig.Poll(t, rig.NewConsumer(t, eng, config), 1)
			lift := streamtest.FillDisk(t, eng)
			rig.NewProducer(t, eng, stream.ProducerConfig{Retries: -1}).Produce(t.Context(), &stream.Record{Topic: "out"}, nil)
			kit.Is(t, eng.Close(), stream.ErrClosed)
			lift()
			kit.Eq(t, "read again", rig.Poll(t, rig.NewConsumer(t, streamtest.Restart(t, eng), config), 1), []string{"1"})
		})
	}
}

// writerFunc is an io.Writer that calls a function.
type writerFunc func()

func (w writerFunc) Write(p []byte) (int, error) {
	w()
	return len(p), nil
}

// Code of the application that only an engine calls holds up neither its work nor its Close (F17).
func TestBlockedEngineCallbacks(t *testing.T) {
	damage := func(t *testing.T, eng *stream.Engine, _ func()) {
		streamtest.FlipBit(t, eng, "a", 0, 0)
		kit.Check(t, eng.Verify(t.Context(), func(*stream.CorruptError) {}))
	}
	for name, c := range map[string]struct {
		options func(o *stream.Options, block func())
		reach   func(t *testing.T, eng *stream.Engine, block func())
	}{
		"event": {
			options: func(o *stream.Options, block func()) { o.Events.Corrupt = func(*stream.CorruptError) { block() } },
			reach:   damage,
		},
		"logger": {
			options: func(o *stream.Options, block func()) {
				o.Logger = slog.New(slog.NewTextHandler(writerFunc(block), nil))
			},
			reach: damage,
		},
		"report of Verify": {reach: func(t *testing.T, eng *stream.Engine, block func()) {
			streamtest.FlipBit(t, eng, "a", 0, 0)
			go eng.Verify(t.Context(), func(*stream.CorruptError) { block() })
		}},
		"progress of a backup": {reach: func(t *testing.T, eng *stream.Engine, block func()) {
			go eng.BackupWith(t.Context(), t.TempDir(), stream.BackupOptions{Progress: func(stream.BackupProgress) { block() }})
		}},
		"backoff of a queue": {reach: func(t *testing.T, eng *stream.Engine, block func()) {
			q := kit.Must(eng.NewQueue(t.Context(), stream.QueueConfig{
				Group: "q", Topics: []string{"a"}, MaxRunTime: time.Second, DrainTimeout: time.Second,
				Backoff: func(int) time.Duration { block(); return 0 },
			}))(t)
			go q.Run(t.Context(), func(context.Context, *stream.Delivery) error { return stream.ErrTimeout })
		}},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				var reached atomic.Bool
				block := func() {
					reached.Store(true)
					<-t.Context().Done()
				}
				var o stream.Options
				if c.options != nil {
					c.options(&o, block)
				}
				eng := streamtest.New(t, streamtest.WithOptions(o))
				streamtest.Produce(t, eng, "a", "1")
				start := time.Now()
				c.reach(t, eng, block)
				time.Sleep(5 * time.Second)
				kit.Eq(t, "the callback was reached", reached.Load(), true)
				streamtest.Produce(t, eng, "a", "2")
				kit.Check(t, eng.Close())
				if took := time.Since(start); took > 40*time.Second {
					t.Errorf("it took %v", took)
				}
			})
		})
	}
}

// A panic leaves out the poll that is the last when its consumer closes, though another goroutine has made it after
// Close began (E4).
func TestEngineClosedByAPanicBesideAWorker(t *testing.T) {
	streamtest.Run(t, func(t *testing.T, eng *stream.Engine) {
		rig.Create(t, eng, "a", 1)
		rig.Fill(t, eng, rig.TP("a", 0), 0, 30)
		config := stream.ConsumerConfig{Group: "g", Topics: []string{"a"}, Reset: stream.ResetEarliest}
		worker := rig.NewConsumer(t, eng, config)
		rig.Poll(t, worker, 10)
		q := kit.Must(eng.NewQueue(t.Context(), stream.QueueConfig{Group: "q", Topics: []string{"a"}}))(t)
		go q.Run(t.Context(), func(context.Context, *stream.Delivery) error {
			time.Sleep(time.Second) // Close waits for this
			rig.Poll(t, worker, 10)
			return nil
		})
		synctest.Wait()
		func() {
			defer func() { _ = recover() }()
			defer eng.Close()
			panic("a bug")
		}()
		kit.Eq(t, "the next run", rig.Poll(t, rig.NewConsumer(t, streamtest.Restart(t, eng), config), 30), rig.Numbers(10, 30))
	})
}

// revokedFunc is a listener that calls a function in Revoked.
type revokedFunc func()

func (revokedFunc) Assigned([]stream.TopicPartition)  {}
func (revokedFunc) Lost([]stream.TopicPartition)      {}
func (f revokedFunc) Revoked([]stream.TopicPartition) { f() }

// Close calls listeners one at a time. One that blocks takes no time from the records that the others produce (F17).
func TestCloseCallsListenersInTurn(t *testing.T) {
	streamtest.Run(t, func(t *testing.T, eng *stream.Engine) {
		streamtest.Produce(t, eng, "a", "1")
		p := rig.NewProducer(t, eng, stream.ProducerConfig{Linger: time.Hour})
		var inside atomic.Int32
		farewell := revokedFunc(func() {
			if inside.Add(1) > 1 {
				t.Error("two listeners run at once")
			}
			defer inside.Add(-1)
			time.Sleep(100 * time.Millisecond)
			p.Produce(t.Context(), &stream.Record{Topic: "a", Value: []byte("bye")}, func(_ stream.Receipt, err error) {
				rig.Report(t, err)
			})
		})
		for i, listener := range []revokedFunc{farewell, farewell, func() { <-t.Context().Done() }} {
			rig.Poll(t, rig.NewConsumer(t, eng, stream.ConsumerConfig{
				Group: strconv.Itoa(i), Topics: []string{"a"}, Reset: stream.ResetEarliest, Listener: listener,
			}), 1)
		}
		kit.Is(t, eng.Close(), stream.ErrTimeout)
		streamtest.RequireValues(t, streamtest.ReadAll(t, streamtest.Restart(t, eng), "a"), "1", "bye", "bye")
	})
}

// consumeFunc is an interceptor that calls a function in OnConsume.
type consumeFunc func([]stream.Record)

func (f consumeFunc) OnConsume(rs []stream.Record) { f(rs) }
func (consumeFunc) OnCommit(stream.Offsets)        {}

// Borrowed records stay mapped for an interceptor that Close has left behind (F17).
func TestInterceptorOutlivesClose(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		eng := kit.Must(stream.Open(t.TempDir(), nil))(t)
		rig.Create(t, eng, "a", 1)
		rig.Fill(t, eng, rig.TP("a", 0), 0, 1)
		read := make(chan string)
		c := rig.NewConsumer(t, eng, stream.ConsumerConfig{
			Topics: []string{"a"}, Reset: stream.ResetEarliest, Borrow: true,
			Interceptors: []stream.ConsumerInterceptor{consumeFunc(func(rs []stream.Record) {
				time.Sleep(time.Hour)
				read <- string(rs[0].Value)
			})},
		})
		go c.Poll(t.Context(), 1)
		synctest.Wait()
		kit.Is(t, eng.Close(), stream.ErrTimeout)
		kit.Eq(t, "the value", <-read, "0")
	})
}
