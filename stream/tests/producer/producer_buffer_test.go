package producer_test

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"runtime"
	"runtime/debug"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/dustin/go-humanize"

	"github.com/runnelmq/runnel/internal/internals"
	"github.com/runnelmq/runnel/internal/storage/vfs"
	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/internal/test/rig"
	"github.com/runnelmq/runnel/stream"
)

// The buffer size in these tests. A record of wholeValue bytes fills it, and two records of more than half that size do
// not fit.
const (
	smallBuffer = 4096
	wholeValue  = smallBuffer - 200
)

// everythingFits proves that the whole buffer is free: a record that needs all of it goes through at once.
func everythingFits(t *testing.T, p stream.Producer) {
	t.Helper()
	kit.Check(t, p.Flush(t.Context()))
	for range 3 {
		begin := time.Now()
		kit.Must(p.ProduceAll(t.Context(), []stream.Record{{Topic: "a", Value: make([]byte, wholeValue)}}, nil))(t)
		kit.Eq(t, "time that it took", time.Since(begin), 0)
	}
}

// MaxBlock bounds the wait for memory exactly, for every method. A record that times out is not sent (F14).
func TestMaxBlockIsExact(t *testing.T) {
	for name, produce := range rig.Verbs {
		for _, block := range []time.Duration{-1, time.Millisecond, 250 * time.Millisecond, 5 * time.Second, 0} {
			t.Run(fmt.Sprintf("%s %v", name, block), func(t *testing.T) {
				rig.OnSlowDisk(t, 2, func(t *testing.T, d *rig.SlowDisk, eng *stream.Engine) {
					p := rig.NewProducer(t, eng, stream.ProducerConfig{
						BufferMemory: smallBuffer, BatchSize: 512, MaxInFlight: 1, MaxBlock: block, DeliveryTimeout: time.Hour,
						Partitioner: stream.ManualPartitioner(),
					})
					kit.Must(p.ProduceSync(t.Context(), &stream.Record{Topic: "a"}))(t)
					release := d.Hang()
					defer release()
					a := newAnswers(t)
					// Fill the buffer, and stop at the first call that blocks.
					filled, took := 0, time.Duration(0)
					for ; filled < 1000; filled++ {
						begin := time.Now()
						p.Produce(t.Context(), &stream.Record{Topic: "a", Value: make([]byte, 400)}, a.promise(filled))
						synctest.Wait()
						if took = time.Since(begin); took > 0 || len(a.list) > 0 {
							break
						}
					}
					want := block
					if block == 0 {
						want = time.Minute
					}
					kit.Eq(t, "Produce waited", took, max(want, 0))
					kit.Is(t, a.next().err, stream.ErrBufferFull)
					// In the other partition nothing is in flight, and yet there is no memory. A ProduceSync needs none there.
					for n := range int32(2) {
						if name == "ProduceSync" && n == 1 {
							break
						}
						begin := time.Now()
						_, err := produce(p, t.Context(), &stream.Record{Topic: "a", Partition: n, Value: make([]byte, 400)})
						kit.Is(t, err, stream.ErrBufferFull)
						kit.Eq(t, "retriable", stream.IsRetriable(err), true)
						kit.Eq(t, "unknown", errors.Is(err, stream.ErrOutcomeUnknown), false)
						kit.Eq(t, name+" waited", time.Since(begin), max(want, 0))
					}
					release()
					for i, got := range a.some(filled) {
						kit.Check(t, got.err)
						kit.Eq(t, "order", got.n, i)
					}
					kit.Eq(t, "end", rig.EndOf(t, eng, rig.TP("a", 0)), int64(1+filled))
					kit.Eq(t, "end of the other", rig.EndOf(t, eng, rig.TP("a", 1)), 0)
					everythingFits(t, p)
				})
			})
		}
	}
}

