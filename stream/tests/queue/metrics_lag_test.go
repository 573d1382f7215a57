package queue_test

import (
	"context"
	"errors"
	"fmt"
	"io"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/runnelmq/runnel/internal/base/hidden"
	"github.com/runnelmq/runnel/internal/internals"
	"github.com/runnelmq/runnel/internal/storage/meta"
	"github.com/runnelmq/runnel/internal/storage/vfs"
	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/internal/test/rig"
	"github.com/runnelmq/runnel/stream"
)

// watchedDisk counts the calls that open or read a file of a log.
type watchedDisk struct {
	*vfs.Sim
	touches atomic.Int64
}

func (d *watchedDisk) touch(name string) {
	if strings.Contains(name, "/topics/") {
		d.touches.Add(1)
	}
}

func (d *watchedDisk) Open(name string, limit int64) (vfs.File, error) {
	d.touch(name)
	return d.Sim.Open(name, limit)
}

func (d *watchedDisk) OpenRead(name string) (vfs.File, error) {
	d.touch(name)
	return d.Sim.OpenRead(name)
}

// watch opens the rig's engine again, on a watched disk. scrape fails the test if it touches a log, even afterwards.
func (r *queueRig) watch(sim *vfs.Sim) (scrape func() stream.Metrics) {
	r.ok(r.eng.Close())
	disk := &watchedDisk{Sim: sim}
	sim.Inject(func(op vfs.Op) error {
		if op.Kind == vfs.OpRead || op.Kind == vfs.OpWindow {
			disk.touch(op.Name)
		}
		return nil
	})
	r.sim, hidden.Of(&r.o).FS = sim, disk
	r.eng = kit.Must(stream.Open("/data", &r.o))(r.t)
	return func() stream.Metrics {
		r.t.Helper()
		synctest.Wait()
		before := disk.touches.Load()
		m := r.eng.Metrics()
		synctest.Wait()
		r.ok(m.Err)
		kit.Eq(r.t, "opens and reads of logs by a scrape", disk.touches.Load()-before, 0)
		return m
	}
}

func (r *queueRig) commit(group string, p stream.TopicPartition, offset int64) {
	r.t.Helper()
	r.ok(r.eng.Admin().SetOffsets(r.ctx, group, stream.Offsets{p: {Offset: offset}}))
}

func lagText(l stream.LagMetrics) string { return fmt.Sprint(l.Lag, " ", l.LagTime) }

// A scrape has the lag of groups without members, the backlog of a queue and the sizes, and opens or reads no log: while
// those are open, after a restart, in a read-only engine, and after a power cut.
func TestMetricsReadNoLog(t *testing.T) {
	withEngineRig(t, aboutFiles, 0, func(t *testing.T, r *queueRig) {
		scrape := r.watch(r.sim)
		rig.Create(t, r.eng, "other", 3)
		began := time.Now()
		for i := range 3 {
			r.fill(rig.Jobs0, 10*i, 10*i+10)
			r.fill(rig.TP("other", 1), i, i+1)
			time.Sleep(time.Minute)
		}
		r.commit("stalled", rig.Jobs0, 15)
		r.commit("stalled", rig.TP("other", 0), 0)
		r.commit("stalled", rig.TP("other", 1), 2)
		r.commit("done", rig.Jobs0, 30)
		q := r.queue(stream.QueueConfig{})
		r.ok(q.Accept(r.ctx, kit.Must(q.Receive(r.ctx, 10))(t)...))
		r.ok(q.Close(r.ctx))
		bytes := kit.Must(kit.Must(internals.Broker(r.eng).Catalog.Partition(rig.Jobs0))(t).Log())(t).BatchBytes()

		check := func(when string) {
			t.Helper()
			m, age := scrape(), time.Since(began)-time.Minute
			stalled := m.Groups["stalled"]
			kit.Eq(t, when+": groups", len(m.Groups), 2)
			kit.Eq(t, when+": lag", lagText(stalled.LagMetrics), fmt.Sprint("16 ", age))
			kit.Eq(t, when+": oldest", stalled.Oldest.Sub(began), time.Minute)
			kit.Eq(t, when+": lag in a topic", lagText(stalled.Topics["other"]), fmt.Sprint("1 ", age-time.Minute))
			kit.Eq(t, when+": no lag", m.Groups["done"].LagMetrics, stream.LagMetrics{})
			kit.Eq(t, when+": queue", m.Queues["q"].QueueStats, stream.QueueStats{Ready: 20, Oldest: age})
			kit.Eq(t, when+": topic", m.ByTopic["jobs"], stream.TopicMetrics{Partitions: 1, Bytes: bytes})
			kit.Eq(t, when+": healthy", m.PartitionStates[stream.PartitionOK], 4)
			kit.Eq(t, when+": the store counts", m.DiskBytes > bytes+m.ByTopic["other"].Bytes, true)
		}
		check("open")
		crashed := r.sim.Cut(vfs.Cut{})
		for _, readOnly := range []bool{false, true} {
			r.o.ReadOnly = readOnly
			scrape = r.watch(r.sim)
			time.Sleep(time.Minute)
			check(fmt.Sprint("restarted, read-only: ", readOnly))
			rig.ReadAll(t, r.eng, rig.Jobs0)
			check(fmt.Sprint("read again, read-only: ", readOnly))
		}
		r.o.ReadOnly = false
		scrape = r.watch(crashed)
		check("after a power cut")
	})
}

