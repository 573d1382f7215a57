package producer_test

import (
	"context"
	"errors"
	"fmt"
	"runtime"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/internal/test/rig"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/streamtest"
)

// Callbacks run one at a time and in offset order within each partition, whatever order the syncs finish in. A fast
// partition does not wait for a slow one.
func TestCallbacksOfASlowPartitionHoldBackNoOther(t *testing.T) {
	rig.OnSlowDisk(t, 2, func(t *testing.T, d *rig.SlowDisk, eng *stream.Engine) {
		p := rig.NewProducer(t, eng, stream.ProducerConfig{BatchSize: 1, Partitioner: stream.ManualPartitioner(), MaxInFlight: 5})
		kit.Must(p.ProduceSync(t.Context(), &stream.Record{Topic: "a"}))(t)
		kit.Must(p.ProduceSync(t.Context(), &stream.Record{Topic: "a", Partition: 1}))(t)
		d.OnSync(func(name string) {
			if name == "/data/topics/a-0/00000000000000000000.log" {
				time.Sleep(time.Second)
			}
		})
		a := newAnswers(t)
		for i := range 8 {
			p.Produce(t.Context(), &stream.Record{Topic: "a", Partition: int32(i % 2)}, a.promise(i))
		}
		synctest.Wait()
		kit.Eq(t, "answers of the fast one at once", len(a.list), 4)
		next := [2]int64{1, 1}
		for _, got := range a.some(8) {
			kit.Check(t, got.err)
			kit.Eq(t, "offset", got.rec.Offset, next[got.rec.Partition])
			next[got.rec.Partition]++
			if got.n%2 == 1 {
				kit.Eq(t, "answered after", got.at, 0)
			}
		}
	})
}

// An AcksNone record is acknowledged with offset -1 as soon as it is buffered, and reaches the log later.
func TestAcksNoneIsAnsweredWhenItIsBuffered(t *testing.T) {
	for name, produce := range rig.Verbs {
		t.Run(name, func(t *testing.T) {
			rig.OnSlowDisk(t, 1, func(t *testing.T, d *rig.SlowDisk, eng *stream.Engine) {
				p := rig.NewProducer(t, eng, stream.ProducerConfig{Linger: time.Hour, DeliveryTimeout: 2 * time.Hour})
				begin := time.Now()
				p.Produce(t.Context(), &stream.Record{Topic: "a", Value: []byte("0")}, nil) // a batch that lingers
				rec := kit.Must(produce(p, t.Context(),
					&stream.Record{Topic: "a", Value: []byte("1"), Acks: stream.AcksNone}))(t)
				kit.Eq(t, "waited", time.Since(begin), 0)
				kit.Eq(t, "receipt", []any{rec.Offset, rec.Acks, rec.Partition, rec.Topic}, []any{-1, stream.AcksNone, 0, "a"})
				kit.Check(t, p.Flush(t.Context()))
				kit.Eq(t, "log", rig.Values(rig.ReadAll(t, eng, rig.TP("a", 0))), rig.Numbers(0, 2))
			})
		})
	}
}

// All callbacks run once and in order, however each one exits.
func TestCallbacksThatPanicAndExit(t *testing.T) {
	rig.OnSlowDisk(t, 1, func(t *testing.T, d *rig.SlowDisk, eng *stream.Engine) {
		p := rig.NewProducer(t, eng, stream.ProducerConfig{BatchSize: 200})
		var order []int
		ctx, cancel := context.WithCancel(t.Context())
		for i := range 200 {
			c := t.Context()
			if i%10 == 9 {
				c = ctx
			}
			p.Produce(c, &stream.Record{Topic: "a", Acks: stream.AcksWritten + stream.Acks(i%2)},
				func(_ stream.Receipt, err error) {
					if err == nil {
						order = append(order, i)
					}
					switch i % 4 {
					case 0:
						panic(fmt.Sprint(i))
					case 1:
						runtime.Goexit()
					case 2:
						panic(errors.New("in a promise"))
					}
				})
		}
		cancel()
		kit.Check(t, p.Flush(t.Context()))
		last := -1
		for _, i := range order {
			if i <= last {
				t.Fatalf("promise %d after %d", i, last)
			}
			last = i
		}
		kit.Eq(t, "records", rig.EndOf(t, eng, rig.TP("a", 0)), int64(len(order)))
		kit.Must(p.ProduceSync(t.Context(), &stream.Record{Topic: "a"}))(t)
		kit.Check(t, p.Close(t.Context()))
	})
}

