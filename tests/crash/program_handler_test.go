package crash

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"runtime"
	"strings"
	"sync"
	"time"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/job"
)

// This file is the user's program. It reports all that it sees and does to the oracle, and learns nothing from that.

const (
	stepTimeout    = longestStep + flowTick
	stepBackoff    = 2 * flowTick
	stepRetryAfter = 12 * flowTick
)

// A flowAttempt is one call of the handler.
type flowAttempt struct {
	*flowProcess
	job    *flowJob
	lap    int
	number int // among the attempts of all jobs
}

// report ends the goroutine if its process has been killed.
func (a *flowAttempt) report(e flowEvent) {
	e.attempt = a.number
	e.lap = a.lap
	a.observeOrExit(func(o *flowOracle) { o.add(a.job, e) })
}

func (a *flowAttempt) observeOrExit(f func(o *flowOracle)) {
	if !a.observe(f) {
		<-a.isGone
		runtime.Goexit()
	}
}

func (p *flowProcess) handle(ctx context.Context, j *job.Job[string]) error {
	name, lap := parseArguments(j.Args)
	planned, _ := p.world.jobs.Load(name)
	a := &flowAttempt{flowProcess: p, job: planned.(*flowJob), lap: lap, number: int(p.world.attempts.Add(1))}
	a.awaitRewind()
	a.report(flowEvent{what: jobStarts, text: j.Token()})
	err := a.follow(ctx, j)
	a.report(flowEvent{what: attemptEnds, text: fmt.Sprint(err)})
	return err
}

// awaitRewind holds back a job until the oracle knows which of its calls the operator has dropped.
func (a *flowAttempt) awaitRewind() {
	if r := a.world.rewinding.Load(); r != nil && r.job == a.job {
		select {
		case <-r.isJudged:
		case <-a.isGone:
		}
	}
}

// follow makes the calls of the job's program. Its result names the job, and has all outcomes on its way.
func (a *flowAttempt) follow(ctx context.Context, j *job.Job[string]) error {
	result := j.Args
	var lastFailure error
	for c := a.job.laps[a.lap]; c != nil; {
		var outcome flowOutcome
		var err error
		switch c.verb {
		case verbGiveUp:
			if !a.world.isHealed.Load() {
				return a.die(c, lastFailure)
			}
			c = c.then
			continue
		case verbAbort:
			a.report(flowEvent{what: jobAborts})
			return job.Abort(errors.New(abortReason))
		case verbContinue:
			return a.beginLap(ctx, j)
		case verbGroup:
			outcome, err = a.runGroup(ctx, c)
		default:
			outcome, err = a.callAndReport(ctx, c)
		}
		if err != nil {
			return err
		}

		result += fmt.Sprintf(" %s=%v", c.name, outcome)
		switch {
		case outcome.failure == nil:
			c = c.then
		case c.isFatal && (c.verb != verbAll || errors.Is(outcome.failure, job.ErrDead)):
			return a.die(c, outcome.failure)
		default:
			lastFailure = outcome.failure
			c = c.otherwise
		}
	}
	return a.finish(ctx, j, result)
}

func (a *flowAttempt) callAndReport(ctx context.Context, c *flowCall) (flowOutcome, error) {
	a.report(flowEvent{what: callBegins, call: c})
	outcome, err := a.call(ctx, c)
	switch {
	case err == nil:
		a.report(flowEvent{what: callReturns, call: c, outcome: outcome})
	case stream.IsSnooze(err) && c.group == nil: // in a group, this may be the wait of another branch
		a.report(flowEvent{what: callWaits, call: c})
	}
	return outcome, err
}

