package crash

import (
	"context"
	"fmt"
	"maps"
	"math/rand/v2"
	"runtime"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/runnelmq/runnel/internal/internals"
	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/internal/vfs"
	"github.com/runnelmq/runnel/stream"
)

// Finish and Save are all or nothing, no step or signal is lost, no parent waits for ever, and the last Replace runs:
// through kills, power cuts, failing operations, drains and tiny budgets. (G14 to G19)
func TestWorkflowsAsAModel(t *testing.T) {
	var stats queueStats
	var counts workflowStats
	c := Campaign{Seed: kit.Seed(t), Histories: kit.Rounds(5, 100), Workload: func(h *history) (err error) {
		synctest.Test(t, func(*testing.T) { err = playWorkflows(h, &stats, &counts) })
		return err
	}}
	s, err := c.Run()
	t.Logf("%d histories, %d operations, %d kills, %d cuts, %d faults, %+v", s.Histories, s.Ops, stats.Kills, stats.Cuts,
		stats.Faults, counts)
	kit.Check(t, err)
}

// wholeHistory is a KeepFinished that outlasts a history of the model.
const wholeHistory = 1000 * time.Hour

// playWorkflows runs some engines under random load, and then one that finishes all jobs.
func playWorkflows(base *history, stats *queueStats, counts *workflowStats) error {
	r := random(base.seed, 23)
	h := &queueHistory{history: base, r: r, tiny: drawTiny(base.seed), next: newDisk(base.seed), model: queueModel{stats: stats}}
	m := &workflowModel{
		queueModel: &h.model, counts: counts, effects: map[string]*effect{}, workflows: map[string]*modelWorkflow{},
		documents: map[string]*modelDocument{}, pollers: map[string]bool{},
	}
	config := stream.QueueConfig{
		Group: queueName, Topics: []string{"a", "b"}, MaxAttempts: -1, PerKey: r.IntN(3),
		Backoff:      func(int) time.Duration { return queueTick },
		DedupWindow:  []time.Duration{0, time.Hour}[r.IntN(2)],
		KeepFinished: []time.Duration{0, 20 * queueTick, wholeHistory, wholeHistory}[r.IntN(4)],
	}
	loaded := between(r, 2, 6)
	for i := 0; i <= loaded && m.err == nil; i++ {
		b := &workflowBoot{queueBoot: &queueBoot{queueHistory: h, disk: h.next, r: random(h.seed, uint64(100+i))}, m: m}
		b.config = config
		b.config.Workers = between(r, 1, 8)
		b.config.DrainTimeout = ticks(r, 1, 4)
		b.run(i < loaded)
		time.Sleep(ticks(r, 0, 50))
	}
	return m.err
}

// A workflowBoot is a queueBoot in which one goroutine makes one call after the other, beside the handlers of Run.
type workflowBoot struct {
	*queueBoot
	m      *workflowModel
	config stream.QueueConfig

	jobs       *stream.Jobs
	queue      stream.Queue
	producer   stream.Producer
	background sync.WaitGroup

	// Guarded by mu.
	ackRand    *rand.Rand
	finishing  bool // no handler fails by chance
	isStopping bool // a Run has stopped, and may have left handlers behind
}

// update calls f under the model's lock, unless the boot has ended. It reports whether the boot goes on.
func (b *workflowBoot) update(f func(m *workflowModel)) bool {
	return b.observe(func(*queueModel) { f(b.m) })
}

func (b *workflowBoot) run(load bool) {
	b.ctx, b.cancel = context.WithCancel(context.Background())
	b.crashRand = random(b.r.Uint64(), 0)
	b.ackRand = random(b.r.Uint64(), 0)
	b.finishing = !load
	b.prepareDisk(load)
	b.update(func(m *workflowModel) {
		if b.crashInOps > 0 { // most operations of a short boot would be those of Open
			b.crashInOps += between(b.r, 0, 200)
		}
		for _, d := range m.documents {
			d.running = 0
		}
	})
	defer func() {
		b.observe(func(*queueModel) { b.crash("at the end") })
		b.fault.disable()
		if b.eng != nil {
			b.eng.Close() // on the old disk
		}
		b.background.Wait()
		if b.fault.hit() {
			b.model.stats.Faults++
		}
	}()
	if !b.open() || !b.openClients() {
		return
	}
	if !load {
		b.finish()
		return
	}

	for n := between(b.r, 5, 40); n > 0 && kit.Pause(b.ctx, ticks(b.r, 0, 3)); n-- {
		b.act()
		if b.fault.hit() && chance(b.r, 0.2) {
			b.fault.disable()
			kit.Pause(b.ctx, 10*queueTxnTimeout)
		}
	}
	if b.ctx.Err() == nil && chance(b.r, 0.3) {
		b.closeCleanly()
	}
}

func (b *workflowBoot) openClients() bool {
	b.jobs = b.eng.Jobs(queueName)
	var err error
	b.producer, err = b.eng.NewProducer(b.ctx, stream.ProducerConfig{})
	return b.succeeded("new producer", err) && b.openQueue()
}

func (b *workflowBoot) openQueue() bool {
	q, err := b.eng.NewQueue(b.ctx, b.config)
	if !b.succeeded("new queue", err) {
		return b.observe(func(*queueModel) { b.crash("without a queue") })
	}
	b.queue = q
	b.background.Go(func() { _ = q.Run(b.ctx, b.handle) })
	return true
}

func (b *workflowBoot) closeCleanly() {
	b.observe(func(*queueModel) {
		b.closing = true
		b.isStopping = true
	})
	if b.succeeded("close", b.eng.Close()) {
		b.observe(func(*queueModel) {
			b.next = b.disk.Cut(vfs.Cut{})
			b.ended = true
		})
	}
}

