package producer_test

import (
	"context"
	"errors"
	"strconv"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/runnelmq/runnel/internal/base/hidden"
	"github.com/runnelmq/runnel/internal/storage/vfs"
	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/internal/test/rig"
	"github.com/runnelmq/runnel/stream"
)

// withManyPartitions runs fn with a producer that has used a topic of 40 partitions, and with a new topic "a".
func withManyPartitions(
	t *testing.T, partitions int, config stream.ProducerConfig, fn func(t *testing.T, sim *vfs.Sim, eng *stream.Engine, p stream.Producer),
) {
	slow := func(o *stream.Options) { hidden.Of(o).FS = slowMkdir{hidden.Of(o).FS} }
	rig.InBubble(t, slow, func(t *testing.T, sim *vfs.Sim, eng *stream.Engine, _ *rig.States) {
		rig.Create(t, eng, "used", 40)
		rig.Create(t, eng, "a", partitions)
		config.Partitioner = stream.ManualPartitioner()
		config.Acks = stream.AcksWritten
		p := rig.NewProducer(t, eng, config)
		kit.Must(p.ProduceAll(t.Context(), oneForEach("used", 40), nil))(t)
		fn(t, sim, eng, p)
	})
}

func oneForEach(topic string, partitions int) []stream.Record {
	rs := make([]stream.Record, partitions)
	for i := range rs {
		rs[i] = stream.Record{Topic: topic, Partition: int32(i), Value: []byte(strconv.Itoa(i))}
	}
	return rs
}

// twoBatchesForEach returns two records for each partition. The second does not fit into the batch of the first, and does not fill its own.
func twoBatchesForEach(topic string, partitions int) (rs []stream.Record) {
	for _, r := range oneForEach(topic, partitions) {
		r.Value = make([]byte, 10_000)
		rs = append(rs, r, r)
	}
	return rs
}

// slowMkdir is a disk on which each new directory of the topic "a" takes a second.
type slowMkdir struct{ vfs.FS }

func (d slowMkdir) Mkdir(name string) error {
	if strings.Contains(name, "/a-") {
		time.Sleep(time.Second)
	}
	return d.FS.Mkdir(name)
}

func TestFirstAppendsRunSideBySide(t *testing.T) {
	produceAndFlush := func(t *testing.T, p stream.Producer, rs []stream.Record) {
		for _, r := range rs {
			p.Produce(t.Context(), &r, nil)
		}
		kit.Check(t, p.Flush(t.Context()))
	}
	produceAll := func(t *testing.T, p stream.Producer, rs []stream.Record) {
		kit.Must(p.ProduceAll(t.Context(), rs, nil))(t)
	}
	partialBatches := func() []stream.Record { return append(oneForEach("a", 64), oneForEach("a", 64)...) }
	for name, c := range map[string]struct {
		linger  time.Duration
		records []stream.Record
		produce func(*testing.T, stream.Producer, []stream.Record)
	}{
		"ProduceAll":   {time.Minute, partialBatches(), produceAll},
		"Flush":        {time.Minute, partialBatches(), produceAndFlush},
		"full batches": {0, twoBatchesForEach("a", 64), produceAndFlush},
	} {
		t.Run(name, func(t *testing.T) {
			withManyPartitions(t, 64, stream.ProducerConfig{Linger: c.linger}, func(t *testing.T, _ *vfs.Sim, eng *stream.Engine, p stream.Producer) {
				start := time.Now()
				c.produce(t, p, c.records)
				kit.Eq(t, "time", time.Since(start), 4*time.Second)
				kit.Eq(t, "records", len(rig.ReadAll(t, eng, rig.PartitionsOf("a", 0, 64)...)), 128)
			})
		})
	}
}

// Full batches that wait for a first append hold up no other partition. As with few partitions, their contexts may end after Produce.
func TestRecordsBehindFirstAppends(t *testing.T) {
	withManyPartitions(t, 64, stream.ProducerConfig{}, func(t *testing.T, _ *vfs.Sim, eng *stream.Engine, p stream.Producer) {
		ctx, cancel := context.WithCancel(t.Context())
		var failed atomic.Int64
		for i, r := range twoBatchesForEach("a", 64) {
			recordCtx := t.Context()
			if isInFullBatch := i%2 == 0; isInFullBatch {
				recordCtx = ctx
			}
			p.Produce(recordCtx, &r, func(_ stream.Receipt, err error) {
				if err != nil {
					failed.Add(1)
				}
			})
		}
		rig.WantDuration(t, "a prepared partition", 0, func() {
			done := make(chan error)
			p.Produce(t.Context(), &stream.Record{Topic: "used"}, func(_ stream.Receipt, err error) { done <- err })
			kit.Check(t, <-done)
		})
		synctest.Wait()
		cancel()
		synctest.Wait()
		kit.Check(t, p.Close(t.Context()))
		kit.Eq(t, "cancelled", failed.Load(), 0)
		kit.Eq(t, "records", len(rig.ReadAll(t, eng, rig.PartitionsOf("a", 0, 64)...)), 128)
	})
}

