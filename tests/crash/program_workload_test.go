package crash

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/job"
)

// A user's program sees only what a plain interpreter of it allows: under the calls of an operator, and through stops, kills,
// power cuts, restores and a move. Once nothing fails any more, retries finish every job, and each effect
// of a workflow that has not succeeded is undone. (G20 to G29)
//
// The generator draws programs, the handler follows them, and the world breaks down around it. The handler and the operator, which
// is in this file, report to the oracle. That judges each report by the history.
func TestProgramsAsAModel(t *testing.T) {
	first := kit.SeedOr(1) // the step queues of .ci/run -long tries new ones
	counts := map[string]int{}
	for seed := first; seed < first+uint64(kit.Rounds(8, 200)); seed++ {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) { playProgram(t, seed, counts) })
		})
	}
	t.Log(counts)
}

// A flowOperator enqueues jobs, makes one call after the other, and decides on the faults.
type flowOperator struct {
	*flowWorld
	generator flowGenerator
	tickets   []flowTicket
	arrivals  int     // signals and messages
	diligence float64 // the share of its chances at which it retries jobs; dead ones pile up if that is low
}

func playProgram(t *testing.T, seed uint64, counts map[string]int) {
	r := random(seed, 52)
	w := &flowWorld{T: t, seed: seed, r: r, counts: counts, oracle: newFlowOracle(), dir: engineDir, disk: newDisk(seed)}
	w.hasServer = chance(r, 0.3)
	w.oracle.hasDedupWindow = chance(r, 0.3)
	w.hasFewKeys = chance(r, 0.3)
	w.oracle.keepsValues = chance(r, 0.5)
	w.config = job.Config{Name: "jobs", Logger: flowLogger, Topic: stream.TopicConfig{Partitions: between(r, 1, 3)}}
	w.config.Queue = stream.QueueConfig{
		MaxAttempts: -1, PerKey: r.IntN(2), Lease: 50 * flowTick, DrainTimeout: 12 * flowTick,
		Backoff: func(int) time.Duration { return flowTick }, RatePerKey: pickFrom[float64](r, 0, 0, 0, 8),
		KeepValues: w.oracle.keepsValues, Topics: []string{"jobs", "more"}[:pickFrom(r, 1, 1, 2)],
	}
	if w.oracle.hasDedupWindow {
		w.config.Queue.DedupWindow = time.Hour
	}
	defer w.shutDown()
	w.openEngine()
	w.start()

	op := &flowOperator{flowWorld: w, generator: newFlowGenerator(r), diligence: pickFrom(r, 0.1, 1)}
	const acts = 100
	moveAt := r.IntN(3 * acts)
	for i := range acts {
		switch {
		case i == moveAt:
			op.do("moves", func() { w.move(op.cancelWhileDown) })
		case chance(r, 0.15):
			op.breakSomething()
		default:
			op.act()
		}
		op.judgeRewind()
		op.check()
	}
	op.heal()
}

func (op *flowOperator) do(name string, f func()) {
	op.counts[name]++
	f()
}

// check ends the run at the oracle's first complaint.
func (op *flowOperator) check() {
	op.judge(func(o *flowOracle) {
		if o.err != nil {
			op.Fatalf("seed %d (server: %v, moved: %v): %v", op.seed, op.hasServer, o.isMoved, o.err)
		}
	})
}

func (op *flowOperator) breakSomething() {
	hasEngine := op.cluster == nil
	switch n := op.r.IntN(100); {
	case n < 20:
		op.do("deploys", func() { op.deploy(op.cancelWhileDown) })
	case n < 35 && (op.hasServer || !hasEngine):
		op.do("keeper crashes", op.crashKeeper)
	case n < 45 && op.hasServer && hasEngine:
		op.do("worker kills", op.killWorker)
	case n < 70 || !hasEngine:
		op.do("crashes", func() { op.crash(op.act) })
	case n < 85 || op.backup == nil:
		op.takeBackup()
	default:
		op.do("restores", op.restore)
	}
}