// A callback that exits its goroutine, as t.FailNow does, does not block later ones.
func TestCallbackThatEndsItsGoroutine(t *testing.T) {
	eng := streamtest.New(t)
	rig.Create(t, eng, "a", 1)
	p := rig.NewProducer(t, eng, stream.ProducerConfig{})
	var got []int
	for i := range 20 {
		p.Produce(t.Context(), &stream.Record{Topic: "a"}, func(stream.Receipt, error) {
			got = append(got, i)
			if i%3 == 0 {
				runtime.Goexit()
			}
		})
	}
	kit.Check(t, p.Flush(t.Context()))
	kit.Eq(t, "promises", len(got), 20)
	for i, n := range got {
		kit.Eq(t, "order", n, i)
	}
}

// Callbacks run one at a time, even after the producer is closed.
func TestCallbacksOfAClosedProducerRunOneAtATime(t *testing.T) {
	eng := streamtest.New(t)
	rig.Create(t, eng, "a", 1)
	p := rig.NewProducer(t, eng, stream.ProducerConfig{})
	kit.Check(t, p.Close(t.Context()))
	var running, ran atomic.Int32
	done := make(chan struct{}, 100)
	for range 100 {
		go p.Produce(context.Background(), &stream.Record{Topic: "a"}, func(_ stream.Receipt, err error) {
			if running.Add(1) != 1 {
				t.Error("two promises at once")
			}
			kit.Is(t, err, stream.ErrClosed)
			ran.Add(1)
			running.Add(-1)
			done <- struct{}{}
		})
	}
	for range 100 {
		<-done
	}
	kit.Eq(t, "promises", ran.Load(), 100)
}

// Callbacks run once each, one at a time, in offset order within a partition. Flush waits for all of them.
func TestCallbacksRunOnceInOffsetOrder(t *testing.T) {
	const goroutines, each, partitions = 4, 250, 3
	rig.OnFileSystems(t, func(t *testing.T, g *rig.Dir) {
		eng := g.Open()
		rig.Create(t, eng, "a", partitions)
		p := rig.NewProducer(t, eng, stream.ProducerConfig{Partitioner: stream.RoundRobinPartitioner()})
		var running atomic.Int32
		var runs [goroutines * each]int
		var last [partitions]int64
		for i := range last {
			last[i] = -1
		}
		var wg sync.WaitGroup
		for k := range goroutines {
			wg.Go(func() {
				for i := range each {
					r := &stream.Record{Topic: "a", Acks: stream.AcksWritten}
					if i%50 == 0 {
						r.Acks = stream.AcksSynced
					}
					p.Produce(t.Context(), r, func(rec stream.Receipt, err error) {
						defer running.Add(-1)
						if n := running.Add(1); n != 1 || err != nil {
							t.Errorf("%d promises at once, error %v", n, err)
						}
						runs[k*each+i]++
						if rec.Offset != last[rec.Partition]+1 {
							t.Errorf("partition %d: offset %d after %d", rec.Partition, rec.Offset, last[rec.Partition])
						}
						last[rec.Partition] = rec.Offset
					})
				}
			})
		}
		wg.Wait()
		kit.Check(t, p.Flush(t.Context()))
		for i, n := range runs {
			if n != 1 {
				t.Fatalf("promise %d ran %d times", i, n)
			}
		}
	})
}

