package cluster_test

import (
	"context"
	"encoding/binary"
	"slices"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/cluster"
)

// BenchmarkProduce compares this package with franz-go alone: 100-byte values, 3 partitions, acks=all, idempotent,
// uncompressed. It reports the medians of alternating rounds, and reads every round back.
func BenchmarkProduce(b *testing.B) {
	if kafka == nil {
		b.Skip("needs -kafka")
	}
	const records, size, rounds = 1_000_000, 100, 7
	ctx, c, data := context.Background(), connect(b, kafka.Addrs, cluster.Options{}), make([]byte, records*size)
	for i := range records {
		binary.BigEndian.PutUint32(data[i*size:], uint32(i))
	}
	p := newProducer(b, c, stream.ProducerConfig{})
	cl := franz(b, kgo.ProducerBatchCompression(kgo.NoCompression()),
		kgo.MaxBufferedRecords(32<<20/size)) // as much as BufferMemory
	writers := []func(topic string) error{
		func(topic string) error {
			for value := range slices.Chunk(data, size) {
				p.Produce(ctx, &stream.Record{Topic: topic, Value: value}, func(stream.Receipt, error) {})
			}
			return p.Flush(ctx)
		},
		func(topic string) error {
			for value := range slices.Chunk(data, size) {
				cl.Produce(ctx, &kgo.Record{Topic: topic, Value: value}, func(*kgo.Record, error) {})
			}
			return cl.Flush(ctx)
		},
	}
	create(b, c, "t", 3)
	co := newConsumer(b, c, stream.ConsumerConfig{Topics: []string{"t"}})
	var rates [2][]float64
	for range 1 + rounds { // the first warms the broker up
		for i, write := range writers {
			start := time.Now()
			kit.Check(b, write("t"))
			rates[i] = append(rates[i], records/time.Since(start).Seconds())
			requireValues(b, co, data, size)
		}
	}
	for i, unit := range []string{"cluster-records/s", "franz-go-records/s"} {
		sorted := slices.Sorted(slices.Values(rates[i][1:]))
		b.Logf("%s: %.0f", unit, sorted)
		b.ReportMetric(sorted[rounds/2], unit)
	}
}

// requireValues reads each value in data once, and then nothing. A value begins with its index.
func requireValues(b *testing.B, co stream.Consumer, data []byte, size int) {
	seen := make([]bool, len(data)/size)
	for range len(seen) / 1000 {
		for _, r := range gather(b, co, 1000) {
			i := int(binary.BigEndian.Uint32(r.Value))
			if seen[i] || string(r.Value) != string(data[i*size:][:size]) {
				b.Fatalf("value %d is doubled or damaged", i)
			}
			seen[i] = true
		}
	}
	for _, lag := range kit.Must(co.Lag(b.Context()))(b) {
		kit.Eq(b, "further records", lag.Records, 0)
	}
}