// The wait for memory stops as soon as the context ends, and the record is not sent (F14).
func TestContextEndsTheWaitForMemory(t *testing.T) {
	for name, produce := range rig.Verbs {
		t.Run(name, func(t *testing.T) {
			rig.OnSlowDisk(t, 1, func(t *testing.T, d *rig.SlowDisk, eng *stream.Engine) {
				p := rig.NewProducer(t, eng, stream.ProducerConfig{
					BufferMemory: smallBuffer, BatchSize: 512, MaxInFlight: 1, MaxBlock: time.Hour, DeliveryTimeout: 3 * time.Hour,
				})
				kit.Must(p.ProduceSync(t.Context(), &stream.Record{Topic: "a"}))(t)
				release := d.Hang()
				defer release()
				a := newAnswers(t)
				filled := 0
				blocked := make(chan struct{}, 1)
				background, stop := context.WithCancel(t.Context())
				defer stop()
				go func() { // fills the buffer and waits for more
					for background.Err() == nil {
						p.Produce(background, &stream.Record{Topic: "a", Value: make([]byte, 400)}, a.promise(filled))
						filled++
					}
					blocked <- struct{}{}
				}()
				synctest.Wait()
				stop() // the records in the buffer too
				<-blocked
				synctest.Wait()
				ended := len(a.list)
				for _, got := range a.some(ended) {
					kit.Is(t, got.err, context.Canceled)
				}
				b := newAnswers(t)
				fill, cancel := context.WithTimeout(t.Context(), time.Second)
				defer cancel()
				n := 0
				for fill.Err() == nil {
					p.Produce(fill, &stream.Record{Topic: "a", Value: make([]byte, 400)}, b.promise(n))
					n++
				}
				kit.Eq(t, "Produce ended after", time.Since(b.begin), time.Second)
				begin := time.Now()
				ctx, cancel := context.WithTimeout(t.Context(), 11*time.Second)
				defer cancel()
				_, err := produce(p, ctx, &stream.Record{Topic: "a", Value: make([]byte, wholeValue)})
				kit.Is(t, err, context.DeadlineExceeded)
				kit.Eq(t, "unknown", errors.Is(err, stream.ErrOutcomeUnknown), false)
				kit.Eq(t, "waited", time.Since(begin), 11*time.Second)
				release()
				everythingFits(t, p)
			})
		})
	}
}

// Memory is granted in request order for every method, so small records do not overtake a large one (F14).
func TestLargeRecordIsNotStarvedBySmallOnes(t *testing.T) {
	for name, produce := range rig.Verbs {
		t.Run(name, func(t *testing.T) {
			rig.OnSlowDisk(t, 1, func(t *testing.T, d *rig.SlowDisk, eng *stream.Engine) {
				p := rig.NewProducer(t, eng, stream.ProducerConfig{
					BufferMemory: smallBuffer, BatchSize: 256, MaxInFlight: 1, MaxBlock: time.Hour, DeliveryTimeout: 3 * time.Hour,
				})
				kit.Must(p.ProduceSync(t.Context(), &stream.Record{Topic: "a"}))(t)
				release := d.Hang()
				defer release()
				var wg sync.WaitGroup
				var mu sync.Mutex
				offsets := map[string]int64{}
				send := func(key string, size int) {
					wg.Go(func() {
						rec, err := produce(p, t.Context(), &stream.Record{Topic: "a", Value: make([]byte, size)})
						rig.Report(t, err)
						mu.Lock()
						defer mu.Unlock()
						offsets[key] = rec.Offset
					})
					synctest.Wait()
				}
				for i := range 40 { // more than there is room for
					send(fmt.Sprint("before ", i), 200)
				}
				send("large", wholeValue)
				for i := range 100 {
					send(fmt.Sprint("behind ", i), 1)
				}
				release()
				wg.Wait()
				for key, offset := range offsets {
					if before := strings.HasPrefix(key, "before"); before && offset > offsets["large"] ||
						!before && key != "large" && offset < offsets["large"] {
						t.Errorf("%s has offset %d, the large record %d", key, offset, offsets["large"])
					}
				}
				everythingFits(t, p)
			})
		})
	}
}

// Lingering batches of all partitions are sent as soon as a caller waits for memory (F14).
func TestFullBufferEndsLingering(t *testing.T) {
	rig.OnSlowDisk(t, 20, func(t *testing.T, d *rig.SlowDisk, eng *stream.Engine) {
		p := rig.NewProducer(t, eng, stream.ProducerConfig{
			BufferMemory: smallBuffer, BatchSize: 1024, Linger: time.Hour, DeliveryTimeout: 2 * time.Hour,
			Partitioner: stream.RoundRobinPartitioner(),
		})
		a := newAnswers(t)
		for i := range 200 {
			p.Produce(t.Context(), &stream.Record{Topic: "a", Value: make([]byte, 100)}, a.promise(i))
		}
		p.Produce(t.Context(), &stream.Record{Topic: "a", Value: make([]byte, wholeValue)}, a.promise(200))
		kit.Eq(t, "waited", time.Since(a.begin), 0)
		synctest.Wait()
		if len(a.list) < 180 {
			t.Fatalf("%d of 200 records have gone", len(a.list))
		}
		for _, got := range a.some(201) {
			kit.Check(t, got.err)
			if got.at != 0 && got.at != time.Hour {
				t.Fatalf("answered after %v", got.at)
			}
		}
		everythingFits(t, p)
	})
}

