package cluster_test

import (
	"context"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/internal/test/slowlink"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/cluster"
	"github.com/runnelmq/runnel/stream/streamtest"
)

// onSlowLinks runs fn in virtual time at 128 kbit/s, and with -long also behind other links. Its context ends after an hour.
func onSlowLinks(t *testing.T, fn func(ctx context.Context, t *testing.T, b *farBroker)) {
	links := map[string]slowlink.Config{"128k": {Rate: slowest, RoundTrip: roundTrip}}
	if kit.Long() {
		links["600ms"] = slowlink.Config{Rate: slowest, RoundTrip: 600 * time.Millisecond}
		links["1M"] = slowlink.Config{Rate: slowlink.Mbit, RoundTrip: roundTrip}
		links["10M"] = slowlink.Config{Rate: 10 * slowlink.Mbit, RoundTrip: roundTrip}
	}
	for name, config := range links {
		t.Run(name, func(t *testing.T) { onLink(t, config, fn) })
	}
}

func onLink(t *testing.T, config slowlink.Config, fn func(ctx context.Context, t *testing.T, b *farBroker)) {
	synctest.Test(t, func(t *testing.T) {
		b := &farBroker{KafkaBroker: streamtest.Kafka(t)}
		b.link = slowlink.New(b.Dial, config)
		t.Cleanup(b.link.Close)
		b.client = connect(t, []string{b.Addr}, cluster.Options{Dial: b.link.Dial, ShareGroups: true})
		ctx, cancel := context.WithTimeout(t.Context(), time.Hour)
		defer cancel()
		start := time.Now()
		fn(ctx, t, b)
		up, down := b.link.Traffic()
		t.Logf("%v, %d kB up, %d kB down", time.Since(start).Round(time.Second), up/1000, down/1000)
	})
}

// runUntilStopped calls run on a goroutine, and fails if it returns early.
func runUntilStopped(ctx context.Context, t *testing.T, run func(context.Context) error) (stop func()) {
	ctx, cancel := context.WithCancel(ctx)
	var running sync.WaitGroup
	running.Go(func() {
		err := run(ctx)
		if ctx.Err() == nil {
			t.Errorf("it has returned early: %v", err)
		}
	})
	return func() {
		cancel()
		running.Wait()
	}
}

// storeInBatches creates the topic of the records, and writes them in batches of a size.
func storeInBatches(t *testing.T, c stream.Client, partitions, batchBytes int, rs []stream.Record) {
	t.Helper()
	create(t, c, rs[0].Topic, partitions)
	kit.Must(produceAll(t, c, stream.ProducerConfig{BatchSize: batchBytes, Linger: time.Second}, rs))(t)
}

// awaitEachKeyOnce waits for n committed records, and fails if a key repeats.
func awaitEachKeyOnce(ctx context.Context, t *testing.T, c stream.Client, topic string, n int) {
	t.Helper()
	config := stream.ConsumerConfig{Topics: []string{topic}, Reset: stream.ResetEarliest, Isolation: stream.ReadCommitted}
	seen := map[string]bool{}
	for r, err := range newConsumer(t, c, config).Records(ctx) {
		if err != nil || seen[string(r.Key)] {
			t.Errorf("after %d of %d records: key %q, error %v", len(seen), n, r.Key, err)
			return
		}
		seen[string(r.Key)] = true
		if len(seen) == n {
			return
		}
	}
}
