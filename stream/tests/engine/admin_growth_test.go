package engine_test

import (
	"fmt"
	"slices"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/runnelmq/runnel/internal/internals"
	"github.com/runnelmq/runnel/internal/storage/vfs"
	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/internal/test/rig"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/streamtest"
)

// Creating a topic and opening a bounded queue on it, with all that follows in the background, allocates no more among many
// others than among few.
func TestCreatingIsLinear(t *testing.T) {
	streamtest.Run(t, func(t *testing.T, eng *stream.Engine) {
		ctx := t.Context()
		idle := rig.NewConsumer(t, eng, stream.ConsumerConfig{Topics: []string{"t0"}, MaxWait: time.Hour})
		go func() {
			for range idle.Records(ctx) {
			}
		}()
		create := func(i int) {
			name := fmt.Sprint("t", i)
			kit.Check(t, eng.Admin().CreateTopic(ctx, name, stream.TopicConfig{Retention: time.Hour}))
			kit.Check(t, eng.Admin().SetOffsets(ctx, "group-"+name, stream.Offsets{rig.TP(name, 0): {}}))
			kit.Must(eng.NewQueue(ctx, stream.QueueConfig{Group: name, Topics: []string{name}, MaxOpenJobs: 10}))(t)
			synctest.Wait()
		}
		const few, many, sample = 20, 200, 10
		var bytes []uint64
		for i := range many {
			bytes = append(bytes, kit.Allocated(func() { create(i) }))
		}
		early, late := slices.Min(bytes[few-sample:few]), slices.Min(bytes[many-sample:])
		if late > early*5/4 {
			t.Errorf("%d bytes among %d others, and %d among %d", early, few, late, many)
		}
	})
}

// The lag behind many transactions is right from any offset, before and after compaction. Only the first count reads all
// batches.
func TestLagBehindTransactionsIsCountedOnce(t *testing.T) {
	random := kit.Rand(t)
	synctest.Test(t, func(t *testing.T) {
		ctx, sim := t.Context(), vfs.NewSim(1)
		eng := kit.Must(stream.Open("/data", internals.OnFS(sim, stream.Options{})))(t)
		defer eng.Close()
		kit.Check(t, eng.Admin().CreateTopic(ctx, "t", stream.TopicConfig{SegmentBytes: 2 << 20}))
		p := rig.NewProducer(t, eng, stream.ProducerConfig{TransactionalID: "x"})
		for range 500 {
			records := make([]stream.Record, 1+random.IntN(60))
			for i := range records {
				records[i] = stream.Record{Topic: "t", Key: fmt.Append(nil, random.IntN(10_000)), Value: make([]byte, 200)}
			}
			tx := kit.Must(p.Begin(ctx))(t)
			kit.Must(tx.ProduceAll(ctx, records, nil))(t)
			if random.IntN(4) == 0 {
				kit.Check(t, tx.Abort(ctx))
			} else {
				kit.Check(t, tx.Commit(ctx))
			}
		}
		var reads atomic.Int64
		sim.Inject(func(op vfs.Op) error {
			reads.Add(int64(op.Len))
			return nil
		})
		handle := kit.Must(kit.Must(internals.Broker(eng).Catalog.Partition(rig.TP("t", 0)))(t).Log())(t)
		count := func(from, to int64, committed bool) (records, read int64) {
			before := reads.Load()
			records, _, err := handle.Backlog(from, to, committed)
			kit.Check(t, err)
			return records, reads.Load() - before
		}
		end := handle.EndOffset()
		_, first := count(0, end, false)
		if _, second := count(0, end, false); second > first/2 {
			t.Errorf("%d bytes read for the first count, and %d for the second", first, second)
		}
		for _, policy := range []string{"delete", "compact"} {
			kit.Check(t, eng.Admin().AlterTopic(ctx, "t", map[string]string{"cleanup.policy": policy}))
			time.Sleep(time.Minute)
			for _, isolation := range []stream.Isolation{stream.ReadUncommitted, stream.ReadCommitted} {
				offsets := readableOffsets(t, eng, isolation)
				for range 50 {
					from := random.Int64N(end)
					to := from + random.Int64N(end-from+1)
					before, _ := slices.BinarySearch(offsets, from)
					upTo, _ := slices.BinarySearch(offsets, to)
					got, _ := count(from, to, isolation == stream.ReadCommitted)
					kit.Eq(t, fmt.Sprint(policy, isolation, from, to), got, int64(upTo-before))
				}
			}
		}
	})
}

// readableOffsets returns the offsets of the records that a consumer gets of the topic t.
func readableOffsets(t *testing.T, eng *stream.Engine, isolation stream.Isolation) (offsets []int64) {
	c := rig.NewConsumer(t, eng, stream.ConsumerConfig{Topics: []string{"t"}, Isolation: isolation, Reset: stream.ResetEarliest})
	for {
		records := kit.Must(c.Poll(t.Context(), 1000))(t)
		if len(records) == 0 {
			return offsets
		}
		for _, r := range records {
			offsets = append(offsets, r.Offset)
		}
	}
}

// BenchmarkCreate creates so many topics, or queues with a topic each, in a new engine in memory.
func BenchmarkCreate(b *testing.B) {
	for _, c := range []struct {
		kind string
		n    int
	}{{"topics", 1000}, {"topics", 10_000}, {"queues", 100}, {"queues", 1000}, {"bounded-queues", 500}, {"bounded-queues", 5000}} {
		b.Run(fmt.Sprint(c.kind, "=", c.n), func(b *testing.B) {
			b.ReportAllocs()
			for b.Loop() {
				eng := kit.Must(stream.OpenMemory(nil))(b)
				for i := range c.n {
					name := fmt.Sprint("t", i)
					kit.Check(b, eng.Admin().CreateTopic(b.Context(), name, stream.TopicConfig{Retention: time.Hour}))
					config := stream.QueueConfig{Group: name, Topics: []string{name}}
					if c.kind == "bounded-queues" {
						config.MaxOpenJobs = 10
					}
					if c.kind != "topics" {
						kit.Must(eng.NewQueue(b.Context(), config))(b)
					}
				}
				kit.Check(b, eng.Close())
			}
		})
	}
}