// A callback that produces into a full buffer gets ErrBufferFull immediately, regardless of MaxBlock.
func TestCallbackThatProducesDoesNotWaitForMemory(t *testing.T) {
	rig.OnSlowDisk(t, 2, func(t *testing.T, d *rig.SlowDisk, eng *stream.Engine) {
		p := rig.NewProducer(t, eng, stream.ProducerConfig{
			BufferMemory: smallBuffer, BatchSize: 512, MaxInFlight: 1, MaxBlock: time.Hour, DeliveryTimeout: 2 * time.Hour,
			Partitioner: stream.ManualPartitioner(),
		})
		kit.Must(p.ProduceSync(t.Context(), &stream.Record{Topic: "a"}))(t)
		release := d.Hang()
		defer release()
		inner, outer := newAnswers(t), newAnswers(t)
		background, stop := context.WithCancel(t.Context())
		p.Produce(t.Context(), &stream.Record{Topic: "a", Value: make([]byte, 400)}, nil) // in flight
		synctest.Wait()
		produceMore := func(rec stream.Receipt, err error) {
			begin := time.Now()
			for i := range 3 {
				p.Produce(context.Background(), &stream.Record{Topic: "a", Partition: 1, Value: make([]byte, wholeValue)},
					inner.promise(i))
			}
			if took := time.Since(begin); took != 0 {
				t.Errorf("Produce in a promise took %v", took)
			}
			outer.promise(0)(rec, err)
		}
		var wg sync.WaitGroup
		wg.Go(func() {
			for background.Err() == nil {
				p.Produce(background, &stream.Record{Topic: "a", Value: make([]byte, 400)}, nil)
			}
		})
		time.Sleep(time.Second)
		p.Produce(t.Context(), &stream.Record{Topic: "missing"}, produceMore) // it is refused while the buffer is full
		kit.Is(t, outer.next().err, stream.ErrUnknownTopic)
		for i, got := range inner.some(3) {
			kit.Is(t, got.err, stream.ErrBufferFull)
			kit.Eq(t, "order", got.n, i)
			kit.Eq(t, "answered after", got.at, time.Second)
		}
		stop()
		wg.Wait()
		release()
		kit.Is(t, p.Flush(t.Context()), context.Canceled) // of the call that was waiting
		everythingFits(t, p)
	})
}

// When the first call that waits for buffer memory gives up, the next one gets the free memory at once (F14).
func TestWaiterIsWokenWhenTheOneBeforeGivesUp(t *testing.T) {
	const maxBlock = 10 * time.Second
	for name, tc := range map[string]struct {
		timeout time.Duration // of the first waiter's context
		want    error
	}{
		"context":  {maxBlock / 2, context.DeadlineExceeded},
		"MaxBlock": {rig.Forever, stream.ErrBufferFull},
	} {
		t.Run(name, func(t *testing.T) {
			rig.OnSlowDisk(t, 1, func(t *testing.T, d *rig.SlowDisk, eng *stream.Engine) {
				p := rig.NewProducer(t, eng, stream.ProducerConfig{
					BufferMemory: smallBuffer, BatchSize: 256, MaxInFlight: 1, MaxBlock: maxBlock,
				})
				rig.Put(t, p, rig.TP("a", 0), "opens the log")
				release := d.Hang()
				defer release()
				for range 2 { // one batch in flight, and one that keeps its memory
					p.Produce(t.Context(), &stream.Record{Topic: "a", Value: make([]byte, 400)}, nil)
					synctest.Wait()
				}
				began := time.Now()
				ctx, cancel := context.WithTimeout(t.Context(), tc.timeout)
				defer cancel()
				large, small := make(chan error, 1), make(chan error, 1)
				go p.Produce(ctx, &stream.Record{Topic: "a", Value: make([]byte, wholeValue)},
					func(_ stream.Receipt, err error) { large <- err })
				time.Sleep(time.Second)
				p.Produce(t.Context(), &stream.Record{Topic: "a", Value: make([]byte, 400)},
					func(_ stream.Receipt, err error) { small <- err })
				if got, want := time.Since(began), min(tc.timeout, maxBlock); got != want {
					t.Fatalf("the first waiter gave up at %v, and the one behind it returned at %v", want, got)
				}
				release()
				kit.Is(t, <-large, tc.want)
				kit.Check(t, <-small)
				everythingFits(t, p)
			})
		})
	}
}

