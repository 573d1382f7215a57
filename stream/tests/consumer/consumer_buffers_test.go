package consumer_test

import (
	"bytes"
	"context"
	"sync"
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/internal/test/rig"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/streamtest"
)

const backlogRecords = 5000

var backlogValue = bytes.Repeat([]byte("value"), 20)

// fillBacklog creates the topic "t" with four partitions and backlogRecords records.
func fillBacklog(t *testing.T, eng *stream.Engine, compression stream.Compression) {
	rig.Create(t, eng, "t", 4)
	p := rig.NewProducer(t, eng, stream.ProducerConfig{Compression: compression, Partitioner: stream.ManualPartitioner()})
	for i := range int32(backlogRecords) {
		p.Produce(t.Context(), &stream.Record{Topic: "t", Partition: i % 4, Value: backlogValue}, nil)
	}
	kit.Check(t, p.Close(t.Context()))
}

// An idle consumer has no buffers, whether it waits or not, and whatever it has read or asked for.
func TestIdleConsumersHoldLittleMemory(t *testing.T) {
	kit.Slow(t)
	kit.CountsCosts(t)
	batches := func(ctx context.Context, c stream.Consumer) {
		for range c.Batches(ctx, backlogRecords, 0) {
		}
	}
	records := func(ctx context.Context, c stream.Consumer) {
		for range c.Records(ctx) {
		}
	}
	lingers := func(ctx context.Context, c stream.Consumer) {
		_ = c.Seek(rig.TP("t", 0), 1249)
		for range c.Batches(ctx, backlogRecords, time.Hour) {
		}
	}
	pollOnce := func(ctx context.Context, c stream.Consumer) { _, _ = c.Poll(ctx, backlogRecords) }
	earliest := stream.ConsumerConfig{Reset: stream.ResetEarliest}
	for name, c := range map[string]struct {
		config      stream.ConsumerConfig
		compression stream.Compression
		read        func(context.Context, stream.Consumer)
	}{
		"Batches without records": {read: batches},
		"Batches with one record": {read: lingers},
		"Batches":                 {config: earliest, read: batches},
		"Batches of zstd":         {config: earliest, compression: stream.CompressionZstd, read: batches},
		"Records":                 {config: earliest, read: records},
		"Poll":                    {config: earliest, read: pollOnce},
		"Poll that waits":         {config: stream.ConsumerConfig{MaxWait: time.Hour}, read: pollOnce},
		"Poll with Reuse":         {config: stream.ConsumerConfig{Reset: stream.ResetEarliest, Reuse: true}, read: pollOnce},
		"Poll with Borrow":        {config: stream.ConsumerConfig{Reset: stream.ResetEarliest, Borrow: true}, read: pollOnce},
	} {
		t.Run(name, func(t *testing.T) {
			streamtest.Run(t, func(t *testing.T, eng *stream.Engine) {
				const consumers, most = 20, 20 << 10
				fillBacklog(t, eng, c.compression)
				ctx, stop := context.WithCancel(t.Context())
				var reading sync.WaitGroup
				defer reading.Wait()
				defer stop()
				kit.Advance(time.Minute)
				before := kit.LiveHeap()
				c.config.Topics = []string{"t"}
				for range consumers {
					consumer := rig.NewConsumer(t, eng, c.config)
					reading.Go(func() { c.read(ctx, consumer) })
				}
				kit.Advance(time.Second)
				if each := (kit.LiveHeap() - before) / consumers; each > most {
					t.Errorf("each consumer holds %d bytes, want at most %d", each, most)
				}
			})
		})
	}
}

// Records that alias a consumer's buffers outlive them, and the next poll goes on in the middle of the batch.
func TestRecordsOutliveIdleBuffers(t *testing.T) {
	for _, compression := range []stream.Compression{stream.CompressionNone, stream.CompressionLZ4} {
		streamtest.Run(t, func(t *testing.T, eng *stream.Engine) {
			fillBacklog(t, eng, compression)
			for _, config := range []stream.ConsumerConfig{{Borrow: true}, {Reuse: true}, {}} {
				config.Topics, config.Reset = []string{"t"}, stream.ResetEarliest
				c := rig.NewConsumer(t, eng, config)
				next := map[int32]int64{}
				for read := 0; read < backlogRecords; {
					rs := kit.Must(c.Poll(t.Context(), 100))(t)
					kit.Advance(time.Second)
					for _, r := range rs {
						if r.Offset != next[r.Partition] || !bytes.Equal(r.Value, backlogValue) {
							t.Fatalf("offset %d has %q, where %d is due", r.Offset, r.Value, next[r.Partition])
						}
						next[r.Partition]++
					}
					read += len(rs)
				}
			}
		})
	}
}
