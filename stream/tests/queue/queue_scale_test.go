package queue_test

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"runtime"
	"slices"
	"strconv"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/cockroachdb/pebble/v2"

	"github.com/runnelmq/runnel/internal/internals"
	"github.com/runnelmq/runnel/internal/queue/stats"
	"github.com/runnelmq/runnel/internal/storage/vfs"
	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/internal/test/rig"
	"github.com/runnelmq/runnel/stream"
)

// Memory, keys, tombstones and the work of a restart grow only with the open records, however many are finished behind a poison
// record at the head of each partition.
func TestQueueCostFollowsOpenRecords(t *testing.T) {
	const partitions, holes = 4, 250 // in each partition
	each := 2500 * kit.Rounds(1, 20) // ten million records with -long -scale 50
	g := &rig.Dir{T: t, FS: vfs.NewMemory(), Dir: "/data"}
	if kit.Long() {
		g.FS, g.Disk, g.Dir = vfs.NewDisk(), true, t.TempDir()
	}
	g.Run(func(t *testing.T, g *rig.Dir) {
		r, rng := &queueRig{t: t, ctx: t.Context(), eng: g.Open()}, kit.Rand(t)
		rig.Create(t, r.eng, "jobs", partitions)
		for i := range partitions * 10 {
			r.fill(rig.TP("jobs", int32(i%partitions)), 0, each/10)
		}
		q, before, began := r.queue(stream.QueueConfig{Lease: time.Hour}), kit.LiveHeap(), time.Now()
		var quarters []time.Duration
		for done := 0; done < partitions*each; {
			ds := kit.Must(q.Receive(r.ctx, 2500))(t)
			done += len(ds)
			var dead, waiting []*stream.Delivery
			ds = slices.DeleteFunc(ds, func(d *stream.Delivery) bool {
				switch step := int64(each / holes); d.Offset % (2 * step) {
				case 0:
					waiting = append(waiting, d)
				case step:
					dead = append(dead, d)
				default:
					return false
				}
				return true
			})
			// A tenth finishes out of order. Each of those leaves two keys, which the rest deletes.
			rng.Shuffle(len(ds), func(i, j int) { ds[i], ds[j] = ds[j], ds[i] })
			r.ok(errors.Join(q.Release(r.ctx, 24*time.Hour, waiting...), q.Reject(r.ctx, nil, dead...),
				q.Accept(r.ctx, ds[:len(ds)/10]...), q.Accept(r.ctx, ds[len(ds)/10:]...)))
			if done%each == 0 {
				quarters, began = append(quarters, time.Since(began)), time.Now()
			}
		}
		grown := kit.LiveHeap() - before
		g.Close()

		db := kit.Must(pebble.Open(g.Dir+"/meta",
			&pebble.Options{FS: g.FS.Pebble(), ReadOnly: true, Logger: rig.QuietPebble{}}))(t)
		it := kit.Must(db.NewIter(&pebble.IterOptions{LowerBound: []byte{9}, UpperBound: []byte{12}}))(t)
		keys := 0
		for ok := it.First(); ok; ok = it.Next() {
			keys++
		}
		var entries uint64 // of the whole store, with tombstones and older values
		for _, table := range slices.Concat(kit.Must(db.SSTables(pebble.WithProperties()))(t)...) {
			entries += table.Properties.NumEntries
		}
		r.ok(errors.Join(it.Close(), db.Close()))

		began = time.Now()
		r.eng = g.Open()
		r.counts(0, 0, partitions*holes/2, partitions*holes/2)
		t.Logf("%d records: quarters %v, heap %+d kB, %d keys in %d entries, restart %v",
			partitions*each, quarters, grown/1000, keys, entries, time.Since(began))
		// A job has entries in indexes, of which some share a page, and a timeline.
		if most := partitions * (1 + holes/2*3 + holes/2*2 + holes*2); keys > most {
			t.Errorf("the store has %d keys, want at most %d", keys, most)
		}
		if grown > 8<<20+kit.StoreOnHeap() || entries > 100_000 {
			t.Error("the heap or the store has grown with the finished records")
		}
	})
}

// A large compressed batch is not decompressed again for each record, nor for retries in any order.
func TestQueueDecodesBatchOnce(t *testing.T) {
	kit.CountsCosts(t)
	withRunnelRig(t, countsMemory, 0, func(t *testing.T, r *queueRig) {
		const n, size = 300, 2000
		p := rig.NewProducer(t, r.eng, stream.ProducerConfig{
			Compression: stream.CompressionSnappy, BatchSize: 1 << 20, Linger: time.Second,
		})
		for i := range n {
			rec := stream.Record{Topic: "jobs", Key: make([]byte, size), Value: []byte(strconv.Itoa(i))}
			p.Produce(r.ctx, &rec, nil)
		}
		r.ok(p.Flush(r.ctx))
		kit.Eq(t, "batches", p.Metrics().Batches, 1)
		q, rng := r.queue(stream.QueueConfig{}), kit.Rand(t)
		allocated := kit.Allocated(func() {
			for range 2 * n {
				d := kit.Must(q.Receive(r.ctx, 1))(t)[0]
				kit.Eq(t, "value", string(d.Value), fmt.Sprint(d.Offset))
				r.ok(q.Release(r.ctx, time.Duration(1+rng.IntN(1000))*time.Millisecond, d))
			}
		})
		if each := allocated / (2 * n); each > n*size/10 {
			t.Errorf("%d bytes allocated for each delivery", each)
		}
	})
}

