package engine_test

import (
	"bytes"
	"context"
	"encoding/binary"
	"flag"
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/storage/batch"
	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/internal/test/rig"
	"github.com/runnelmq/runnel/stream"
)

// BenchmarkOpenMemory opens and closes an engine in memory, and reports the median time of the opening.
func BenchmarkOpenMemory(b *testing.B) {
	var took []time.Duration
	for b.Loop() {
		begin := time.Now()
		eng, err := stream.OpenMemory(nil)
		took = append(took, time.Since(begin))
		if err != nil {
			b.Fatal(err)
		}
		if err := eng.Close(); err != nil {
			b.Fatal(err)
		}
	}
	slices.Sort(took)
	b.ReportMetric(float64(took[len(took)/2].Nanoseconds()), "ns/open-p50")
}

var (
	cleanBytes = flag.Int64("cleanbytes", 256<<20,
		"bytes of the log that the cleaner compacts in BenchmarkProduceWhileCleaning")
	cleanFor = flag.Duration("cleanfor", 2*time.Second,
		"how long it measures, with the cleaner and without, in each round")
	cleanRounds = flag.Int("cleanrounds", 5, "rounds of BenchmarkProduceWhileCleaning")
)

// BenchmarkProduceWhileCleaning measures ProduceSync during a long compaction at the default rate (busy) and without
// one (quiet). The cases alternate, each in its own engine with the same log. It reports medians over the rounds.
// AcksWritten sends a record every 10 µs; AcksSynced sends them back to back. All records are read back.
func BenchmarkProduceWhileCleaning(b *testing.B) {
	for _, acks := range []stream.Acks{stream.AcksWritten, stream.AcksSynced} {
		b.Run(strings.ToLower(fmt.Sprint(acks)), func(b *testing.B) {
			for range b.N {
				var quiet, busy [][]time.Duration
				for range *cleanRounds {
					quiet = append(quiet, produceWhileCleaning(b, acks, false))
					busy = append(busy, produceWhileCleaning(b, acks, true))
				}
				for name, q := range map[string]float64{"p50": 0.5, "p99": 0.99, "p999": 0.999} {
					b.ReportMetric(medianQuantile(quiet, q), "quiet-µs-"+name)
					b.ReportMetric(medianQuantile(busy, q), "busy-µs-"+name)
				}
			}
			b.ReportMetric(0, "ns/op")
		})
	}
}

// medianQuantile is the median over rounds of a quantile, in µs.
func medianQuantile(rounds [][]time.Duration, q float64) float64 {
	var of []time.Duration
	for _, r := range rounds {
		of = append(of, quantile(slices.Sorted(slices.Values(r)), q))
	}
	return float64(quantile(slices.Sorted(slices.Values(of)), 0.5).Nanoseconds()) / 1e3
}

func produceWhileCleaning(b *testing.B, acks stream.Acks, clean bool) []time.Duration {
	dir, err := os.MkdirTemp(b.TempDir(), "")
	kit.Check(b, err)
	defer os.RemoveAll(dir)
	fillToClean(b, dir)

	var compacted atomic.Int64
	eng, err := stream.Open(dir, &stream.Options{Events: stream.Events{
		Compacted: func(stream.TopicPartition, int64, int64, int64, int64) { compacted.Add(1) },
	}})
	kit.Check(b, err)
	defer eng.Close()
	rig.Create(b, eng, "p", 1)
	p, err := eng.NewProducer(b.Context(), stream.ProducerConfig{Acks: acks})
	kit.Check(b, err)
	if clean {
		kit.Check(b, eng.Admin().AlterTopic(b.Context(), "c", map[string]string{"cleanup.policy": "compact"}))
		awaitCleaned(b, filepath.Join(dir, "topics", "c-0"))
	}
	took := produceTimed(b, p, acks)
	if compacted.Load() > 0 {
		b.Fatal("the compaction was over too early: use larger -cleanbytes or shorter -cleanfor")
	}
	wantProduced(b, eng, len(took))
	return took
}

// fillToClean creates a log with a record of 126 bytes for each of 400 000 keys, and several more for most. It is
// closed, so all of it is on the disk.
func fillToClean(b *testing.B, dir string) {
	eng, err := stream.Open(dir, nil)
	kit.Check(b, err)
	kit.Check(b, eng.Admin().CreateTopic(b.Context(), "c", stream.TopicConfig{SegmentBytes: 16 << 20}))
	p, err := eng.NewProducer(b.Context(), stream.ProducerConfig{Acks: stream.AcksWritten})
	kit.Check(b, err)
	r := rand.New(rand.NewPCG(1, 1))
	rs := make([]stream.Record, 1000)
	var out []stream.Result
	for n := int64(0); n < *cleanBytes; n += int64(126 * len(rs)) {
		for i := range rs {
			key, value := randomRecord(rs[i].Key, rs[i].Value, r.Int64N(400_000))
			rs[i] = stream.Record{Topic: "c", Key: key, Value: value}
		}
		out, err = p.ProduceAll(b.Context(), rs, out)
		kit.Check(b, err)
	}
	kit.Check(b, eng.Close())
}

// awaitCleaned waits until compaction has begun to rewrite segments.
func awaitCleaned(b *testing.B, dir string) {
	ctx, cancel := context.WithTimeout(b.Context(), 2*time.Minute)
	defer cancel()
	look := time.NewTicker(5 * time.Millisecond)
	defer look.Stop()
	for {
		found, err := filepath.Glob(filepath.Join(dir, "*.cleaned"))
		kit.Check(b, err)
		if len(found) > 0 {
			return
		}
		select {
		case <-look.C:
		case <-ctx.Done():
			b.Fatal("no compaction has begun")
		}
	}
}