// act makes a call, and may let time pass. Without that, the next call races with the handlers.
func (op *flowOperator) act() {
	r := op.r
	sharedID := fmt.Sprint("shared", r.IntN(3))
	switch n := r.IntN(165); {
	case n < 20:
		op.enqueue(pickFrom(r, op.generator.idOrNone(), op.generator.idOrNone(), sharedID), false)
	case n < 32:
		op.enqueue(pickFrom(r, sharedID, sharedID, op.pickID(isUnderWay), op.pickID(hasUndo), op.pickID(isIn(verbAll))), true)
	case n < 57:
		op.signal(pickFrom(r, op.pickID(isUnderWay), op.pickID(isIn(verbAwait))), pickFrom(r, flowSignals[0], pickFrom(r, flowSignals...)))
	case n < 73:
		if chance(r, op.diligence) {
			op.retry(pickFrom(r, stream.JobFilter{ID: op.pickID(isUnderWay)}, stream.JobFilter{States: []stream.JobState{stream.JobDead}}))
		}
	case n < 77:
		op.cancel(orderCancel, stream.JobFilter{ID: pickFrom(r, op.pickID(isUnderWay), op.pickID(hasUndo), op.pickID(isIn(verbAll)))})
	case n < 78:
		op.cancel(pickFrom(r, orderCancel, orderCancelTree), stream.JobFilter{Kind: pickFrom(r, flowKinds...)})
	case n < 83:
		op.isOutage.Store(chance(r, 0.4))
	case n < 92: // a pause stands for busy workers
		op.setPaused(chance(r, 0.25))
	case n < 114:
		id := pickFrom(r, sharedID, op.pickID(isUnderWay), op.pickID(isIn(verbReceive)))
		op.send(id, pickFrom(r, flowBoxes[0], pickFrom(r, flowBoxes...)), pickFrom(r, "", "", "key1", "key2"))
	case n < 119:
		op.cancel(orderCancelTree, stream.JobFilter{ID: pickFrom(r, op.pickID(isUnderWay), op.pickID(isIn(verbAll)))})
	case n < 129:
		op.rewind()
	case n < 137:
		op.inspect()
	case n < 140:
		if chance(r, op.diligence) {
			op.retrySteps(isBeforeCompensation)
		}
	case n < 152:
		op.useIDAgain()
	case n < 157:
		op.sendOrStart(pickFrom(r, sharedID, op.pickID(isUnderWay), op.pickID(hasFinished)))
	case len(op.tickets) > 0:
		p := op.process
		ticket := pickFrom(r, op.tickets...)
		op.leftovers.Go(func() { _ = p.redeem(p.ctx, ticket) })
	}
	kit.Pause(op.process.ctx, pickFrom(r, 0, flowTicks(r, 1, 8)))
}

func isUnderWay(events flowEvents) bool { return events.has(jobStarts) && !events.has(finishBegins) }

func hasUndo(events flowEvents) bool {
	return isUnderWay(events) && slices.ContainsFunc(events.of(callBegins, nil), func(e flowEvent) bool { return e.call.verb == verbUndo })
}

func hasFinished(events flowEvents) bool { return events.has(finishReturns) }

func isIn(verb flowVerb) func(flowEvents) bool {
	return func(events flowEvents) bool {
		last := events.of(callBegins, nil).last()
		return last.at > 0 && last.call.verb == verb && !events.after(last.at).has(callReturns)
	}
}

// pickID returns the id of one of the last jobs that fit, if there is one.
func (op *flowOperator) pickID(fits func(flowEvents) bool) string {
	ids := []string{"shared0"}
	op.judge(func(o *flowOracle) {
		for _, j := range o.jobs {
			if j.id != "" && fits(o.events[j]) {
				ids = append(ids, j.id)
			}
		}
	})
	// One draw, whatever the number of ids, keeps the later ones the same in each run of a seed.
	return ids[max(len(ids)-1-op.r.IntN(6), 0)]
}

// order reports a call to the oracle. Only a crash may make it fail.
func (op *flowOperator) order(order *flowOrder, call func(ctx context.Context, q *job.Queue) error) {
	p := op.process
	if !p.observe(func(o *flowOracle) { o.beginOrder(order) }) {
		return
	}
	err := call(p.ctx, p.queue)
	p.observe(func(o *flowOracle) {
		op.counts[string(order.verb)]++
		o.endOrder(order, err == nil)
		if isRefusal(order.verb, err) {
			order.refusal = err
		} else if hasMissedServer := p.hasLostServer && errors.Is(err, stream.ErrOutcomeUnknown); !hasMissedServer {
			kit.Check(op, err)
		}
		if order.verb == orderSend {
			o.checkSend(order)
		}
		if order.verb == orderRetryStep {
			o.checkRetryStep(order)
		}
	})
}

