package crash

import (
	"fmt"
	"maps"
	"math/rand/v2"
	"runtime"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/runnelmq/runnel/internal/internals"
	"github.com/runnelmq/runnel/internal/storage/vfs"
	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
)

// Finish and Save are all or nothing, no step or signal is lost, no parent waits for ever, and the last Replace runs:
// through kills, power cuts, failing operations, drains and tiny budgets. (G14 to G19)
func TestWorkflowsAsAModel(t *testing.T) { runQueueCampaign(t, kit.Rounds(5, 100), playWorkflows) }

// wholeHistory is a KeepFinished that outlasts a history of the model.
const wholeHistory = 1000 * time.Hour

// playWorkflows runs some engines under random load, and then one that finishes all jobs.
func playWorkflows(h *queueHistory, counts *workflowStats) error {
	r := h.r
	m := &workflowModel{
		verdict: &h.verdict, counts: counts, effects: map[string]*effect{}, workflows: map[string]*modelWorkflow{},
		documents: map[string]*modelDocument{}, pollers: map[string]bool{},
	}
	config := stream.QueueConfig{
		Group: queueName, Topics: []string{"a", "b"}, MaxAttempts: -1, PerKey: r.IntN(3),
		Backoff:      func(int) time.Duration { return queueTick },
		DedupWindow:  []time.Duration{0, time.Hour}[r.IntN(2)],
		KeepFinished: []time.Duration{0, 20 * queueTick, wholeHistory, wholeHistory}[r.IntN(4)],
	}
	return playBoots(h, m, between(r, 2, 6), 50, func(base *queueBoot[*workflowModel], load bool) bool {
		b := &workflowBoot{queueBoot: base, config: config, finishing: !load}
		b.config.Workers = between(r, 1, 8)
		b.config.DrainTimeout = ticks(r, 1, 4)
		b.run(load)
		return true
	})
}

// A workflowBoot is a queueBoot in which one goroutine makes one call after the other, beside the handlers of Run.
type workflowBoot struct {
	*queueBoot[*workflowModel]
	config stream.QueueConfig

	jobs     *stream.Jobs
	queue    stream.Queue
	producer stream.Producer

	// Guarded by mu.
	finishing  bool // no handler fails by chance
	isStopping bool // a Run has stopped, and may have left handlers behind
}

func (b *workflowBoot) run(load bool) {
	b.postponeCrash(200)
	for _, d := range b.model.documents {
		d.running = 0
	}
	defer b.shutDown()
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
			b.awaitRecovery()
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
		return b.crashNow("without a queue")
	}
	b.queue = q
	b.background.Go(func() { _ = q.Run(b.ctx, b.handle) })
	return true
}

func (b *workflowBoot) closeCleanly() {
	b.observe(func(*workflowModel) {
		b.closing = true
		b.isStopping = true
	})
	if b.succeeded("close", b.eng.Close()) {
		b.observe(func(*workflowModel) { b.leave(b.disk.Cut(vfs.Cut{})) })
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
		b.observe(func(*workflowModel) { b.isStopping = true })
		b.succeeded("close queue", b.queue.Close(b.ctx))
		b.openQueue()
	default:
		b.replace(fmt.Sprint("d", b.r.IntN(2)))
	}
}

// pickWorkflow returns one of the last workflows, or "".
func (b *workflowBoot) pickWorkflow() (id string) {
	back := b.r.IntN(4)
	b.observe(func(m *workflowModel) {
		if n := len(m.workflows); n > 0 {
			id = fmt.Sprint("w", max(n-1-back, 0))
		}
	})
	return id
}

// send produces a record, and calls acknowledged if that succeeds.
func (b *workflowBoot) send(r stream.Record, acknowledged func(m *workflowModel)) {
	if _, err := b.jobs.Enqueue(b.ctx, b.producer, &r); b.succeeded("enqueue", err) {
		b.observe(acknowledged)
	}
}

func (b *workflowBoot) startWorkflow() {
	w := &modelWorkflow{steps: b.r.IntN(4), children: b.r.IntN(6)}
	var id string
	if !b.observe(func(m *workflowModel) {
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
	if b.observe(func(m *workflowModel) {
		id = fmt.Sprint("p", len(m.pollers))
		m.pollers[id] = false
	}) {
		b.send(pollerRecord(id, 0), func(m *workflowModel) { m.pollers[id] = true })
	}
}

func (b *workflowBoot) replace(id string) {
	var version int
	if !b.observe(func(m *workflowModel) {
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
		b.observe(func(m *workflowModel) {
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
		b.observe(func(m *workflowModel) { m.onCancelled(name + "/end") })
	}
}

func (b *workflowBoot) wait(id string) {
	job, err := b.jobs.Wait(b.ctx, id)
	// A job that only DedupWindow remembers has no result.
	if b.succeeded("wait", err, stream.ErrUnknownJob) && job.Result != nil {
		b.observe(func(m *workflowModel) {
			m.counts.Waits++
			m.know(id+"/end", string(job.Result), "Wait")
			b.maybeCrash("after the wait for " + id)
		})
	}
}

// finish sends the signals that are missing, and waits until no job is open.
func (b *workflowBoot) finish() {
	var unsignalled []string
	b.observe(func(m *workflowModel) {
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
		b.fail("G16/G17: a job waits for ever: %w", err)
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
	b.observe(func(m *workflowModel) { m.checkEnd(v.records[queueCopies], history) })
}
