package producer_test

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math"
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

// A refused record's callback gets an error. The record uses no offset and does not affect later ones.
func TestRefusedRecordTakesNoOffset(t *testing.T) {
	ended, cancel := context.WithCancel(context.Background())
	cancel()
	for _, tc := range []struct {
		name string
		ctx  context.Context
		r    stream.Record
		want error
	}{
		{"ended context", ended, stream.Record{Topic: "a"}, context.Canceled},
		{"unknown topic", context.Background(), stream.Record{Topic: "b"}, stream.ErrUnknownTopic},
		{"no topic", context.Background(), stream.Record{}, stream.ErrUnknownTopic},
		{"unknown partition", context.Background(), stream.Record{Topic: "a", Partition: 1}, stream.ErrUnknownTopic},
		{"negative partition", context.Background(), stream.Record{Topic: "a", Partition: -1}, stream.ErrUnknownTopic},
		{
			"before 1970", context.Background(), stream.Record{Topic: "a", Timestamp: time.UnixMilli(-1)},
			stream.ErrInvalidRecord,
		},
		{
			"just before 1970", context.Background(), stream.Record{Topic: "a", Timestamp: time.Unix(0, -1)},
			stream.ErrInvalidRecord,
		},
		{
			"year 0", context.Background(), stream.Record{Topic: "a", Timestamp: time.Date(0, 1, 1, 0, 0, 0, 0, time.UTC)},
			stream.ErrInvalidRecord,
		},
		{
			"beyond milliseconds", context.Background(),
			stream.Record{Topic: "a", Timestamp: time.Unix(math.MaxInt64/1000*2, 0)}, stream.ErrInvalidRecord,
		},
		{"too large", context.Background(), stream.Record{Topic: "a", Value: make([]byte, 2<<20)}, stream.ErrRecordTooLarge},
		{"sequence without a name", context.Background(), stream.Record{Topic: "a", Sequence: 1}, stream.ErrInvalidRecord},
		{"negative sequence", context.Background(), stream.Record{Topic: "a", Sequence: -1}, stream.ErrInvalidRecord},
		{"acks that are none", context.Background(), stream.Record{Topic: "a", Acks: 9}, stream.ErrInvalidRecord},
		{"negative acks", context.Background(), stream.Record{Topic: "a", Acks: -1}, stream.ErrInvalidRecord},
	} {
		t.Run(tc.name, func(t *testing.T) {
			eng := streamtest.New(t)
			rig.Create(t, eng, "a", 1)
			p := rig.NewProducer(t, eng, stream.ProducerConfig{Partitioner: stream.ManualPartitioner()})
			good := stream.Record{Topic: "a"}
			kit.Must(p.ProduceSync(t.Context(), &good))(t)
			for name, produce := range rig.Verbs {
				if tc.ctx == ended && name == "Produce" {
					continue // it does not have to wait
				}
				rec, err := produce(p, tc.ctx, &tc.r)
				if !errors.Is(err, tc.want) || errors.Is(err, stream.ErrOutcomeUnknown) {
					t.Errorf("%s: %v, %v", name, rec, err)
				}
			}
			kit.Eq(t, "next offset", kit.Must(p.ProduceSync(t.Context(), &good))(t).Offset, 1)
		})
	}
}

func TestRecordIsTheCallersWhenTheCallReturns(t *testing.T) {
	rig.OnFileSystems(t, func(t *testing.T, g *rig.Dir) {
		eng := g.Open()
		rig.Create(t, eng, "a", 1)
		p := rig.NewProducer(t, eng, stream.ProducerConfig{Acks: stream.AcksWritten})
		key, value, header := []byte("key"), []byte("value"), []byte("header")
		headers := []stream.Header{{Key: "h", Value: header}}
		r := stream.Record{Topic: "a", Key: key, Value: value, Headers: headers}
		overwrite := func() {
			r.Topic, r.Key, r.Timestamp = "z", nil, time.Unix(1, 0)
			clear(key)
			clear(value)
			clear(header)
			headers[0] = stream.Header{}
		}
		restore := func() {
			copy(key, "key")
			copy(value, "value")
			copy(header, "header")
			headers[0] = stream.Header{Key: "h", Value: header}
			r = stream.Record{Topic: "a", Key: key, Value: value, Headers: headers, Timestamp: time.Unix(1000, 0)}
		}
		for range 20 {
			restore()
			p.Produce(t.Context(), &r, func(rec stream.Receipt, err error) {
				if err != nil || rec.Topic != "a" || !rec.Timestamp.Equal(time.Unix(1000, 0)) {
					t.Errorf("%v, %v", rec, err)
				}
			})
			kit.Eq(t, "record after Produce", r, stream.Record{
				Topic: "a", Key: key, Value: value, Headers: headers, Timestamp: time.Unix(1000, 0),
			})
			overwrite()
			restore()
			kit.Must(p.ProduceSync(t.Context(), &r))(t)
			overwrite()
			restore()
			rs := []stream.Record{r, r}
			kit.Must(p.ProduceAll(t.Context(), rs, nil))(t)
			clear(rs)
			overwrite()
		}
		kit.Check(t, p.Flush(t.Context()))
		got := rig.ReadAll(t, eng, rig.TP("a", 0))
		kit.Eq(t, "records", len(got), 80)
		for _, r := range got {
			if string(r.Key) != "key" || string(r.Value) != "value" || r.Headers[0].Key != "h" ||
				string(r.Headers[0].Value) != "header" {
				t.Fatalf("%+v", r)
			}
		}
	})
}