func (b *workflowBoot) act() {
	id := b.pickWorkflow()
	switch n := b.r.IntN(100); {
	case n < 25 || id == "":
		b.startWorkflow()
	case n < 50:
		b.signal(id)
	case n < 60:
		b.background.Go(func() { b.wait(id) })
	case n < 70:
		b.startPoller()
	case n < 75:
		_, err := b.jobs.Reschedule(b.ctx, stream.JobFilter{ID: "d0"}, time.Now().Add(ticks(b.r, 0, 20)))
		b.succeeded("reschedule", err)
	case n < 78:
		b.observe(func(*queueModel) { b.isStopping = true })
		b.succeeded("close queue", b.queue.Close(b.ctx))
		b.openQueue()
	default:
		b.replace(fmt.Sprint("d", b.r.IntN(2)))
	}
}

// pickWorkflow returns one of the last workflows, or "".
func (b *workflowBoot) pickWorkflow() (id string) {
	back := b.r.IntN(4)
	b.update(func(m *workflowModel) {
		if n := len(m.workflows); n > 0 {
			id = fmt.Sprint("w", max(n-1-back, 0))
		}
	})
	return id
}

// send produces a record, and calls acknowledged if that succeeds.
func (b *workflowBoot) send(r stream.Record, acknowledged func(m *workflowModel)) {
	if _, err := b.jobs.Enqueue(b.ctx, b.producer, &r); b.succeeded("enqueue", err) {
		b.update(acknowledged)
	}
}

func (b *workflowBoot) startWorkflow() {
	w := &modelWorkflow{steps: b.r.IntN(4), children: b.r.IntN(6)}
	var id string
	if !b.update(func(m *workflowModel) {
		id = fmt.Sprint("w", len(m.workflows))
		m.workflows[id] = w
		m.counts.Workflows++
	}) {
		return
	}
	r := stream.Record{
		Topic: b.config.Topics[b.r.IntN(2)], Key: fmt.Append(nil, b.r.IntN(3)), Value: []byte(id),
		Headers: []stream.Header{stream.JobID(id)},
	}
	b.send(r, func(*workflowModel) { w.exists = true })
}

func (b *workflowBoot) startPoller() {
	var id string
	if b.update(func(m *workflowModel) {
		id = fmt.Sprint("p", len(m.pollers))
		m.pollers[id] = false
	}) {
		b.send(pollerRecord(id, 0), func(m *workflowModel) { m.pollers[id] = true })
	}
}

func (b *workflowBoot) replace(id string) {
	var version int
	if !b.update(func(m *workflowModel) {
		if m.documents[id] == nil {
			m.documents[id] = new(modelDocument)
		}
		m.documents[id].sent++
		m.counts.Versions++
		version = m.documents[id].sent
	}) {
		return
	}
	r := stream.Record{Topic: "a", Key: []byte(id), Value: fmt.Append(nil, id, "/", version), Headers: []stream.Header{
		stream.JobID(id), stream.Replace(ticks(b.r, 0, 5)), stream.NotBefore(time.Now().Add(ticks(b.r, 0, 3))),
	}}
	b.send(r, func(m *workflowModel) { m.documents[id].acknowledged = version })
}

func (b *workflowBoot) signal(id string) {
	if b.succeeded("signal", b.jobs.Signal(b.ctx, id, "go", nil), stream.ErrUnknownJob) {
		b.update(func(m *workflowModel) {
			m.workflows[id].isSignalled = true
			b.maybeCrash("after the signal of " + id)
		})
	}
}

func (b *workflowBoot) cancelChild(name string) {
	for range rand.IntN(20) {
		runtime.Gosched()
	}
	n, err := b.jobs.Cancel(b.ctx, stream.JobFilter{ID: name})
	if b.succeeded("cancel", err) && n > 0 {
		b.update(func(m *workflowModel) { m.onCancelled(name + "/end") })
	}
}

func (b *workflowBoot) wait(id string) {
	job, err := b.jobs.Wait(b.ctx, id)
	// A job that only DedupWindow remembers has no result.
	if b.succeeded("wait", err, stream.ErrUnknownJob) && job.Result != nil {
		b.update(func(m *workflowModel) {
			m.counts.Waits++
			m.know(id+"/end", string(job.Result), "Wait")
			b.maybeCrash("after the wait for " + id)
		})
	}
}

// finish sends the signals that are missing, and waits until no job is open.
func (b *workflowBoot) finish() {
	var unsignalled []string
	b.update(func(m *workflowModel) {
		for _, id := range slices.Sorted(maps.Keys(m.workflows)) {
			if !m.workflows[id].isSignalled {
				unsignalled = append(unsignalled, id)
			}
		}
	})
	for _, id := range unsignalled {
		b.signal(id)
	}
	if err := awaitQueue(b.ctx, b.eng, isFinished, time.Second, 2*time.Minute); err != nil {
		b.observe(func(m *queueModel) { m.fail("G16/G17: a job waits for ever: %w", err) })
		return
	}

	v, err := viewQueue(b.ctx, b.eng, synctest.Wait, queueCopies)
	b.succeeded("view", err)
	var history []stream.Job
	for job, err := range b.jobs.List(b.ctx, stream.JobFilter{States: []stream.JobState{stream.JobFinished}}) {
		if b.succeeded("history", err) && b.config.KeepFinished == wholeHistory {
			history = append(history, job)
		}
	}
	b.succeeded("invariants", internals.Broker(b.eng).Queues().Queue(queueName).CheckInvariants())
	b.update(func(m *workflowModel) { m.checkEnd(v.records[queueCopies], history) })
}