// The times of old records survive a crash, although recovery does not read those records.
func TestLagTimeSurvivesACrash(t *testing.T) {
	withEngineRig(t, aboutTheEngine, 0, func(t *testing.T, r *queueRig) {
		r.o.SyncInterval = time.Second
		r.restart()
		p := r.producer()
		for range 5 {
			r.send(p, stream.Record{Value: make([]byte, 10_000)})
			time.Sleep(time.Hour)
		}
		r.commit("g", rig.Jobs0, 1)
		scrape := r.watch(r.sim.Cut(vfs.Cut{}))
		kit.Eq(t, "lag", lagText(scrape().Groups["g"].LagMetrics), "4 4h0m0s")
	})
}

// Without a sketch, as in a directory of an older version, offsets count as records of the time of the last write.
func TestLagWithoutASketch(t *testing.T) {
	withEngineRig(t, aboutTheEngine, 5, func(t *testing.T, r *queueRig) {
		r.commit("g", rig.Jobs0, 2)
		id := kit.Must(internals.Broker(r.eng).Catalog.Topic("jobs"))(t).ID()
		r.ok(r.eng.Close())
		store := kit.Must(meta.Open(meta.Options{FS: r.sim, Dir: "/data/meta"}))(t)
		r.ok(errors.Join(store.SetSketch(meta.PartitionID{Topic: id}, nil), store.Sync(), store.Close()))
		scrape := r.watch(r.sim)
		time.Sleep(time.Hour)
		kit.Eq(t, "lag", lagText(scrape().Groups["g"].LagMetrics), "3 1h0m0s")
		kit.Eq(t, "has a size", scrape().ByTopic["jobs"].Bytes > 0, true)
		rig.ReadAll(t, r.eng, rig.Jobs0)
		kit.Eq(t, "lag with the log open", lagText(scrape().Groups["g"].LagMetrics), "3 1h0m0s")
	})
}

// Markers and aborted records are no lag, so a member that has read all committed records shows 0.
func TestLagLeavesOutMarkersAndAborts(t *testing.T) {
	withEngineRig(t, aboutTheEngine, 0, func(t *testing.T, r *queueRig) {
		p := rig.NewProducer(t, r.eng, stream.ProducerConfig{TransactionalID: "t"})
		for _, end := range []func(stream.Txn, context.Context) error{
			stream.Txn.Abort, stream.Txn.Commit, stream.Txn.Commit, stream.Txn.Abort,
		} {
			tx := kit.Must(p.Begin(r.ctx))(t)
			r.send(tx, stream.Record{})
			r.ok(end(tx, r.ctx))
			time.Sleep(time.Second)
		}
		r.commit("caught up", rig.Jobs0, 5)
		c := rig.NewConsumer(t, r.eng, stream.ConsumerConfig{Group: "new"})
		r.ok(c.Subscribe("jobs"))
		groups := r.eng.Metrics().Groups
		kit.Eq(t, "members", groups["new"].Members, 1)
		kit.Eq(t, "lag without a commit", lagText(groups["new"].LagMetrics), "2 3s")
		kit.Eq(t, "lag after the last record", lagText(groups["caught up"].LagMetrics), "0 0s")
		kit.Eq(t, "after a restart", lagText(r.watch(r.sim)().Groups["caught up"].LagMetrics), "0 0s")
	})
}

// Records that compaction or DeleteRecords has removed are no lag.
func TestLagFollowsRemovals(t *testing.T) {
	withEngineRig(t, aboutTheEngine, 0, func(t *testing.T, r *queueRig) {
		admin, p := r.eng.Admin(), r.producer()
		r.commit("g", rig.Jobs0, 0)
		r.ok(admin.AlterTopic(r.ctx, "jobs", map[string]string{"cleanup.policy": "compact", "segment.ms": "1"}))
		for _, key := range "aaaabc" {
			r.send(p, stream.Record{Key: []byte{byte(key)}, Value: []byte("v")})
			time.Sleep(time.Hour)
		}
		kit.Eq(t, "compacted", lagText(r.eng.Metrics().Groups["g"].LagMetrics), "3 3h0m0s")
		r.ok(admin.AlterTopic(r.ctx, "jobs", map[string]string{"cleanup.policy": "delete"}))
		r.ok(admin.DeleteRecords(r.ctx, map[stream.TopicPartition]int64{rig.Jobs0: 5}))
		kit.Eq(t, "deleted", lagText(r.eng.Metrics().Groups["g"].LagMetrics), "1 1h0m0s")
	})
}