// Producers close once, flush what they have, and refuse everything afterwards.
func TestProducerCloseFlushes(t *testing.T) {
	rig.OnFileSystems(t, func(t *testing.T, g *rig.Dir) {
		eng := g.Open()
		rig.Create(t, eng, "a", 1)
		p := rig.NewProducer(t, eng, stream.ProducerConfig{})
		ran := 0
		for range 50 {
			p.Produce(t.Context(), &stream.Record{Topic: "a"}, func(_ stream.Receipt, err error) {
				ran++
				if err != nil {
					t.Error(err)
				}
			})
		}
		kit.Check(t, p.Close(t.Context()))
		kit.Eq(t, "promises", ran, 50)
		kit.Check(t, p.Close(t.Context()))
		for name, produce := range rig.Verbs {
			if _, err := produce(p, t.Context(), &stream.Record{Topic: "a"}); !errors.Is(err, stream.ErrClosed) {
				t.Errorf("%s: %v", name, err)
			}
		}
		kit.Eq(t, "end", rig.EndOf(t, eng, rig.TP("a", 0)), 50)
	})
}

// Close races with many producing goroutines, with a live or expired context. Every record gets one result, and no
// success is reported after Close returns (F1).
func TestCloseWhileGoroutinesProduce(t *testing.T) {
	kit.Slow(t)
	r := kit.Rand(t)
	for round := range kit.Size(48, 200) {
		rig.OnSlowDisk(t, 3, func(t *testing.T, d *rig.SlowDisk, eng *stream.Engine) {
			var slow sync.Mutex
			some := func(most time.Duration) time.Duration {
				slow.Lock()
				defer slow.Unlock()
				return time.Duration(r.Int64N(int64(most)))
			}
			p := rig.NewProducer(t, eng, stream.ProducerConfig{
				BatchSize: 300, MaxInFlight: 1 + round%3, Linger: time.Duration(round%4) * time.Millisecond,
				Partitioner: stream.RoundRobinPartitioner(),
			})
			for range 3 { // their first files
				kit.Must(p.ProduceSync(t.Context(), &stream.Record{Topic: "a"}))(t)
			}
			d.OnSync(func(string) { time.Sleep(some(3 * time.Millisecond)) })
			var closed atomic.Bool
			var sent, answered, late atomic.Int64
			var wg sync.WaitGroup
			for range 4 {
				wg.Go(func() {
					for range 100 {
						sent.Add(1)
						p.Produce(t.Context(), &stream.Record{Topic: "a", Value: make([]byte, 100)}, func(_ stream.Receipt, err error) {
							if err == nil && closed.Load() {
								late.Add(1)
							}
							answered.Add(1)
						})
						time.Sleep(some(100 * time.Microsecond))
					}
				})
			}
			time.Sleep(some(10 * time.Millisecond))
			ctx, cancel := context.WithTimeout(t.Context(), some(10*time.Millisecond))
			_ = p.Close(ctx)
			closed.Store(true)
			cancel()
			wg.Wait()
			synctest.Wait()
			kit.Eq(t, "answers", answered.Load(), sent.Load())
			kit.Eq(t, "successes after Close", late.Load(), 0)
		})
	}
}