// produceTimed sends records and returns how long each call took.
func produceTimed(b *testing.B, p stream.Producer, acks stream.Acks) (took []time.Duration) {
	ctx := b.Context()
	rec := &stream.Record{Topic: "p"}
	begin := time.Now()
	for at := time.Duration(0); at < *cleanFor; {
		rec.Key, rec.Value = randomRecord(rec.Key, rec.Value, int64(len(took)))
		now := time.Now()
		_, err := p.ProduceSync(ctx, rec)
		took = append(took, time.Since(now))
		kit.Check(b, err)
		for due := at + 10*time.Microsecond; ; {
			if at = time.Since(begin); acks == stream.AcksSynced || at >= due {
				break
			}
		}
	}
	return took
}

// wantProduced reads the sent records back.
func wantProduced(b *testing.B, eng *stream.Engine, n int) {
	c, err := eng.NewConsumer(b.Context(), stream.ConsumerConfig{
		Topics: []string{"p"}, Reset: stream.ResetEarliest, MaxWait: -1,
	})
	kit.Check(b, err)
	rs := make([]stream.Record, 1000)
	var key, value []byte
	at := 0
	for k := len(rs); k > 0; at += k {
		k, err = c.PollInto(b.Context(), rs)
		kit.Check(b, err)
		for i := range rs[:k] {
			key, value = randomRecord(key, value, int64(at+i))
			if !bytes.Equal(rs[i].Key, key) || !bytes.Equal(rs[i].Value, value) {
				b.Fatalf("record %d is not what was sent", at+i)
			}
		}
	}
	if at != n {
		b.Fatalf("%d records of %d", at, n)
	}
	kit.Check(b, c.Close(b.Context()))
}

// BenchmarkProduceCompressed sends text-like records by Produce with each codec, and in the same rounds compresses the
// same batches with the codec alone; it reports medians and their ratio.
func BenchmarkProduceCompressed(b *testing.B) {
	for name, codec := range map[string]stream.Compression{
		"lz4": stream.CompressionLZ4, "zstd": stream.CompressionZstd, "snappy": stream.CompressionSnappy,
		"gzip": stream.CompressionGzip,
	} {
		b.Run(name, func(b *testing.B) {
			eng, err := stream.OpenMemory(nil)
			kit.Check(b, err)
			defer eng.Close()
			rig.Create(b, eng, "a", 1)
			p, err := eng.NewProducer(b.Context(), stream.ProducerConfig{Acks: stream.AcksWritten, Compression: codec})
			kit.Check(b, err)
			const records = 100_000
			values := textLike(records)
			// The batches, as the producer builds them.
			var plain []batch.Batch
			var build batch.Builder
			build.Reset(nil)
			for i, v := range values {
				if build.Len()+batch.SizeBound(key, v, nil) > 16<<10 || i == records-1 {
					plain = append(plain, slices.Clone(build.Seal(batch.NoProducer())))
					build.Reset(nil)
				}
				build.Append(1, key, v, nil)
			}
			size := 0
			for _, bt := range plain {
				size += len(bt)
			}
			var took, bare []time.Duration
			c := batch.NewCompressor(batch.Codec(codec), 0)
			var buf []byte
			r := &stream.Record{Topic: "a", Key: key}
			for b.Loop() {
				begin := time.Now()
				for _, v := range values {
					r.Value = v
					p.Produce(context.Background(), r, nil)
				}
				kit.Check(b, p.Flush(b.Context()))
				took = append(took, time.Since(begin))
				begin = time.Now()
				for _, bt := range plain {
					packed, err := c.Compress(buf, bt)
					kit.Check(b, err)
					buf = packed[:0]
				}
				bare = append(bare, time.Since(begin))
			}
			slices.Sort(took)
			slices.Sort(bare)
			t, f := took[len(took)/2], bare[len(bare)/2]
			b.ReportMetric(float64(size)/t.Seconds()/1e6, "MB/s")
			b.ReportMetric(float64(size)/f.Seconds()/1e6, "MB/s-codec")
			b.ReportMetric(100*float64(f)/float64(t), "%-of-codec")
		})
	}
}

var key = []byte("0123456789abcdef")

// textLike returns n values of 100 bytes of words.
func textLike(n int) [][]byte {
	r := rand.New(rand.NewPCG(1, 2))
	words := make([]string, 500)
	for i := range words {
		words[i] = fmt.Sprintf("w%x ", r.Uint32N(1<<20))
	}
	values := make([][]byte, n)
	for i := range values {
		for len(values[i]) < 100 {
			values[i] = append(values[i], words[r.IntN(len(words))]...)
		}
		values[i] = values[i][:100]
	}
	return values
}

// quantile returns a quantile of sorted durations.
func quantile(sorted []time.Duration, q float64) time.Duration {
	return sorted[min(int(q*float64(len(sorted))), len(sorted)-1)]
}

// randomRecord is the record at an offset.
func randomRecord(key, value []byte, at int64) (k, v []byte) {
	const text = "a record of a log that a reader looks up; it says the same as every other one, but for its number: "
	key = fmt.Appendf(key[:0], "%016x", at)
	value = append(binary.BigEndian.AppendUint64(value[:0], uint64(at)), text[:92]...)
	return key, value
}
