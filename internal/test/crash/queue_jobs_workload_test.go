package crash

import (
	"context"
	"errors"
	"math/rand/v2"
	"testing"
	"testing/synctest"
	"time"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/internal/vfs"
	"github.com/runnelmq/runnel/stream"
)

// Jobs with due times, ids and keys keep their rules through kills, power cuts, failing operations, clock steps, changes
// of PerKey, retention and the cleaner. Lookups and metrics agree with the model, which does not know when the queue
// reads a record. (G1 to G5, G8 to G13, A15)
func TestJobsAsAModel(t *testing.T) {
	var stats queueStats
	var counts jobsStats
	c := Campaign{Seed: kit.Seed(t), Histories: kit.Rounds(8, 100), Workload: func(h *history) (err error) {
		synctest.Test(t, func(*testing.T) { err = playJobs(h, &stats, &counts) })
		return err
	}}
	s, err := c.Run()
	t.Logf("%d histories, %d operations, %d kills, %d cuts, %d faults, %d clock steps, %+v",
		s.Histories, s.Ops, stats.Kills, stats.Cuts, stats.Faults, stats.ClockSteps, counts)
	kit.Check(t, err)
}

// jobsLargeEvery is the interval of the seeds whose histories have thousands of jobs. The queue works in chunks of up to
// 512. The short form has none, unless -seed asks for one.
const jobsLargeEvery = 50

// A jobsShape holds what is fixed for a history.
type jobsShape struct {
	burst, keys, ids int
	deleteFinished   bool    // on topic "a"
	lookups          float64 // the share of audits, Cancel and RunNow that take place; each makes the queue read
	longTxns         bool    // a second producer keeps transactions open over several acts
	timestamps       bool    // some records have one far in the past or the future
}

// playJobs runs some engines under random load, and then one that finishes all jobs.
func playJobs(base *history, stats *queueStats, counts *jobsStats) error {
	r := random(base.seed, 21)
	h := &queueHistory{history: base, r: r, tiny: drawTiny(base.seed), next: newDisk(base.seed), model: queueModel{
		maxAttempts: []int{-1, 2, 4, 10}[r.IntN(4)], stats: stats,
	}}
	m := &jobsModel{
		queueModel: &h.model, counts: counts, retention: chance(r, 0.2),
		wall: func() time.Time { return time.Now().Round(0).Add(time.Duration(h.skew.Load())) },
		byID: map[string][]*jobModel{}, byKey: map[jobsKey][]*jobModel{},
		config: stream.QueueConfig{
			Group: queueName, Topics: []string{"a", "b"}, MaxAttempts: h.model.maxAttempts,
			Lease: 24 * time.Hour, DrainTimeout: time.Hour, // TestQueueAsAModel has those that run out
			PerKey:      []int{0, 1, 1, 1, 2, 3}[r.IntN(6)],
			DeadLetter:  []string{"", queueCopies.Topic}[r.IntN(2)],
			DedupWindow: []time.Duration{0, time.Second, time.Minute, 100 * time.Hour}[r.IntN(4)],
			KeepDead:    []time.Duration{0, 0, 2 * time.Second, time.Hour}[r.IntN(4)],
		},
	}
	shape := jobsShape{burst: 12, keys: between(r, 1, 4), ids: between(r, 3, 20), deleteFinished: chance(r, 0.5)}
	shape.lookups, shape.longTxns, shape.timestamps = []float64{0, 0.2, 1, 1}[r.IntN(4)], chance(r, 0.5), chance(r, 0.25)
	if base.seed%jobsLargeEvery == 0 && (!kit.ShortForm() || kit.SeedOr(0) != 0) {
		shape.burst, shape.keys, shape.ids = 1500, []int{1, 3, 700}[r.IntN(3)], 1000
	}
	loaded := between(r, 2, 5)
	for i := 0; i <= loaded && m.err == nil; i++ {
		b := &jobsBoot{
			queueBoot: &queueBoot{queueHistory: h, disk: h.next, r: random(h.seed, uint64(100+i))},
			jobsShape: shape, m: m,
		}
		b.run(i < loaded)
		time.Sleep(ticks(r, 0, 100))
	}
	return m.err
}