func isRefusal(verb orderVerb, err error) bool {
	isRepair := verb == orderRewind || verb == orderRetryStep
	if errors.Is(err, stream.ErrUnknownJob) {
		return verb == orderSignal || verb == orderSend || isRepair
	}
	return isRepair && errors.Is(err, stream.ErrInvalidConfig) || verb == orderSignal && errors.Is(err, stream.ErrSignalRefused)
}

// plan draws a job, and lets the handlers know its family.
func (op *flowOperator) plan(id string) *flowJob {
	op.generator.usedIDs = nil
	if chance(op.r, 0.5) { // it names its children as the earlier jobs of its id have
		op.judge(func(o *flowOracle) { op.generator.usedIDs = o.idsOfChildren(id) })
	}
	j := op.generator.job(id, pickFrom(op.r, flowKinds...), op.r.IntN(3))
	for _, member := range j.family() {
		op.jobs.Store(member.name, member)
	}
	return j
}

// useIDAgain places an order anew, if possible one that has died with an undo.
func (op *flowOperator) useIDAgain() {
	id := op.pickID(hasFinished)
	dead := op.list(stream.JobDead)
	op.judge(func(o *flowOracle) {
		dead = slices.DeleteFunc(dead, func(j *flowJob) bool { return j.id == "" || len(o.heldBy(j)) == 0 })
	})
	i := op.r.IntN(6) // see pickID
	if len(dead) > 0 {
		id = dead[i%len(dead)].id
	}
	op.enqueue(id, false)
}

func (op *flowOperator) enqueue(id string, isReplacement bool) {
	j := op.plan(id)
	headers := j.headers()
	if chance(op.r, 0.2) {
		headers = append(headers, stream.NotBefore(time.Now().Add(flowTicks(op.r, 1, 10))))
	}
	order := &flowOrder{verb: orderEnqueue}
	if isReplacement {
		headers = append(headers, stream.Replace(pickFrom(op.r, 0, 0, 5*flowTick)))
		order = &flowOrder{verb: orderReplace, id: id, replacement: j}
	}

	op.order(order, func(ctx context.Context, q *job.Queue) error {
		op.process.observe(func(o *flowOracle) { o.recordOnce(j, jobSent) })
		ticket, err := op.kindToSend(j.kind).Enqueue(ctx, q, j.name, headers...)
		if err == nil {
			op.process.observe(func(o *flowOracle) {
				stored := flowTicket{json: kit.Must(json.Marshal(ticket))(op), at: o.tick()}
				stored.jobs = o.enqueued(j, isReplacement, ticket.Duplicate)
				op.tickets = append(op.tickets, stored)
			})
		}
		return err
	})
}

func (op *flowOperator) signal(id, name string) {
	op.arrivals++
	value := fmt.Sprint("signal", op.arrivals)
	op.order(&flowOrder{verb: orderSignal, id: id, name: name, value: value}, func(ctx context.Context, q *job.Queue) error {
		return job.Signal(ctx, q, id, name, value)
	})
}

func (op *flowOperator) send(id, box, key string) {
	op.arrivals++
	value := fmt.Sprint("message", op.arrivals)
	op.order(&flowOrder{verb: orderSend, id: id, name: box, key: key, value: value}, func(ctx context.Context, q *job.Queue) error {
		return job.Send(ctx, q, id, box, key, value)
	})
}

func (op *flowOperator) sendOrStart(id string) {
	start := op.plan(id)
	start.mayNotCome = true
	op.arrivals++
	order := &flowOrder{verb: orderSend, id: id, name: flowBoxes[0], value: fmt.Sprint("message", op.arrivals), start: start}
	op.order(order, func(ctx context.Context, q *job.Queue) error {
		op.process.observe(func(o *flowOracle) { o.recordOnce(start, jobSent) })
		record := kit.Must(op.kindToSend(start.kind).Record(q, start.name, start.headers()...))(op)
		return job.SendOrStart(ctx, q, record, order.name, "", order.value)
	})
}