// Close with an expired context fails the records that callers are waiting for as soon as its 5 s have passed.
func TestProducerCloseGivesUpAtOnceWhenItsTimeIsOver(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		sim := vfs.NewSim(1)
		eng := kit.Must(stream.Open("/data", internals.OnFS(sim, stream.Options{MinFree: -1, SyncInterval: rig.Forever})))(t)
		t.Cleanup(func() { kit.Check(t, eng.Close()) })
		rig.Create(t, eng, "a", 1)
		kit.Must(rig.NewProducer(t, eng, stream.ProducerConfig{}).ProduceSync(t.Context(), &stream.Record{Topic: "a"}))(t)
		ended, cancel := context.WithCancel(t.Context())
		cancel()
		for round := range 200 {
			p := rig.NewProducer(t, eng, stream.ProducerConfig{})
			if round%2 == 1 { // the second goroutine that runs callbacks
				p.Produce(t.Context(), &stream.Record{Topic: "a"}, nil)
				kit.Check(t, p.Flush(t.Context()))
				synctest.Wait()
			}
			sim.Inject(func(op vfs.Op) error {
				if op.Kind == vfs.OpSync && strings.HasSuffix(op.Name, ".log") && strings.Contains(op.Name, "/a-0/") {
					time.Sleep(time.Minute) // a hung disk
				}
				return nil
			})
			var got error
			p.Produce(t.Context(), &stream.Record{Topic: "a"}, func(_ stream.Receipt, err error) { got = err })
			rig.WantDuration(t, "close", 5*time.Second, func() { kit.Is(t, p.Close(ended), stream.ErrClosed) })
			kit.Is(t, got, stream.ErrClosed, stream.ErrOutcomeUnknown)
			sim.Inject(nil)
			time.Sleep(2 * time.Minute)
		}
	})
}

// Flush waits for earlier records, and returns even if other goroutines keep sending.
func TestFlushAmongManyThatProduce(t *testing.T) {
	rig.OnSlowDisk(t, 3, func(t *testing.T, d *rig.SlowDisk, eng *stream.Engine) {
		d.OnSync(func(string) { time.Sleep(3 * time.Millisecond) })
		p := rig.NewProducer(t, eng, stream.ProducerConfig{
			BatchSize: 300, BufferMemory: smallBuffer, Linger: 2 * time.Millisecond, Partitioner: stream.RoundRobinPartitioner(),
		})
		var wg sync.WaitGroup
		var stop atomic.Bool
		for range 4 {
			wg.Go(func() {
				for !stop.Load() {
					p.Produce(t.Context(), &stream.Record{Topic: "a", Value: make([]byte, 30)}, nil)
					time.Sleep(100 * time.Microsecond)
				}
			})
		}
		var flushers sync.WaitGroup
		for range 4 {
			flushers.Go(func() {
				for range 40 {
					var ran atomic.Int32
					for range 5 {
						p.Produce(t.Context(), &stream.Record{Topic: "a"}, func(_ stream.Receipt, err error) {
							rig.Report(t, err)
							ran.Add(1)
						})
					}
					rig.Report(t, p.Flush(t.Context()))
					if ran.Load() != 5 {
						t.Errorf("%d of 5 promises had run when Flush returned", ran.Load())
					}
				}
			})
		}
		flushers.Wait()
		stop.Store(true)
		wg.Wait()
		kit.Check(t, p.Close(t.Context()))
	})
}

// Flush on a closed producer still waits for callbacks.
func TestFlushAfterClose(t *testing.T) {
	rig.OnSlowDisk(t, 1, func(t *testing.T, d *rig.SlowDisk, eng *stream.Engine) {
		p := rig.NewProducer(t, eng, stream.ProducerConfig{})
		kit.Check(t, p.Close(t.Context()))
		ran := false
		p.Produce(t.Context(), &stream.Record{Topic: "a"}, func(_ stream.Receipt, err error) {
			time.Sleep(time.Second)
			kit.Is(t, err, stream.ErrClosed)
			ran = true
		})
		kit.Check(t, p.Flush(t.Context()))
		early := !ran
		time.Sleep(time.Minute)
		kit.Eq(t, "Flush returned before the promise had run", early, false)
	})
}