// 64 goroutines share a small buffer by all methods, with records of all sizes: each gets its turn, nothing fails
// (F14).
func TestManyGoroutinesShareASmallBuffer(t *testing.T) {
	kit.Slow(t)
	r := kit.Rand(t)
	for _, c := range []stream.ProducerConfig{
		{BatchSize: 1}, {BatchSize: 512}, {BatchSize: smallBuffer},
		{BatchSize: 300, Linger: time.Hour, DeliveryTimeout: 9 * time.Hour},
		{BatchSize: 1000, MaxInFlight: 1, Compression: stream.CompressionLZ4},
		{BatchSize: 2000, Linger: time.Millisecond, Compression: stream.CompressionZstd, Acks: stream.AcksWritten},
	} {
		rig.OnSlowDisk(t, 5, func(t *testing.T, d *rig.SlowDisk, eng *stream.Engine) {
			d.OnSync(func(string) { time.Sleep(time.Millisecond) })
			c.BufferMemory, c.MaxBlock, c.Partitioner = smallBuffer, time.Hour, stream.RoundRobinPartitioner()
			p := rig.NewProducer(t, eng, c)
			const each = 30
			var wg sync.WaitGroup
			var promised atomic.Int32
			for range 64 {
				seed := r.Uint64()
				wg.Go(func() {
					r := rand.New(rand.NewPCG(seed, 0))
					for range each {
						rec := stream.Record{Topic: "a", Value: make([]byte, r.IntN(100))}
						if r.IntN(10) == 0 {
							rec.Value = make([]byte, r.IntN(wholeValue))
						}
						switch r.IntN(4) {
						case 0:
							_, err := p.ProduceSync(t.Context(), &rec)
							rig.Report(t, err)
							promised.Add(1)
						case 1:
							_, err := p.ProduceAll(t.Context(), []stream.Record{rec}, nil)
							rig.Report(t, err)
							promised.Add(1)
						default:
							p.Produce(t.Context(), &rec, func(_ stream.Receipt, err error) {
								rig.Report(t, err)
								promised.Add(1)
							})
						}
					}
				})
			}
			wg.Wait()
			kit.Check(t, p.Flush(t.Context()))
			kit.Eq(t, "answers", promised.Load(), 64*each)
			total := int64(0)
			for n := range int32(5) {
				total += rig.EndOf(t, eng, rig.TP("a", n))
			}
			kit.Eq(t, "records", total, 64*each)
			d.OnSync(nil)
			everythingFits(t, p)
		})
	}
}