// As with few partitions, a record that fills its batch is appended when Produce returns.
func TestRecordThatFillsItsBatchOnANewPartition(t *testing.T) {
	withManyPartitions(t, 64, stream.ProducerConfig{BatchSize: 1}, func(t *testing.T, _ *vfs.Sim, _ *stream.Engine, p stream.Producer) {
		for i, r := range oneForEach("a", 64) {
			p.Produce(t.Context(), &r, nil)
			kit.Eq(t, "appended", p.Metrics().Records, int64(40+i+1))
		}
	})
}

// As with few partitions, a producer with a Linger has appended a full batch when the Produce that closed it returns.
func TestFullBatchWithLingerOnANewPartition(t *testing.T) {
	withManyPartitions(t, 64, stream.ProducerConfig{Linger: time.Hour}, func(t *testing.T, _ *vfs.Sim, _ *stream.Engine, p stream.Producer) {
		for i, r := range twoBatchesForEach("a", 64) {
			p.Produce(t.Context(), &r, nil)
			fullBatches := (i + 1) / 2
			kit.Eq(t, "appended", p.Metrics().Records, int64(40+fullBatches))
		}
	})
}

// ProduceAll does not wait for records with AcksNone, but has appended them when it returns.
func TestAcksNoneOnManyPartitions(t *testing.T) {
	for _, size := range []int{1, 20_000} {
		withManyPartitions(t, 64, stream.ProducerConfig{}, func(t *testing.T, _ *vfs.Sim, eng *stream.Engine, p stream.Producer) {
			rs := oneForEach("a", 64)
			for i := range rs {
				rs[i].Acks, rs[i].Value = stream.AcksNone, make([]byte, size)
			}
			ctx, cancel := context.WithCancel(t.Context())
			kit.Must(p.ProduceAll(ctx, rs, nil))(t)
			cancel()
			kit.Eq(t, "appended", p.Metrics().Records, 40+64)
			kit.Eq(t, "records", len(rig.ReadAll(t, eng, rig.PartitionsOf("a", 0, 64)...)), 64)
		})
	}
}

// Batches that have lingered for the same time do not open their files all at once. (F11)
func TestManyLingeringBatches(t *testing.T) {
	config := stream.ProducerConfig{Linger: time.Millisecond}
	withManyPartitions(t, 64, config, func(t *testing.T, _ *vfs.Sim, _ *stream.Engine, p stream.Producer) {
		for _, r := range oneForEach("a", 64) {
			p.Produce(t.Context(), &r, nil)
		}
		time.Sleep(1500 * time.Millisecond)
		kit.Eq(t, "appended", p.Metrics().Records, 40+16)
		time.Sleep(time.Minute)
	})
}

func TestFailedFirstAppendFailsOnlyItsPartition(t *testing.T) {
	withManyPartitions(t, 8, stream.ProducerConfig{}, func(t *testing.T, sim *vfs.Sim, _ *stream.Engine, p stream.Producer) {
		sim.Inject(vfs.Failing(vfs.OpMkdir, "a-3", vfs.ErrNoSpace))
		results, _ := p.ProduceAll(t.Context(), oneForEach("a", 8), nil)
		for i, r := range results {
			kit.Eq(t, "failed", r.Err != nil, i == 3)
		}
		kit.Is(t, results[3].Err, stream.ErrDiskFull)
		sim.Inject(nil)
		kit.Must(p.ProduceAll(t.Context(), oneForEach("a", 8), nil))(t)
	})
}

// The memory has room for 64 batches of BatchSize.
var tightMemory = stream.ProducerConfig{BufferMemory: 1 << 20, Linger: time.Minute}

