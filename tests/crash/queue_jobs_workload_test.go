package crash

import (
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"github.com/runnelmq/runnel/internal/storage/vfs"
	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
)

// Jobs with due times, ids and keys keep their rules through kills, power cuts, failing operations, clock steps, changes
// of PerKey, retention and the cleaner. Lookups and metrics agree with the model, which does not know when the queue
// reads a record. (G1 to G5, G8 to G13, A15)
func TestJobsAsAModel(t *testing.T) { runQueueCampaign(t, kit.Rounds(8, 100), playJobs) }

// jobsLargeEvery is the interval of the seeds whose histories have thousands of jobs. The queue works in chunks of up to
// 512. The plain form has none, unless -seed asks for one.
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
func playJobs(h *queueHistory, counts *jobsStats) error {
	r := h.r
	m := &jobsModel{
		verdict: &h.verdict, counts: counts, retention: chance(r, 0.2), wall: h.wall,
		byID: map[string][]*jobModel{}, byKey: map[jobsKey][]*jobModel{},
		config: stream.QueueConfig{
			Group: queueName, Topics: []string{"a", "b"}, MaxAttempts: []int{-1, 2, 4, 10}[r.IntN(4)],
			Lease: 24 * time.Hour, DrainTimeout: time.Hour, // TestQueueAsAModel has those that run out
			PerKey:      []int{0, 1, 1, 1, 2, 3}[r.IntN(6)],
			DeadLetter:  []string{"", queueCopies.Topic}[r.IntN(2)],
			DedupWindow: []time.Duration{0, time.Second, time.Minute, 100 * time.Hour}[r.IntN(4)],
			KeepDead:    []time.Duration{0, 0, 2 * time.Second, time.Hour}[r.IntN(4)],
		},
	}
	shape := jobsShape{burst: 12, keys: between(r, 1, 4), ids: between(r, 3, 20), deleteFinished: chance(r, 0.5)}
	shape.lookups, shape.longTxns, shape.timestamps = []float64{0, 0.2, 1, 1}[r.IntN(4)], chance(r, 0.5), chance(r, 0.25)
	if h.seed%jobsLargeEvery == 0 && (!kit.PlainForm() || kit.SeedOr(0) != 0) {
		shape.burst, shape.keys, shape.ids = 1500, []int{1, 3, 700}[r.IntN(3)], 1000
	}
	return playBoots(h, m, between(r, 2, 5), 100, func(base *queueBoot[*jobsModel], load bool) bool {
		b := &jobsBoot{queueBoot: base, jobsShape: shape}
		m.hasDiskFailed = b.fault.hit
		b.run(load)
		return true
	})
}

// A jobsBoot is a queueBoot in which one goroutine makes one call after the other, beside the handlers of Run.
// That goroutine may read without mu what only it writes in the model.
type jobsBoot struct {
	*queueBoot[*jobsModel]
	jobsShape

	jobs       *stream.Jobs
	q          stream.Queue // nil while the queue is closed
	plain, txn stream.Producer
	otherTxn   stream.Producer    // for the long transaction
	stopRun    func()             // nil unless Run is running
	hand       []*stream.Delivery // of Receive, without an answer
	healed     bool               // the fault is over, and the engine has had time to recover
	repeating  bool               // the next burst repeats earlier ids
	finishing  bool               // handlers accept all jobs; guarded by mu
}

// isShaky reports whether calls may fail, and what has failed may still take effect.
func (b *jobsBoot) isShaky() bool { return b.fault.hit() && !b.healed }

func (b *jobsBoot) run(load bool) {
	b.postponeCrash(10 * b.burst)
	b.crashRate /= float64(b.burst) / 4
	clean := false
	defer func() {
		b.shutDown()
		if b.stopRun != nil {
			b.stopRun()
		}
		b.model.onEnd(clean)
	}()
	if !b.open() {
		return
	}
	if staysClosed := load && b.model.configured && chance(b.r, 0.25); !staysClosed && !b.openQueue() {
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
		b.observe(func(*jobsModel) {
			b.leave(b.disk.Cut(vfs.Cut{}))
			clean = !b.fault.hit()
		})
	}
}

// open opens an engine whose cleaner and retention may remove records.
func (b *jobsBoot) open() bool {
	segment := int64(max(1<<10, 16*b.burst))
	topics := []stream.TopicConfig{{SegmentBytes: segment, DeleteFinished: b.deleteFinished}, {SegmentBytes: segment}, {}}
	if b.model.retention {
		topics[1].RetentionBytes = segment
	}
	o := stream.Options{
		CleanInterval: 5 * time.Second, CleanRate: -1, SyncInterval: []time.Duration{50 * queueTick, time.Hour}[b.r.IntN(2)],
		Events: stream.Events{QueueRecordsRemoved: func(_ string, tp stream.TopicPartition, n int64) {
			if tp.Topic == "a" {
				b.fail("A15: %d unfinished records of %v are removed", n, tp)
			}
		}},
	}
	if !b.openWith(o, topics...) {
		return false
	}
	b.observe((*jobsModel).onOpened)
	b.jobs = b.eng.Jobs(queueName)
	return b.openProducers()
}

// openProducers also ends the transactions that earlier producers have left.
func (b *jobsBoot) openProducers() bool {
	b.observe(func(m *jobsModel) { m.longTxn = nil })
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
		return b.crashNow("without a producer")
	}
	return true
}

// openQueue opens the queue with new settings, and may start Run.
func (b *jobsBoot) openQueue() bool {
	var config stream.QueueConfig
	if !b.observe(func(m *jobsModel) {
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
		return b.crashNow("without a queue")
	}
	b.observe(func(m *jobsModel) { m.configured, m.openedAt = true, time.Now() })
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
	b.observe(func(m *jobsModel) {
		for _, d := range b.hand {
			m.onReturn(m.jobOf(&d.Record))
		}
		m.openedAt = time.Time{}
	})
	q := b.q
	b.q, b.hand = nil, nil
	if !b.succeeded("close queue", q.Close(b.ctx)) {
		return b.crashNow("after Close has failed")
	}
	return b.ctx.Err() == nil
}

// heal ends the fault, and waits until partitions and the store have recovered.
func (b *jobsBoot) heal() {
	b.fault.disable()
	if b.awaitRecovery() && b.openProducers() {
		b.healed = true
	}
}

// finish accepts all jobs that are due. Then it steps the clock past all due times, and no job may stay open.
func (b *jobsBoot) finish() {
	b.observe(func(*jobsModel) { b.finishing = true })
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
			b.fail("%w", err)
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
	b.observe(func(m *jobsModel) {
		m.counts.Collected += int(starts[queueParts[0]].Offset)
		for _, j := range m.all {
			if j.now.has(fateOpen) {
				m.failJobs("G12: open at the end", j)
			}
		}
	})
}