func (op *flowOperator) retry(filter stream.JobFilter) {
	order := &flowOrder{verb: orderRetry, id: filter.ID, kind: filter.Kind}
	order.dead = slices.DeleteFunc(op.list(stream.JobDead), func(j *flowJob) bool { return !order.selects(j) })
	op.order(order, func(ctx context.Context, q *job.Queue) error {
		_, err := q.Jobs().RunNow(ctx, filter)
		return err
	})
}

func (op *flowOperator) cancel(verb orderVerb, filter stream.JobFilter) {
	op.order(&flowOrder{verb: verb, id: filter.ID, kind: filter.Kind}, func(ctx context.Context, q *job.Queue) error {
		return cancelJobs(ctx, q.Jobs(), verb, filter)
	})
}

func (op *flowOperator) cancelUndo(undo listedJob) {
	filter := stream.JobFilter{Topic: undo.Topic, Partition: &undo.Partition, Offset: &undo.Offset}
	op.order(&flowOrder{verb: orderCancel, kind: undoKind, job: undo.plan}, func(ctx context.Context, q *job.Queue) error {
		return cancelJobs(ctx, q.Jobs(), orderCancel, filter)
	})
}

func cancelJobs(ctx context.Context, jobs *stream.Jobs, verb orderVerb, filter stream.JobFilter) error {
	cancel := jobs.Cancel
	if verb == orderCancelTree {
		cancel = jobs.CancelTree
	}
	_, err := cancel(ctx, filter)
	return err
}

// cancelWhileDown cancels a job directly through the engine, as the command does. The rest of the cancellation is left for the next
// process, or for the move.
func (op *flowOperator) cancelWhileDown() {
	id := pickFrom(op.r, op.pickID(hasUndo), op.pickID(isIn(verbAll)))
	order := &flowOrder{verb: pickFrom(op.r, orderCancel, orderCancelTree), id: id}
	if op.eng != nil {
		op.judge(func(o *flowOracle) { o.beginOrder(order) })
		kit.Check(op, cancelJobs(op.Context(), op.eng.Jobs(op.config.Name), order.verb, stream.JobFilter{ID: id}))
		op.judge(func(o *flowOracle) { o.endOrder(order, true) })
	}
}

func (op *flowOperator) setPaused(isPaused bool) {
	op.order(&flowOrder{verb: orderPause}, func(ctx context.Context, q *job.Queue) error {
		if isPaused {
			return q.Jobs().Pause(ctx)
		}
		return q.Jobs().Resume(ctx)
	})
}

func (op *flowOperator) list(states ...stream.JobState) (jobs []*flowJob) {
	for _, listed := range op.listInFull(states...) {
		jobs = append(jobs, listed.plan)
	}
	return jobs
}

// A listedJob is a job as the queue has shown it.
type listedJob struct {
	stream.Job
	plan *flowJob
}

var openStates = []stream.JobState{stream.JobReady, stream.JobScheduled, stream.JobHeld, stream.JobRetrying, stream.JobInWork}

func (op *flowOperator) listInFull(states ...stream.JobState) (jobs []listedJob) {
	p := op.process
	for listed, err := range p.queue.Jobs().List(p.ctx, stream.JobFilter{States: states}) {
		p.observe(func(o *flowOracle) {
			kit.Check(op, err)
			var args string
			kit.Check(op, json.Unmarshal(listed.Value, &args))
			name, _ := parseArguments(args)
			planned, _ := op.jobs.Load(name)
			j := planned.(*flowJob)
			o.require(listed.State != stream.JobDead || o.events[j].has(jobDies) || isHeld(listed) && o.mayBeHeld(j), j,
				"death: %s", listed.LastError)
			jobs = append(jobs, listedJob{listed, j})
		})
	}
	return jobs
}

func isHeld(j stream.Job) bool { return strings.HasPrefix(j.LastError, "late undo is held") }

// redeem waits for the job of a stored ticket. It returns an error if it has got no answer.
func (p *flowProcess) redeem(ctx context.Context, stored flowTicket) error {
	ticket := job.Ticket{Queue: p.queue}
	if err := json.Unmarshal(stored.json, &ticket); err != nil {
		return err
	}
	result, err := job.Result[string](ctx, ticket)
	answer := flowAnswer(result, err)
	if answer == "" && err != nil {
		return err
	}
	p.observe(func(o *flowOracle) { o.checkTicket(stored, answer, err) })
	return nil
}