func TestEachOfManyPartitionsCanHaveABatch(t *testing.T) {
	withManyPartitions(t, 200, tightMemory, func(t *testing.T, _ *vfs.Sim, _ *stream.Engine, p stream.Producer) {
		kit.Must(p.ProduceAll(t.Context(), oneForEach("a", 200), nil))(t)
		before := p.Metrics()
		for range 10 {
			for _, r := range oneForEach("a", 200) {
				p.Produce(t.Context(), &r, nil)
			}
		}
		kit.Check(t, p.Flush(t.Context()))
		after := p.Metrics()
		kit.Eq(t, "batches, waits and memory", []int64{after.Batches - before.Batches, after.Waits - before.Waits, after.BufferBytes},
			[]int64{200, 0, 0})
	})
}

func TestSmallBatchGrowsToBatchSize(t *testing.T) {
	withManyPartitions(t, 200, tightMemory, func(t *testing.T, _ *vfs.Sim, eng *stream.Engine, p stream.Producer) {
		kit.Must(p.ProduceAll(t.Context(), oneForEach("a", 200), nil))(t)
		before := p.Metrics().Batches
		want := []string{"0"}
		for i := range 1000 { // they fill 6.7 batches
			want = append(want, strings.Repeat("x", 97)+strconv.Itoa(i))
			p.Produce(t.Context(), &stream.Record{Topic: "a", Value: []byte(want[i+1])}, nil)
		}
		kit.Check(t, p.Flush(t.Context()))
		kit.Eq(t, "batches and memory", []int64{p.Metrics().Batches - before, p.Metrics().BufferBytes}, []int64{7, 0})
		kit.Eq(t, "values", rig.Values(rig.ReadAll(t, eng, rig.TP("a", 0))), want)
	})
}

// Batches that have grown use up the memory. The others are then sent as they are. (F14)
func TestSmallBatchesWithoutMemoryToGrow(t *testing.T) {
	kit.Slow(t)
	withManyPartitions(t, 200, tightMemory, func(t *testing.T, _ *vfs.Sim, eng *stream.Engine, p stream.Producer) {
		for range 100 {
			for _, r := range oneForEach("a", 200) {
				r.Value = make([]byte, 100)
				p.Produce(t.Context(), &r, nil)
				if used := p.Metrics().BufferBytes; used > tightMemory.BufferMemory {
					t.Fatalf("%d bytes are in use", used)
				}
			}
		}
		kit.Check(t, p.Flush(t.Context()))
		kit.Eq(t, "memory", p.Metrics().BufferBytes, 0)
		kit.Eq(t, "records", len(rig.ReadAll(t, eng, rig.PartitionsOf("a", 0, 200)...)), 20_000)
	})
}

// A full batch that waits for a preparer keeps to the DeliveryTimeout.
func TestTimeoutBehindFirstAppends(t *testing.T) {
	config := stream.ProducerConfig{DeliveryTimeout: 1500 * time.Millisecond}
	withManyPartitions(t, 64, config, func(t *testing.T, _ *vfs.Sim, _ *stream.Engine, p stream.Producer) {
		var timedOut atomic.Int64
		for _, r := range twoBatchesForEach("a", 64) {
			p.Produce(t.Context(), &r, func(_ stream.Receipt, err error) {
				if errors.Is(err, stream.ErrTimeout) {
					timedOut.Add(1)
				}
			})
		}
		time.Sleep(1750 * time.Millisecond)
		// The preparers have finished 16 partitions, and are working on 16 more.
		kit.Eq(t, "the records of the 32 other partitions have timed out", timedOut.Load() >= 2*32, true)
		time.Sleep(time.Minute)
	})
}

// While a caller keeps filling batches, the partial batch behind them waits, as it does with few partitions. Otherwise bulk producing
// would send many small batches.
func TestBusyPartitionKeepsItsPartialBatch(t *testing.T) {
	withManyPartitions(t, 1, stream.ProducerConfig{}, func(t *testing.T, _ *vfs.Sim, eng *stream.Engine, p stream.Producer) {
		produced := 1 // by withManyPartitions
		// Each record fills the batch of the one before, and opens the next.
		produce := func() {
			p.Produce(t.Context(), &stream.Record{Topic: "used", Value: make([]byte, 10_000)}, nil)
			produced++
		}
		buffered := func() int {
			synctest.Wait()
			return produced - int(rig.EndOf(t, eng, rig.TP("used", 0)))
		}
		// A partition is busy once a batch has filled before the sender has arrived, which is a race.
		for buffered() == 0 {
			produce()
			produce()
		}
		for range 20 {
			produce()
			time.Sleep(time.Millisecond / 3)
			kit.Eq(t, "buffered while busy", buffered(), 1)
		}
		time.Sleep(10 * time.Millisecond)
		kit.Eq(t, "buffered at rest", buffered(), 0)
	})
}
