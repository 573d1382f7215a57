package main

import (
	"context"
	"fmt"
	"runtime"
	"sync"
	"testing"
	"testing/synctest"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
)

// This file measures calls beside groups that run, which the worlds of bench_growth_test.go lack. No such call may cost more beside more
// groups.

// readerWorld is an engine in memory with bounded topics. Each has a group of its name, whose member waits for records.
type readerWorld struct {
	testing.TB
	engine   *stream.Engine
	producer stream.Producer
	serial   int
}

func newReaderWorld(t testing.TB, groups int) *readerWorld {
	w := &readerWorld{TB: t, engine: kit.Must(stream.OpenMemory(nil))(t)}
	var running sync.WaitGroup
	t.Cleanup(func() {
		kit.Check(t, w.engine.Close())
		running.Wait()
	})
	for i := range groups {
		kit.Check(t, w.engine.Admin().CreateTopic(t.Context(), fmt.Sprint("t", i), stream.TopicConfig{MaxBacklogBytes: 1 << 20}))
	}
	for i := range groups {
		name := fmt.Sprint("t", i)
		c := kit.Must(w.engine.NewConsumer(t.Context(), stream.ConsumerConfig{Group: name, Topics: []string{name}}))(t)
		running.Go(func() {
			for range c.Records(context.Background()) {
			}
		})
	}
	w.producer = kit.Must(w.engine.NewProducer(t.Context(), stream.ProducerConfig{}))(t)
	return w
}

var callsBesideReaders = map[string]func(w *readerWorld){
	"Produce,bounded": func(w *readerWorld) {
		kit.Must(w.producer.ProduceSync(w.Context(), &stream.Record{Topic: "t0"}))(w)
	},
	"CreateTopic": func(w *readerWorld) {
		kit.Check(w, w.engine.Admin().CreateTopic(w.Context(), fmt.Sprint("new", w.serial), stream.TopicConfig{}))
	},
}

// measure returns the cost of a call, and of what it wakes before settle returns. It first changes the bound of t0, which then has to find
// its readers anew, as it does twice a second.
func (w *readerWorld) measure(run func(*readerWorld), settle func()) cost {
	w.serial++
	kit.Must(w.engine.Admin().EnsureTopic(w.Context(), "t0", stream.TopicConfig{MaxBacklogBytes: int64(1<<30 + w.serial)}))(w)
	settle()
	return costOf(func() {
		run(w)
		settle()
	})
}

// BenchmarkGrowthBesideReaders is BenchmarkGrowth for 500 and 5000 running groups.
func BenchmarkGrowthBesideReaders(b *testing.B) {
	usual, large := newReaderWorld(b, 500), newReaderWorld(b, 5000)
	for name, run := range callsBesideReaders {
		b.Run(name, func(b *testing.B) {
			var costs comparison
			for b.Loop() {
				costs.usual = append(costs.usual, usual.measure(run, runtime.Gosched))
				costs.large = append(costs.large, large.measure(run, runtime.Gosched))
			}
			costs.report(b, false)
		})
	}
}

func TestGrowthBesideReaders(t *testing.T) {
	kit.CountsExactAllocations(t) // one iterator of the store that its pool has dropped is more than the slack
	synctest.Test(t, func(t *testing.T) {
		usual, large := newReaderWorld(t, 10), newReaderWorld(t, 100)
		for name, run := range callsBesideReaders {
			var costs comparison
			for range 3 {
				costs.usual = append(costs.usual, usual.measure(run, synctest.Wait))
				costs.large = append(costs.large, large.measure(run, synctest.Wait))
			}
			costs.check(t, name, false)
		}
	})
}
