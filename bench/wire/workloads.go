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
	"github.com/runnelmq/runnel/bench/internal/harness"
	"github.com/runnelmq/runnel/internal/tool/stats"
)

type workload struct {
	name          string
	size, records int       // bytes of a value; records for each metric
	opts          []kgo.Opt // of the producer
	metrics       []metric  // measured in this order, on one topic
}

type metric struct {
	name    string
	unit    harness.Metric
	measure func(t *trial, n int) (float64, error)
}

// key tells the metrics of one trial apart.
func (m metric) key() harness.Metric { return harness.Metric(m.name) }

var bulk = []metric{{"produce", harness.Rate, (*trial).produce}, {"consume", harness.Rate, (*trial).consume}}

var workloads = []workload{
	{"100B", 100, 300_000, nil, bulk},
	{"1KiB", 1024, 50_000, nil, bulk},
	{"latency", 100, 1000, []kgo.Opt{kgo.ProducerLinger(0)}, []metric{
		{"one at a time", harness.Rate, (*trial).oneAtATime}, {"end to end, p50", harness.P50, (*trial).endToEnd},
	}},
}

var errTally = errors.New("the consumer got other records than were sent")

func (t *trial) produce(n int) (float64, error) {
	var failure error
	promise := func(_ *kgo.Record, err error) {
		if err != nil {
			failure = err
		}
	}
	stopwatch := harness.Start(harness.Counters{})
	for range n {
		t.producer.Produce(t.ctx, t.nextRecord(), promise)
	}
	if err := t.producer.Flush(t.ctx); err != nil {
		return 0, err
	}
	return stopwatch.Stop(n)[harness.Rate], failure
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
	rate := float64(t.sent) / time.Since(began()).Seconds()
	return rate, cmp.Or(err, t.compare(got))
}

func (t *trial) compare(got dataset.Tally) error {
	if got != dataset.Expected(t.gen, 0, t.sent) {
		return errTally
	}
	return nil
}

func (t *trial) oneAtATime(n int) (float64, error) {
	stopwatch := harness.Start(harness.Counters{})
	for range n {
		if err := t.produceOne(); err != nil {
			return 0, err
		}
	}
	return stopwatch.Stop(n)[harness.Rate], nil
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
	nanos := make([]float64, n)
	for i := range nanos {
		began := time.Now()
		if err := t.produceOne(); err != nil {
			return 0, err
		}
		if err := t.readToEnd(consumer, visit); err != nil {
			return 0, err
		}
		nanos[i] = float64(time.Since(began))
	}
	return stats.Median(nanos), t.compare(got)
}