// runGroup returns the values of all branches, and the first failure of a step.
func (a *flowAttempt) runGroup(ctx context.Context, group *flowCall) (outcome flowOutcome, err error) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	outcomes := make([]flowOutcome, len(group.branches))
	errs := make([]error, len(group.branches))
	var running sync.WaitGroup
	for i, branch := range group.branches {
		running.Go(func() {
			outcomes[i], errs[i] = a.runBranch(ctx, branch)
			if errs[i] != nil || outcomes[i].failure != nil && group.cancels && !a.world.isHealed.Load() {
				cancel()
			}
		})
	}
	running.Wait()
	a.observeOrExit(func(*flowOracle) {}) // a kill may have ended the goroutine of a branch

	for _, o := range outcomes {
		outcome.values = append(outcome.values, o.values...)
		outcome.failure = cmp.Or(outcome.failure, o.failure)
	}
	return outcome, cmp.Or(errs...)
}

func (a *flowAttempt) runBranch(ctx context.Context, branch flowBranch) (all flowOutcome, _ error) {
	for _, c := range branch.calls {
		time.Sleep(branch.delay)
		outcome, err := a.callAndReport(ctx, c)
		if err != nil {
			return all, err
		}
		all.values = append(all.values, outcome.values...)
		if c.verb == verbTry && outcome.failure != nil {
			all.failure = outcome.failure
			break
		}
	}
	return all, nil
}

func (a *flowAttempt) beginLap(ctx context.Context, j *job.Job[string]) error {
	a.report(flowEvent{what: continueBegins})
	err := j.Continue(ctx, a.job.arguments(a.lap+1))
	if err == nil {
		a.report(flowEvent{what: continueReturns})
	}
	return err
}

// die returns a StepError as it is, since that alone has to make the job dead.
func (a *flowAttempt) die(c *flowCall, failure error) error {
	a.report(flowEvent{what: jobDies, call: c, outcome: flowOutcome{failure: failure}})
	if _, isOfStep := errors.AsType[*job.StepError](failure); isOfStep {
		return failure
	}
	return stream.Reject(failure)
}

func (a *flowAttempt) finish(ctx context.Context, j *job.Job[string], result string) error {
	next := a.job.nextRound
	var records []stream.Record
	if next != nil {
		records = append(records, a.recordOf(next))
	}
	a.report(flowEvent{what: finishBegins, text: result})
	err := j.Finish(ctx, result, records...)
	if err == nil {
		a.report(flowEvent{what: finishReturns, text: result})
	} else if errors.Is(err, stream.ErrLeaseLost) {
		a.report(flowEvent{what: finishRefused})
	}
	return err
}

func (a *flowAttempt) recordOf(j *flowJob) stream.Record {
	record, err := a.world.kindToSend(j.kind).Record(a.queue, j.name, j.headers()...)
	if err != nil {
		panic(err)
	}
	return record
}

func (a *flowAttempt) recordsOf(jobs []*flowJob) (records []stream.Record) {
	for _, j := range jobs {
		records = append(records, a.recordOf(j))
	}
	return records
}

func (j *flowJob) headers() []stream.Header {
	if j.deadline.IsZero() {
		return []stream.Header{stream.JobID(j.id)}
	}
	return []stream.Header{stream.JobID(j.id), stream.NotAfter(j.deadline)}
}

// A flowOutcome is what a call has returned for the handler to act on.
type flowOutcome struct {
	values  []string // one, or one for each child; see flowAnswer
	failure error    // a *StepError, ErrNoSignal, or the errors of children
}

func (o flowOutcome) String() string { return "(" + strings.Join(o.values, ", ") + ")" }

// These stand in for the result of a job that has none.
const (
	answerDead      = "dead"
	answerCancelled = "cancelled"
	answerAborted   = "aborted"
	answerUnknown   = "unknown"
)

const abortReason = "the customer has left"

// flowAnswer returns a job's result, or what stands in for it. It returns "" for an error that says nothing of the job.
func flowAnswer(result string, err error) string {
	switch {
	case errors.Is(err, job.ErrDead):
		return answerDead
	case errors.Is(err, stream.ErrJobCancelled) && strings.Contains(err.Error(), abortReason):
		return answerAborted
	case errors.Is(err, stream.ErrJobCancelled):
		return answerCancelled
	case errors.Is(err, stream.ErrUnknownJob):
		return answerUnknown
	}
	return result
}