// One Receive reads a bounded number of bytes, whichever part of a batch holds them. Its deliveries keep no batch in
// memory.
func TestQueueDeliveriesHoldNoBatches(t *testing.T) {
	kit.Slow(t)
	withEngineRig(t, countsMemory, 0, func(t *testing.T, r *queueRig) {
		const n, size = 40, 1_000_000
		p := rig.NewProducer(t, r.eng, stream.ProducerConfig{Compression: stream.CompressionLZ4})
		rec := stream.Record{Headers: []stream.Header{{Key: "h", Value: make([]byte, size)}}}
		for range n {
			r.send(p, rec)
		}
		q, before := r.queue(stream.QueueConfig{}), kit.LiveHeap()
		ds := kit.Must(q.Receive(r.ctx, n))(t)
		if len(ds) == n {
			t.Errorf("one Receive has read %d bytes", n*size)
		} else {
			kit.Eq(t, "the rest", len(kit.Must(q.Receive(r.ctx, n))(t)), n-len(ds))
		}
		for _, d := range ds {
			d.Headers = nil
		}
		if grown := kit.LiveHeap() - before; grown > n*size/2 {
			t.Errorf("the deliveries hold %d bytes", grown)
		}
		r.ok(q.Accept(r.ctx, ds...))
	})
}

// BenchmarkQueue works off jobs on a real disk: from a backlog, with a tenth of them failing, with handlers that
// produce a record and wait, and from as many producers as there are workers.
func BenchmarkQueue(b *testing.B) {
	for _, load := range []string{"backlog", "failing", "producing", "live"} {
		for _, workers := range []int{1, 16, 64} {
			b.Run(fmt.Sprintf("%s/%d", load, workers), func(b *testing.B) { benchmarkQueue(b, load, workers) })
		}
	}
}

func benchmarkQueue(b *testing.B, load string, workers int) {
	eng := kit.Must(stream.Open(b.TempDir(), nil))(b)
	defer eng.Close()
	rig.Create(b, eng, "jobs", 1)
	rig.Create(b, eng, "dlq", 1)
	rig.Create(b, eng, "results", 1)
	ctx, cancel := context.WithCancel(b.Context())
	defer cancel()
	q := kit.Must(eng.NewQueue(ctx, stream.QueueConfig{
		Group: "q", Topics: []string{"jobs"}, Workers: workers, MaxAttempts: 2, DeadLetter: "dlq",
		Backoff: func(int) time.Duration { return 10 * time.Millisecond },
	}))(b)
	var sent, handled atomic.Int64
	var producers sync.WaitGroup
	if load != "live" {
		rig.Fill(b, eng, rig.Jobs0, 0, b.N)
		sent.Store(int64(b.N))
	}
	p := rig.NewProducer(b, eng, stream.ProducerConfig{})
	b.ResetTimer()
	for range workers {
		producers.Go(func() {
			for rec := (stream.Record{Topic: "jobs", Value: make([]byte, 100)}); sent.Add(1) <= int64(b.N); {
				_, err := p.ProduceSync(b.Context(), &rec)
				rig.Report(b, err)
			}
		})
	}
	_ = q.Run(ctx, func(ctx context.Context, _ *stream.Delivery) error {
		if handled.Add(1) == int64(b.N) {
			cancel()
		}
		if load == "producing" {
			_, err := p.ProduceSync(ctx, &stream.Record{Topic: "results", Value: make([]byte, 100)})
			return err
		}
		if load == "failing" && rand.N(10) == 0 {
			return errors.New("failed")
		}
		return nil
	})
	b.StopTimer()
	producers.Wait()
	m := eng.Metrics()
	b.ReportMetric(float64(b.N)/b.Elapsed().Seconds(), "jobs/s")
	b.ReportMetric(float64(b.N)/float64(m.Queues["q"].Syncs), "jobs/store-sync")
	b.ReportMetric(float64(b.N)/float64(m.Syncs), "jobs/log-sync")
}

// BenchmarkQueueStop stops a Run that has the greatest number of workers, all idle.
func BenchmarkQueueStop(b *testing.B) {
	eng := kit.Must(stream.Open("/data", internals.OnFS(vfs.NewSim(1), stream.Options{MinFree: -1})))(b)
	defer eng.Close()
	rig.Create(b, eng, "jobs", 1)
	c := stream.QueueConfig{Group: "q", Topics: []string{"jobs"}, Workers: 100_000}
	q := kit.Must(eng.NewQueue(b.Context(), c))(b)
	for b.Loop() {
		b.StopTimer()
		ctx, cancel := context.WithCancel(b.Context())
		var run sync.WaitGroup
		run.Go(func() { _ = q.Run(ctx, func(context.Context, *stream.Delivery) error { return nil }) })
		for kit.Must(internals.Broker(eng).Queues().Queue("q").Stats(stats.FromStore))(b).Partitions[0].Requests < c.Workers {
			runtime.Gosched()
		}
		b.StartTimer()
		cancel()
		run.Wait()
	}
}