// A job's wait leaves out its due time, its backoff and the time for which it was dead.
func TestMetricsTimeJobs(t *testing.T) {
	withQueueRig(t, 0, func(t *testing.T, r *queueRig) {
		q := r.queue(stream.QueueConfig{Lease: time.Hour})
		attempt := func(idle time.Duration, want string, answer func(d *stream.Delivery) error) {
			t.Helper()
			before := r.metrics()
			time.Sleep(idle)
			d := r.receive(q, 1, want)[0]
			time.Sleep(3 * time.Second)
			r.ok(answer(d))
			wait, run := r.metrics().WaitTimes.Since(before.WaitTimes), r.metrics().RunTimes.Since(before.RunTimes)
			kit.Eq(t, want, fmt.Sprint(wait.Count(), wait.Seconds(), run.Count(), run.Seconds()), "1 2 1 3")
		}
		r.enqueue("", "a", in(time.Hour))
		attempt(time.Hour+2*time.Second, "a#1", func(d *stream.Delivery) error { return q.Release(r.ctx, time.Minute, d) })
		attempt(time.Minute+2*time.Second, "a#2", func(d *stream.Delivery) error { return q.Reject(r.ctx, nil, d) })
		time.Sleep(time.Hour)
		r.runNow(stream.JobFilter{All: true}, 1)
		attempt(2*time.Second, "a#1", func(d *stream.Delivery) error { return q.Accept(r.ctx, d) })

		before := r.metrics()
		r.enqueue("", "plain")
		time.Sleep(5 * time.Second)
		stop := r.run(q, func(context.Context, *stream.Delivery) error {
			time.Sleep(7 * time.Second)
			return nil
		})
		time.Sleep(time.Minute)
		kit.Is(r.t, stop(), context.Canceled)
		kit.Eq(t, "wait in Run", r.metrics().WaitTimes.Since(before.WaitTimes).Seconds(), 5)
		kit.Eq(t, "run in Run", r.metrics().RunTimes.Since(before.RunTimes).Seconds(), 7)
	})
}

// A failed partition shows in the counts of states, and each sync in the histogram. A closed engine keeps the latter.
func TestMetricsShowStatesAndSyncs(t *testing.T) {
	rig.OnSlowDisk(t, 3, func(t *testing.T, d *rig.SlowDisk, eng *stream.Engine) {
		p := rig.NewProducer(t, eng, stream.ProducerConfig{Partitioner: stream.ManualPartitioner()})
		rig.Put(t, p, rig.TP("a", 0), "opens the log")
		rig.Failing(eng, d.Sim, "topics/a-0", vfs.OpSync)
		_, err := p.ProduceSync(t.Context(), &stream.Record{Topic: "a"})
		kit.Is(t, err, stream.ErrOutcomeUnknown)
		values := rig.Exposition(t, eng.Metrics())
		for state, want := range map[string]float64{"ok": 2, "failed": 1, "disk_full": 0} {
			kit.Eq(t, state, values[`runnel_partitions_by_state{state="`+state+`"}`], want)
		}
		d.Inject(nil)
		time.Sleep(time.Minute) // the partition recovers

		kit.Check(t, eng.Close())
		m := eng.Metrics()
		kit.Eq(t, "closed", errors.Is(m.Err, stream.ErrClosed), true)
		kit.Eq(t, "syncs", m.Syncs > 0 && m.SyncTimes.Count() == m.Syncs, true)
	})
}

// BenchmarkMetrics scrapes 10 000 partitions after a restart. Each has a record, a group's offset and a queue.
func BenchmarkMetrics(b *testing.B) {
	const partitions = 10_000
	ctx, options := b.Context(), internals.OnFS(vfs.NewSim(1), stream.Options{MinFree: -1})
	eng := kit.Must(stream.Open("/data", options))(b)
	rig.Create(b, eng, "t", partitions)
	offsets := stream.Offsets{}
	var records []stream.Record
	for n := range int32(partitions) {
		offsets[rig.TP("t", n)] = stream.OffsetMetadata{}
		records = append(records, stream.Record{Topic: "t", Partition: n})
	}
	p := rig.NewProducer(b, eng, stream.ProducerConfig{Partitioner: stream.ManualPartitioner(), Acks: stream.AcksWritten})
	kit.Must(p.ProduceAll(ctx, records, nil))(b)
	kit.Check(b, eng.Admin().SetOffsets(ctx, "g", offsets))
	kit.Must(eng.NewQueue(ctx, stream.QueueConfig{Group: "q", Topics: []string{"t"}}))(b)
	kit.Check(b, eng.Close())
	eng = kit.Must(stream.Open("/data", options))(b)
	defer eng.Close()

	began := time.Now()
	m := eng.Metrics()
	first := time.Since(began)
	kit.Eq(b, "lag and backlog", []int64{m.Groups["g"].Lag, m.Queues["q"].Ready}, []int64{partitions, partitions})
	for b.Loop() {
		kit.Check(b, eng.Metrics().WritePrometheus(io.Discard))
	}
	b.ReportMetric(first.Seconds()*1000, "ms/first")
}