// When its time is over, Close fails all pending records without waiting for the disk. Appended records have an
// unknown outcome; the others were not sent.
func TestCloseWithoutTime(t *testing.T) {
	ended, cancel := context.WithCancel(context.Background())
	cancel()
	for _, timeout := range []time.Duration{0, 1500 * time.Millisecond} {
		rig.OnSlowDisk(t, 1, func(t *testing.T, d *rig.SlowDisk, eng *stream.Engine) {
			p := rig.NewProducer(t, eng, stream.ProducerConfig{BatchSize: 1, MaxInFlight: 2})
			kit.Must(p.ProduceSync(t.Context(), &stream.Record{Topic: "a"}))(t)
			release := d.Hang()
			defer release()
			a := newAnswers(t)
			for i := range 5 {
				p.Produce(t.Context(), &stream.Record{Topic: "a", Value: fmt.Append(nil, i)}, a.promise(i))
				synctest.Wait()
			}
			call := make(chan error, 1)
			go func() {
				_, err := p.ProduceAll(t.Context(), []stream.Record{{Topic: "a", Value: []byte("5")}}, nil)
				call <- err
			}()
			synctest.Wait()
			ctx := ended
			if timeout > 0 {
				c, cancel := context.WithTimeout(t.Context(), timeout)
				defer cancel()
				ctx = c
			}
			_ = p.Close(ctx)
			took := cmp.Or(timeout, 5*time.Second) // a context that has ended still gets that long
			kit.Eq(t, "Close took", time.Since(a.begin), took)
			synctest.Wait()
			kit.Eq(t, "answers when Close has returned", len(a.list), 5)
			for i, got := range a.some(5) {
				kit.Eq(t, "order", got.n, i)
				kit.Is(t, got.err, stream.ErrClosed)
				kit.Eq(t, fmt.Sprintf("record %d: unknown", i), errors.Is(got.err, stream.ErrOutcomeUnknown), i < 2)
				kit.Eq(t, "answered after", got.at, took)
			}
			err := <-call
			kit.Is(t, err, stream.ErrClosed)
			kit.Eq(t, "unknown", errors.Is(err, stream.ErrOutcomeUnknown), false)
			release()
			kit.Eq(t, "end", rig.EndOf(t, eng, rig.TP("a", 0)), 3)
		})
	}
}

// Close with a live context completes all pending records, even with retries and a Linger of an hour.
func TestCloseWithTimeSendsEverything(t *testing.T) {
	rig.OnSlowDisk(t, 1, func(t *testing.T, d *rig.SlowDisk, eng *stream.Engine) {
		space := fillDisk(d.Sim)
		p := rig.NewProducer(t, eng, stream.ProducerConfig{
			BatchSize: 100, Linger: time.Hour, DeliveryTimeout: 2 * time.Hour, Retries: -1,
		})
		a := newAnswers(t)
		for i := range 20 {
			p.Produce(t.Context(), &stream.Record{Topic: "a", Value: fmt.Append(nil, i)}, a.promise(i))
		}
		time.AfterFunc(10*time.Second, space)
		kit.Check(t, p.Close(t.Context()))
		if took := time.Since(a.begin); took < 10*time.Second || took > 12*time.Second {
			t.Fatalf("Close took %v", took)
		}
		for i, got := range a.some(20) {
			kit.Check(t, got.err)
			kit.Eq(t, "offset", got.rec.Offset, int64(i))
		}
		kit.Eq(t, "log", rig.Values(rig.ReadAll(t, eng, rig.TP("a", 0))), rig.Numbers(0, 20))
	})
}

// Flush and Close wait for records of an earlier incarnation of a topic (F1).
func TestFlushKnowsADeletedTopic(t *testing.T) {
	for _, how := range []string{"flush", "close"} {
		onFullDisk(t, func(t *testing.T, eng *stream.Engine, space func()) {
			p := rig.NewProducer(t, eng, stream.ProducerConfig{Retries: -1})
			a := newAnswers(t)
			p.Produce(t.Context(), &stream.Record{Topic: "a"}, a.promise(0))
			time.Sleep(time.Second)
			space()
			kit.Check(t, eng.Admin().DeleteTopic(t.Context(), "a"))
			rig.Create(t, eng, "a", 1)
			p.Produce(t.Context(), &stream.Record{Topic: "a"}, a.promise(1))
			if how == "flush" {
				kit.Check(t, p.Flush(t.Context()))
			} else {
				kit.Check(t, p.Close(t.Context()))
			}
			n := len(a.list)
			time.Sleep(time.Minute)
			a.next()
			a.next()
			if n != 2 {
				t.Errorf("%s: promises run %d, want 2", how, n)
			}
		})
	}
}