func TestCallbackMayPanicAndMayProduce(t *testing.T) {
	rig.OnFileSystems(t, func(t *testing.T, g *rig.Dir) {
		eng := g.Open()
		rig.Create(t, eng, "a", 1)
		p := rig.NewProducer(t, eng, stream.ProducerConfig{})
		order := make(chan int64, 2)
		note := func(r stream.Receipt, err error) {
			if err != nil {
				t.Error(err)
			}
			order <- r.Offset
		}
		p.Produce(t.Context(), &stream.Record{Topic: "a"}, func(r stream.Receipt, err error) {
			note(r, err)
			p.Produce(t.Context(), &stream.Record{Topic: "a"}, func(r stream.Receipt, err error) {
				note(r, err)
				p.Produce(t.Context(), &stream.Record{Topic: "a"}, nil)
				panic("in a promise")
			})
			panic(errors.New("in a promise"))
		})
		kit.Eq(t, "order", []int64{<-order, <-order}, []int64{0, 1})
		kit.Check(t, p.Flush(t.Context()))
		kit.Must(p.ProduceSync(t.Context(), &stream.Record{Topic: "a"}))(t)
		kit.Eq(t, "end", rig.EndOf(t, eng, rig.TP("a", 0)), 4)
	})
}

// Flush also waits for the callbacks of refused records.
func TestFlushWaitsForTheCallbacksOfRefusedRecords(t *testing.T) {
	for _, how := range refusals() {
		for _, name := range []string{"", "n"} {
			t.Run(how.name+" "+name, func(t *testing.T) {
				onFullBuffer(t, name, func(t *testing.T, eng *stream.Engine, p stream.Producer, release func()) {
					begin := time.Now()
					ran := false
					p.Produce(how.ctx, &stream.Record{Topic: "a", Value: make([]byte, how.size)}, func(_ stream.Receipt, err error) {
						time.Sleep(time.Second)
						ran = true
						kit.Is(t, err, how.want)
					})
					release()
					kit.Check(t, p.Flush(t.Context()))
					kit.Eq(t, "Flush waited", time.Since(begin), time.Second)
					kit.Eq(t, "ran", ran, true)
				})
			})
		}
	}
}

// Flush waits for the callbacks of records that are blocked by a failed sequence.
func TestFlushWaitsForTheCallbacksOfBlockedRecords(t *testing.T) {
	rig.OnSlowDisk(t, 1, func(t *testing.T, d *rig.SlowDisk, eng *stream.Engine) {
		p := rig.NewProducer(t, eng, stream.ProducerConfig{Name: "n", Linger: time.Minute})
		ran := 0
		slow := func(stream.Receipt, error) { time.Sleep(time.Second); ran++ }
		failSequence(t, p, 1)
		p.Produce(t.Context(), &stream.Record{Topic: "a", Sequence: 2}, slow)
		p.Produce(t.Context(), &stream.Record{Topic: "a", Sequence: 3}, slow)
		p.Produce(t.Context(), &stream.Record{Topic: "a"}, slow)
		kit.Check(t, p.Flush(t.Context()))
		kit.Eq(t, "promises", ran, 3)
		p.Produce(t.Context(), &stream.Record{Topic: "a", Sequence: 4}, slow)
		kit.Check(t, p.Flush(t.Context()))
		kit.Eq(t, "promises", ran, 4)
		kit.Eq(t, "end", rig.EndOf(t, eng, rig.TP("a", 0)), 1)
	})
}

func TestFlushWaitsForTheCallbacksOrItsContext(t *testing.T) {
	eng := streamtest.New(t)
	rig.Create(t, eng, "a", 1)
	p := rig.NewProducer(t, eng, stream.ProducerConfig{})
	release := make(chan struct{})
	ran := false
	p.Produce(t.Context(), &stream.Record{Topic: "a"}, func(stream.Receipt, error) { <-release; ran = true })
	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	kit.Is(t, p.Flush(ctx), context.Canceled)
	close(release)
	kit.Check(t, p.Flush(t.Context()))
	if !ran {
		t.Fatal("Flush returned before the promise had run")
	}
}
