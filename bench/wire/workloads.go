package main

import (
	"cmp"
	"errors"
	"runtime"
	"sync"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/runnelmq/runnel/bench/internal/dataset"
	"github.com/runnelmq/runnel/bench/internal/stats"
)

type workload struct {
	name          string
	size, records int       // bytes of a value; records for each metric
	opts          []kgo.Opt // of the producer
	metrics       []metric  // measured in this order, on one topic
}

type metric struct {
	name     string
	duration bool // less is better
	measure  func(t *trial, n int) (float64, error)
}

var bulk = []metric{{"produce, k/s", false, (*trial).produce}, {"consume, k/s", false, (*trial).consume}}

var workloads = []workload{
	{"100B", 100, 300_000, nil, bulk},
	{"1KiB", 1024, 50_000, nil, bulk},
	{"latency", 100, 1000, []kgo.Opt{kgo.ProducerLinger(0)}, []metric{
		{"one at a time, k/s", false, (*trial).oneAtATime}, {"end to end, p50 in µs", true, (*trial).endToEnd},
	}},
}

var errTally = errors.New("the consumer got other records than were sent")

func thousandsPerSecond(n int, d time.Duration) float64 { return float64(n) / d.Seconds() / 1000 }

func (t *trial) produce(n int) (float64, error) {
	var failure error
	promise := func(_ *kgo.Record, err error) {
		if err != nil {
			failure = err
		}
	}
	runtime.GC()
	began := time.Now()
	for range n {
		t.producer.Produce(t.ctx, t.nextRecord(), promise)
	}
	if err := t.producer.Flush(t.ctx); err != nil {
		return 0, err
	}
	return thousandsPerSecond(n, time.Since(began)), failure
}

// onFetch is a hook that is called when a Fetch request has been written.
type onFetch func() time.Time

func (f onFetch) OnBrokerWrite(_ kgo.BrokerMetadata, key int16, _ int, _, _ time.Duration, _ error) {
	if kmsg.Key(key) == kmsg.Fetch {
		f()
	}
}

// consume times the first read of the topic, from the first Fetch on.
func (t *trial) consume(int) (float64, error) {
	runtime.GC()
	began := onFetch(sync.OnceValue(time.Now))
	consumer, err := t.newConsumer(kgo.WithHooks(began))
	if err != nil {
		return 0, err
	}
	defer consumer.Close()
	var got dataset.Tally
	err = t.readToEnd(consumer, func(r *kgo.Record) { got.Add(r.Key, r.Value, r.Offset) })
	rate := thousandsPerSecond(t.sent, time.Since(began()))
	return rate, cmp.Or(err, t.compare(got))
}

func (t *trial) compare(got dataset.Tally) error {
	if got != dataset.Expected(t.gen, 0, t.sent) {
		return errTally
	}
	return nil
}

func (t *trial) oneAtATime(n int) (float64, error) {
	runtime.GC()
	began := time.Now()
	for range n {
		if err := t.produceOne(); err != nil {
			return 0, err
		}
	}
	return thousandsPerSecond(n, time.Since(began)), nil
}

// endToEnd times each record until it is acknowledged and a second client has polled it. Then it sends the next one.
func (t *trial) endToEnd(n int) (float64, error) {
	consumer, err := t.newConsumer()
	if err != nil {
		return 0, err
	}
	defer consumer.Close()
	var got dataset.Tally
	visit := func(r *kgo.Record) { got.Add(r.Key, r.Value, r.Offset) }
	if err := t.readToEnd(consumer, visit); err != nil {
		return 0, err
	}
	micros := make([]float64, n)
	for i := range micros {
		began := time.Now()
		if err := t.produceOne(); err != nil {
			return 0, err
		}
		if err := t.readToEnd(consumer, visit); err != nil {
			return 0, err
		}
		micros[i] = time.Since(began).Seconds() * 1e6
	}
	return stats.Median(micros), t.compare(got)
}