// A jobsBoot is a queueBoot in which one goroutine makes one call after the other, beside the handlers of Run.
type jobsBoot struct {
	*queueBoot
	jobsShape
	m *jobsModel // guarded by mu, except that the calling goroutine may read what only it writes

	jobs       *stream.Jobs
	q          stream.Queue // nil while the queue is closed
	plain, txn stream.Producer
	otherTxn   stream.Producer    // for the long transaction
	stopRun    func()             // nil unless Run is running
	hand       []*stream.Delivery // of Receive, without an answer
	healed     bool               // the fault is over, and the engine has had time to recover
	repeating  bool               // the next burst repeats earlier ids
	finishing  bool               // handlers accept all jobs; guarded by mu
	ackRand    *rand.Rand         // guarded by mu
}

// isShaky reports whether calls may fail, and what has failed may still take effect.
func (b *jobsBoot) isShaky() bool { return b.fault.hit() && !b.healed }

// update calls f under the model's lock, unless the boot has ended. It reports whether the boot goes on.
func (b *jobsBoot) update(f func(m *jobsModel)) bool {
	return b.observe(func(*queueModel) { f(b.m) })
}

func (b *jobsBoot) run(load bool) {
	b.ctx, b.cancel = context.WithCancel(context.Background())
	b.crashRand, b.ackRand = random(b.r.Uint64(), 0), random(b.r.Uint64(), 0)
	b.prepareDisk(load)
	b.observe(func(*queueModel) {
		if b.crashInOps > 0 { // most operations of a short boot would be those of Open
			b.crashInOps += between(b.r, 0, 10*b.burst)
		}
		b.crashRate /= float64(b.burst) / 4
	})
	clean := false
	defer func() {
		b.observe(func(*queueModel) { b.crash("at the end") })
		b.fault.disable()
		if b.stopRun != nil {
			b.stopRun()
		}
		if b.eng != nil {
			b.eng.Close() // on the old disk
		}
		if b.fault.hit() {
			b.model.stats.Faults++
		}
		b.m.onEnd(clean)
	}()
	if !b.open() {
		return
	}
	if staysClosed := load && b.m.configured && chance(b.r, 0.25); !staysClosed && !b.openQueue() {
		return
	}
	if !load {
		b.finish()
		return
	}
	for n := between(b.r, 5, 40); n > 0 && b.ctx.Err() == nil; n-- {
		synctest.Wait()
		b.act()
		if b.isShaky() && chance(b.r, 0.4) {
			b.heal()
		}
	}
	if b.ctx.Err() != nil || b.isShaky() {
		return
	}
	if chance(b.r, 0.4) && b.closeQueue() && b.succeeded("close", b.eng.Close()) {
		b.observe(func(m *queueModel) {
			m.boot++
			b.next, b.ended, clean = b.disk.Cut(vfs.Cut{}), true, !b.fault.hit()
		})
	}
}

// open opens the engine and creates missing topics.
func (b *jobsBoot) open() bool {
	eng, err := stream.Open(engineDir, &stream.Options{
		FS: b.disk, MinFree: -1, WallClock: b.m.wall, CleanInterval: 5 * time.Second, CleanRate: -1,
		SyncInterval: []time.Duration{50 * queueTick, time.Hour}[b.r.IntN(2)],
		Events: stream.Events{QueueRecordsRemoved: func(_ string, tp stream.TopicPartition, n int64) {
			if tp.Topic == "a" {
				b.observe(func(m *queueModel) { m.fail("A15: %d unfinished records of %v are removed", n, tp) })
			}
		}},
	})
	if !b.succeeded("open", err) {
		return false
	}
	shrinkQueues(eng, b.tiny)
	b.eng, b.jobs = eng, eng.Jobs(queueName)
	segment := int64(max(1<<10, 16*b.burst))
	configs := []stream.TopicConfig{
		{Partitions: 2, SegmentBytes: segment, DeleteFinished: b.deleteFinished}, {SegmentBytes: segment}, {},
	}
	if b.m.retention {
		configs[1].RetentionBytes = segment
	}
	for i, name := range []string{"a", "b", queueCopies.Topic} {
		err := eng.Admin().CreateTopic(b.ctx, name, configs[i])
		if !errors.Is(err, stream.ErrTopicExists) && !b.succeeded("create topic", err) {
			return false
		}
	}
	return b.openProducers()
}