// flowPatience is more than any program takes, and less than the hour after which All looks at its children by itself.
const flowPatience = 5 * time.Minute

// heal ends the faults. Jobs still die of the failures that they have saved, and one "retry all" has to cure that, except
// in groups.
func (op *flowOperator) heal() {
	op.isHealed.Store(true)
	time.Sleep(10 * flowTick) // the client finds its server again
	op.setPaused(false)
	time.Sleep(op.config.Queue.Lease) // no list has a cancelled job whose worker is gone, but undos wait for its lease
	op.settle()
	op.retry(stream.JobFilter{All: true})
	op.settle()
	// In a group, another branch may have gone past a failure. Each of up to three branches then needs a RetryStep, and the parents a
	// retry.
	for i := 0; i < 3 && op.retrySteps(isInGroup) > 0; i++ {
		op.settle()
		op.retry(stream.JobFilter{All: true})
		op.settle()
	}
	dead := op.list(stream.JobDead)
	op.judge(func(o *flowOracle) {
		o.checkBalance(dead, op.counts)
		o.checkEnd(dead)
		for _, j := range o.jobs {
			op.counts["jobs"] += min(len(o.events[j].of(jobStored, nil)), 1)
			op.counts["laps"] += o.lapOf(j)
			op.counts["cut steps"] += len(o.events[j].of(stepCut, nil))
			if j.mayNotCome && j.parent == nil && o.events[j].has(jobStarts) {
				op.counts["jobs that a message has started"]++
			}
			if j.undoOf != nil && o.events[j].has(jobStarts) {
				op.counts["undos"]++
			}
		}
	})
	for _, listed := range op.listInFull(stream.JobDead, stream.JobFinished) {
		op.readTimeline(listed)
	}

	for _, ticket := range op.tickets {
		ctx, cancel := context.WithTimeout(op.Context(), flowPatience)
		err := op.process.redeem(ctx, ticket)
		cancel()
		op.judge(func(o *flowOracle) {
			o.require(err == nil, ticket.jobs[0], "ticket: %s gives no answer: %v", ticket.json, err)
		})
		op.check()
	}
	op.check()
}

// settle waits until no job is open. It sends what jobs wait for without a deadline, and retries the undos that hold back others.
// A large tree of jobs can take long, so the patience begins again with each job that it has not seen before.
func (op *flowOperator) settle() {
	seen := map[*flowJob]bool{}
	for began := time.Now(); ; time.Sleep(10 * flowTick) {
		synctest.Wait()
		open := op.list(openStates...)
		var deadUndos []*flowJob
		for _, listed := range op.listInFull(stream.JobDead) {
			if listed.plan.kind != undoKind || isHeld(listed.Job) {
				continue
			}
			deadUndos = append(deadUndos, listed.plan)
			if listed.HasLaterSuccess { // the retry below leaves it dead
				op.cancelUndo(listed)
			}
		}
		isAnyRunning := false // no list has a cancelled job, but undos wait for its handler
		op.judge(func(o *flowOracle) { isAnyRunning = slices.ContainsFunc(o.jobs, o.isRunning) })
		if len(open)+len(deadUndos) == 0 && !isAnyRunning {
			return
		}
		if len(deadUndos) > 0 {
			op.retry(stream.JobFilter{Kind: undoKind, States: []stream.JobState{stream.JobDead}})
		}
		for _, j := range slices.Concat(deadUndos, open) {
			if !seen[j] {
				seen[j] = true
				began = time.Now()
			}
			var waits []*flowCall
			op.judge(func(o *flowOracle) {
				o.require(time.Since(began) < flowPatience, j, "stuck: the job stays open")
				waits = slices.DeleteFunc(o.nextCalls(j), func(c *flowCall) bool {
					// A further message would make up for one that has not woken the job.
					return c.duration != 0 || c.verb == verbReceive && len(o.unread(j, c.box)) > 0
				})
			})
			for _, c := range waits {
				switch c.verb {
				case verbReceive:
					op.send(j.id, c.box, "")
				case verbAwait:
					op.signal(j.id, c.name)
				}
			}
		}
		op.check()
	}
}