// No failure leaks buffer memory: cancelled or refused records, a full disk, failed syncs, timeouts, a deleted topic or
// abandoned waits (F14).
func TestBufferMemoryComesBackWhateverFails(t *testing.T) {
	kit.Slow(t)
	r := kit.Rand(t)
	for round := range 20 {
		seed := r.Uint64()
		rig.OnSlowDisk(t, 3, func(t *testing.T, d *rig.SlowDisk, eng *stream.Engine) {
			r := rand.New(rand.NewPCG(seed, 0))
			rig.Create(t, eng, "gone", 2)
			p := rig.NewProducer(t, eng, stream.ProducerConfig{
				BufferMemory: smallBuffer, BatchSize: 1 + r.IntN(2000), MaxInFlight: 1 + r.IntN(5),
				MaxBlock:        time.Duration(r.IntN(3)-1) * 20 * time.Millisecond,
				Linger:          time.Duration(r.IntN(3)) * 5 * time.Millisecond,
				DeliveryTimeout: time.Duration(20+r.IntN(1000)) * time.Millisecond, Retries: r.IntN(3) - 1,
				Compression: stream.Compression(r.IntN(5)), Partitioner: stream.RoundRobinPartitioner(),
				MaxMessageBytes: smallBuffer,
			})
			slow := round%2 == 0 // a reopening partition syncs under a lock, which would stall virtual time
			var mode atomic.Int32
			d.Inject(func(op vfs.Op) error {
				switch m := mode.Load(); {
				case m == 1 && !slow && op.Kind == vfs.OpSync && len(op.Name) > 4 && op.Name[len(op.Name)-4:] == ".log":
					return syscall.EIO
				case m == 2 && op.Kind == vfs.OpReserve:
					return vfs.ErrNoSpace
				}
				return nil
			})
			d.OnSync(func(string) {
				if slow && mode.Load() == 3 {
					time.Sleep(700 * time.Millisecond)
				}
			})
			var wg sync.WaitGroup
			var sent, answered atomic.Int32
			for range 16 {
				seed := r.Uint64()
				wg.Go(func() {
					r := rand.New(rand.NewPCG(seed, 0))
					for range 40 {
						ctx, cancel := context.WithTimeout(t.Context(), time.Duration(r.IntN(200))*time.Millisecond)
						rec := stream.Record{
							Topic: []string{"a", "a", "a", "gone", "none"}[r.IntN(5)], Value: make([]byte, r.IntN(600)),
							Acks: stream.Acks(r.IntN(4)),
						}
						if r.IntN(10) == 0 {
							rec.Value = make([]byte, r.IntN(smallBuffer+100))
						}
						sent.Add(1)
						switch r.IntN(4) {
						case 0:
							_, _ = p.ProduceSync(ctx, &rec)
							answered.Add(1)
						case 1:
							_, _ = p.ProduceAll(ctx, []stream.Record{rec, rec}, nil)
							answered.Add(1)
						default:
							p.Produce(ctx, &rec, func(stream.Receipt, error) { answered.Add(1) })
							if r.IntN(2) == 0 {
								time.Sleep(time.Duration(r.IntN(30)) * time.Millisecond)
							}
						}
						if r.IntN(3) > 0 {
							cancel()
						} else {
							time.AfterFunc(time.Second, cancel)
						}
					}
				})
			}
			wg.Go(func() {
				for range 8 {
					time.Sleep(time.Duration(r.IntN(300)) * time.Millisecond)
					mode.Store(int32(r.IntN(4)))
				}
				if err := eng.Admin().DeleteTopic(t.Context(), "gone"); err != nil && !errors.Is(err, stream.ErrMetaFailed) {
					t.Error(err)
				}
				mode.Store(0)
			})
			wg.Wait()
			time.Sleep(15 * time.Second) // partitions that failed are reopened
			kit.Check(t, p.Flush(t.Context()))
			kit.Eq(t, fmt.Sprintf("round %d, seed %d: answers", round, seed), answered.Load(), sent.Load())
			d.OnSync(nil)
			everythingFits(t, p)
		})
	}
}

// A record larger than the buffer is refused immediately, regardless of MaxBlock, and does not affect other records
// (F9, F14).
func TestRecordLargerThanTheBuffer(t *testing.T) {
	for name, produce := range rig.Verbs {
		t.Run(name, func(t *testing.T) {
			rig.OnSlowDisk(t, 1, func(t *testing.T, d *rig.SlowDisk, eng *stream.Engine) {
				p := rig.NewProducer(t, eng, stream.ProducerConfig{BufferMemory: smallBuffer, BatchSize: 512, MaxBlock: time.Hour})
				begin := time.Now()
				_, err := produce(p, t.Context(), &stream.Record{Topic: "a", Value: make([]byte, smallBuffer+1)})
				if name != "ProduceSync" || err != nil { // a call may bypass the buffer if nothing is buffered
					if !errors.Is(err, stream.ErrBufferFull) && !errors.Is(err, stream.ErrRecordTooLarge) {
						t.Fatal(err)
					}
					kit.Eq(t, "end", rig.EndOf(t, eng, rig.TP("a", 0)), 0)
				}
				kit.Eq(t, "waited", time.Since(begin), 0)
				everythingFits(t, p)
			})
		})
	}
}

// flatMebibytes is the number of mebibytes that TestProducingKeepsMemoryFlat produces.
func flatMebibytes() int { return kit.Rounds(30, 300) }