// openProducers also ends the transactions that earlier producers have left.
func (b *jobsBoot) openProducers() bool {
	b.update(func(m *jobsModel) { m.longTxn = nil })
	var errs [3]error
	config := stream.ProducerConfig{Partitioner: stream.ManualPartitioner()}
	b.plain, errs[0] = b.eng.NewProducer(b.ctx, config)
	config.TransactionalID = "jobs"
	b.txn, errs[1] = b.eng.NewProducer(b.ctx, config)
	if b.longTxns {
		config.TransactionalID, config.TransactionTimeout = "other", longTxnTimeout
		b.otherTxn, errs[2] = b.eng.NewProducer(b.ctx, config)
	}
	if !b.succeeded("new producer", errors.Join(errs[:]...), stream.ErrConcurrentTransactions) {
		return b.update(func(*jobsModel) { b.crash("without a producer") })
	}
	return true
}

// openQueue opens the queue with new settings, and may start Run.
func (b *jobsBoot) openQueue() bool {
	var config stream.QueueConfig
	if !b.update(func(m *jobsModel) {
		if chance(b.r, 0.25) {
			m.setPerKey(b.r.IntN(4))
		}
		m.config.Workers, m.config.Prioritize = between(b.r, 1, max(6, b.burst/20)), chance(b.r, 0.3)
		m.config.MaxRunTime = ticks(b.r, 3, 30)
		config, m.configured = m.config, false
	}) {
		return false
	}
	var err error
	if b.q, err = b.eng.NewQueue(b.ctx, config); !b.succeeded("new queue", err) {
		return b.update(func(*jobsModel) { b.crash("without a queue") })
	}
	b.update(func(m *jobsModel) { m.configured, m.openedAt = true, time.Now() })
	if chance(b.r, 0.5) {
		b.startRun()
	}
	return true
}

// closeQueue closes the queue, which returns what Receive has delivered.
func (b *jobsBoot) closeQueue() bool {
	if b.q == nil {
		return b.ctx.Err() == nil
	}
	if b.stopRun != nil {
		b.stopRun()
	}
	b.update(func(m *jobsModel) {
		for _, d := range b.hand {
			m.onReturn(m.jobOf(&d.Record))
		}
		m.openedAt = time.Time{}
	})
	q := b.q
	b.q, b.hand = nil, nil
	if !b.succeeded("close queue", q.Close(b.ctx)) {
		return b.update(func(*jobsModel) { b.crash("after Close has failed") })
	}
	return b.ctx.Err() == nil
}

// heal ends the fault, and waits until partitions and the store have recovered.
func (b *jobsBoot) heal() {
	b.fault.disable()
	if kit.Pause(b.ctx, 10*queueTxnTimeout) && b.openProducers() {
		b.healed = true
	}
}

// finish accepts all jobs that are due. Then it steps the clock past all due times, and no job may stay open.
func (b *jobsBoot) finish() {
	b.update(func(*jobsModel) { b.finishing = true })
	if chance(b.r, b.lookups/2) {
		b.audit()
	}
	b.setPaused(false)
	if b.stopRun == nil {
		b.startRun()
	}
	isIdle := func(s stream.QueueStats) bool { return s.Ready+s.InWork+s.Waiting == 0 }
	for _, done := range []func(stream.QueueStats) bool{isIdle, isFinished} {
		if err := awaitQueue(b.ctx, b.eng, done, time.Second, 10*time.Minute); err != nil {
			b.audit() // it may name the job
			b.observe(func(m *queueModel) { m.fail("%w", err) })
			return
		}
		if b.deleteFinished {
			kit.Pause(b.ctx, 2*time.Minute)
		}
		if !b.audit() {
			b.audit()
		}
		b.stepClock(1000 * time.Hour)
		kit.Pause(b.ctx, 2*time.Second)
	}
	starts, err := b.eng.Admin().StartOffsets(b.ctx, queueParts[0])
	b.succeeded("start offsets", err)
	b.update(func(m *jobsModel) {
		m.counts.Collected += int(starts[queueParts[0]].Offset)
		for _, j := range m.all {
			if j.now.has(fateOpen) {
				m.failJobs("G12: open at the end", j)
			}
		}
	})
}