// call returns an error only if the handler has to return that.
func (a *flowAttempt) call(ctx context.Context, c *flowCall) (flowOutcome, error) {
	var value string
	var err error
	switch c.verb {
	case verbTry:
		retry := job.Retry{
			MaxAttempts: c.maxAttempts, Timeout: stepTimeout, Backoff: func(int) time.Duration { return stepBackoff }, RunToEnd: c.runsToEnd,
		}
		value, err = job.Try(ctx, c.name, retry, func(ctx context.Context) (string, error) { return a.step(ctx, c) })
	case verbSleep:
		err = job.Sleep(ctx, c.name, c.duration)
	case verbAwait:
		value, err = job.Await[string](ctx, c.name, c.duration)
	case verbReceive:
		value, err = job.Receive[string](ctx, c.name, c.box, c.duration)
	case verbUndo:
		err = a.undo(ctx, c)
	case verbAll:
		return a.all(ctx, c)
	}
	if _, isOfStep := errors.AsType[*job.StepError](err); isOfStep || errors.Is(err, job.ErrNoSignal) {
		return flowOutcome{values: []string{err.Error()}, failure: err}, nil
	}
	return flowOutcome{values: []string{value}}, err
}

func (a *flowAttempt) undo(ctx context.Context, c *flowCall) error {
	records := a.recordsOf(c.undos)
	if c.hasToken {
		token := stream.Header{Key: "token", Value: []byte(job.Token(ctx, c.then.name))}
		for i := range records {
			records[i].Headers = append(records[i].Headers, token)
		}
	}
	if c.group != nil {
		time.Sleep(flowTick / 100) // another branch may take its token meanwhile
	}
	return job.Undo(ctx, c.name, records...)
}

func (a *flowAttempt) all(ctx context.Context, c *flowCall) (outcome flowOutcome, _ error) {
	children, err := job.All[string](ctx, c.name, a.recordsOf(c.children)...)
	for _, child := range children {
		outcome.values = append(outcome.values, flowAnswer(child.Result, child.Err))
		outcome.failure = errors.Join(outcome.failure, child.Err)
	}
	return outcome, err
}

// A stepReply is what the service behind a step does with one call.
type stepReply string

const (
	replyDone    stepReply = "done"
	replyLost    stepReply = "lost" // the call times out, and has its effect before or after that
	replyFailed  stepReply = "failed"
	replyRefused stepReply = "refused"
	replyBusy    stepReply = "busy"
)

// step calls the service. Each success has a value of its own. An effect arrives at its time, even if the caller has given up or is gone.
func (a *flowAttempt) step(ctx context.Context, c *flowCall) (string, error) {
	reply := replyDone
	r := random(a.world.seed, uint64(1000+a.world.attempts.Add(1)))
	if !a.world.isHealed.Load() && (a.world.isOutage.Load() || chance(r, c.failureRate)) {
		reply = pickFrom(r, replyFailed, replyFailed, replyRefused, replyBusy, replyLost)
	}
	run := flowEvent{what: stepRuns, call: c, reply: reply, text: job.Token(ctx, c.name)}
	switch reply {
	case replyDone:
		run.effect = time.Now().Add(c.duration)
	case replyLost:
		run.effect = time.Now().Add(pickFrom(r, c.duration, stepTimeout+flowTicks(r, 1, 30)))
	}
	a.report(run)

	if reply == replyLost {
		<-ctx.Done()
	}
	if c.duration > 0 && !kit.Pause(ctx, c.duration) || reply == replyLost {
		if ctx.Err() == context.Canceled || errors.Is(context.Cause(ctx), stream.ErrJobCancelled) { // the latter also at NotAfter
			a.report(flowEvent{what: stepCut, call: c})
		}
		return "", ctx.Err()
	}
	err := errors.New(string(reply))
	switch reply {
	case replyDone:
		return stepValue(a.number, c), nil
	case replyRefused:
		return "", stream.Reject(err)
	case replyBusy:
		return "", stream.RetryAfter(stepRetryAfter, err)
	}
	return "", err
}

func stepValue(attempt int, c *flowCall) string { return fmt.Sprint(c.name, "@", attempt) }