// BufferMemory bounds the heap for any volume of records, however slow the callbacks are (F14).
func TestProducingKeepsMemoryFlat(t *testing.T) {
	total := uint64(flatMebibytes()) << 20
	defer debug.SetMemoryLimit(debug.SetMemoryLimit(256 << 20))
	eng := kit.Must(stream.Open(t.TempDir(), nil))(t)
	defer eng.Close()
	kit.Check(t, eng.Admin().CreateTopic(t.Context(), "a", stream.TopicConfig{
		Partitions: 4, SegmentBytes: 64 << 20, RetentionBytes: 256 << 20,
	}))
	const buffer = 16 << 20
	p := rig.NewProducer(t, eng, stream.ProducerConfig{Acks: stream.AcksWritten, BufferMemory: buffer})
	value := []byte(strings.Repeat("0123456789", 100))
	var heap, most uint64
	var stats runtime.MemStats
	defer debug.SetGCPercent(debug.SetGCPercent(100))
	runtime.GC() // the garbage of other tests
	runtime.ReadMemStats(&stats)
	before := stats.HeapInuse
	acked, work := 0, 0
	promise := func(_ stream.Receipt, err error) {
		if err != nil {
			t.Error(err)
		}
		for i := range value { // slower than the producer
			work += int(value[i])
		}
		acked++
	}
	n := 0
	for sent := uint64(0); sent < total; sent += uint64(len(value)) {
		p.Produce(context.Background(), &stream.Record{Topic: "a", Value: value}, promise)
		if n++; n%20000 == 0 {
			runtime.ReadMemStats(&stats)
			heap = stats.HeapInuse
			most = max(most, heap)
		}
	}
	kit.Check(t, p.Flush(t.Context()))
	kit.Eq(t, "promises", acked, n)
	runtime.GC()
	runtime.ReadMemStats(&stats)
	t.Logf("%s in %d records; heap at most %s, %s afterwards, %s of memory from the system", humanize.Bytes(total),
		n, humanize.IBytes(most), humanize.IBytes(stats.HeapInuse), humanize.IBytes(stats.Sys))
	if limit := 2*before + 32<<20 + 2*buffer; most > limit {
		t.Errorf("the heap had %s, with a buffer of %s", humanize.IBytes(most), humanize.IBytes(buffer))
	}
}

// A batch opened while a caller waits for memory is sent too (F14).
func TestBatchOpenedWhileMemoryIsShort(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		d := &hangCreate{Sim: vfs.NewSim(1)}
		eng := kit.Must(stream.Open("/data", internals.OnFS(d, stream.Options{MinFree: -1, SyncInterval: rig.Forever})))(t)
		defer func() { rig.Report(t, eng.Close()) }()
		rig.Create(t, eng, "a", 7)
		const size = 1000
		p := rig.NewProducer(t, eng, stream.ProducerConfig{
			BatchSize: size, BufferMemory: 5 * size, Linger: time.Minute, Acks: stream.AcksWritten,
			Partitioner: stream.ManualPartitioner(),
		})
		for n := 4; n < 7; n++ {
			kit.Must(p.ProduceSync(t.Context(), &stream.Record{Topic: "a", Partition: int32(n)}))(t)
		}
		free := make(chan struct{})
		d.wait.Store(&free)
		a := newAnswers(t)
		for n := range 4 {
			p.Produce(t.Context(), &stream.Record{Topic: "a", Partition: int32(n)}, a.promise(n))
		}
		p.Produce(t.Context(), &stream.Record{Topic: "a", Partition: 4}, a.promise(4))
		// waits and forces a flush: four senders hang
		go p.Produce(t.Context(), &stream.Record{Topic: "a", Partition: 5}, a.promise(5))
		synctest.Wait()
		ctx, cancel := context.WithCancel(t.Context())
		go p.Produce(ctx, &stream.Record{Topic: "a", Partition: 6}, a.promise(6)) // waits
		synctest.Wait()
		kit.Must(p.ProduceSync(t.Context(), &stream.Record{Topic: "a", Partition: 4}))(t) // frees memory for 5
		synctest.Wait()
		cancel()
		synctest.Wait()
		d.wait.Store(nil)
		close(free)
		for range 7 {
			select {
			case <-a.list:
			case <-time.After(100 * time.Hour):
				t.Fatal("a record has no answer after 100 hours")
			}
		}
	})
}

// A waiting call gets the memory of batches that a sender left queued (F14).
func TestMemoryOfBatchesThatASenderLeaves(t *testing.T) {
	onFullDisk(t, func(t *testing.T, eng *stream.Engine, space func()) {
		p := rig.NewProducer(t, eng, stream.ProducerConfig{
			Retries: -1, BatchSize: 200, Linger: time.Hour, DeliveryTimeout: 2 * time.Hour, BufferMemory: 200 * 101,
			Acks: stream.AcksWritten,
		})
		a := newAnswers(t)
		for i := range 101 {
			p.Produce(t.Context(), &stream.Record{Topic: "a", Value: make([]byte, 100)}, a.promise(i))
		}
		time.Sleep(2 * time.Second)
		space()
		time.Sleep(2 * time.Second)
		began := time.Now()
		// needs the memory of the queued batches
		p.Produce(t.Context(), &stream.Record{Topic: "a", Value: make([]byte, 16000)}, a.promise(101))
		kit.Eq(t, "blocked", time.Since(began) < time.Minute, true)
		for range 102 {
			kit.Check(t, a.next().err)
		}
	})
}

// Memory that a call has waited for is given back if its record has become a duplicate (F14).
func TestMemoryOfACallThatBecameADuplicate(t *testing.T) {
	rig.OnSlowDisk(t, 2, func(t *testing.T, d *rig.SlowDisk, eng *stream.Engine) {
		p := rig.NewProducer(t, eng, stream.ProducerConfig{
			Name: "n", BatchSize: 1000, BufferMemory: 4200, Partitioner: stream.ManualPartitioner(),
		})
		for n := range int32(2) {
			kit.Must(p.ProduceSync(t.Context(), &stream.Record{Topic: "a", Partition: n}))(t)
		}
		release := d.Hang()
		defer release()
		a := newAnswers(t)
		p.Produce(t.Context(), &stream.Record{Topic: "a", Partition: 1}, a.promise(0))
		synctest.Wait()
		go p.Produce(t.Context(), &stream.Record{Topic: "a", Sequence: 5, Value: make([]byte, 4000)}, a.promise(1))
		synctest.Wait()
		kit.Must(p.ProduceSync(t.Context(), &stream.Record{Topic: "a", Sequence: 6, Acks: stream.AcksWritten}))(t)
		release()
		for range 2 {
			a.next()
		}
		kit.Check(t, p.Flush(t.Context()))
		synctest.Wait()
		kit.Eq(t, "memory in use", p.Metrics().BufferBytes, 0)
	})
}

// Records above BatchSize share their buffers, whatever their sizes, and arrive as they were sent.
func TestLargeRecordsShareBuffers(t *testing.T) {
	const records, most = 100, 100 << 10
	w, r := rig.NewDamagedDir(t), kit.Rand(t) // on the disk, whose writes allocate nothing
	rig.Create(t, w.Open(), "a", 1)
	p := rig.NewProducer(t, w.Eng, stream.ProducerConfig{Acks: stream.AcksWritten})
	source := []byte(strings.Repeat("0123456789", most/5))
	var sent [records][]byte
	var before, after runtime.MemStats
	defer runtime.GOMAXPROCS(runtime.GOMAXPROCS(1)) // a sync.Pool has a buffer for each processor
	runtime.ReadMemStats(&before)
	for i := range sent {
		sent[i] = source[i:][:most-min(i, 1)*r.IntN(most/4)]
		p.Produce(t.Context(), &stream.Record{Topic: "a", Value: sent[i]}, nil)
		kit.Check(t, p.Flush(t.Context()))
	}
	runtime.ReadMemStats(&after)
	// Under the race detector a sync.Pool drops a quarter of its buffers.
	if allocated := after.TotalAlloc - before.TotalAlloc; allocated > records*most*4/5 {
		t.Errorf("%d records allocated %s", records, humanize.IBytes(allocated))
	}
	for i, got := range rig.ReadAll(t, w.Eng, rig.TP("a", 0)) {
		kit.Eq(t, "the value is the one sent", bytes.Equal(got.Value, sent[i]), true)
	}
	kit.Eq(t, "end", rig.EndOf(t, w.Eng, rig.TP("a", 0)), records)
}

// The surplus of a reused buffer comes back with the rest (F14).
func TestSurplusOfAReusedBufferComesBack(t *testing.T) {
	rig.OnSlowDisk(t, 1, func(t *testing.T, _ *rig.SlowDisk, eng *stream.Engine) {
		p := rig.NewProducer(t, eng, stream.ProducerConfig{BufferMemory: smallBuffer, BatchSize: 512})
		for i := range 8 {
			kit.Must(p.ProduceAll(t.Context(), []stream.Record{{Topic: "a", Value: make([]byte, 1000-25*i)}}, nil))(t)
		}
		everythingFits(t, p)
	})
}
