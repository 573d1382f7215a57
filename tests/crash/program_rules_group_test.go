package crash

import (
	"cmp"
	"errors"
	"slices"

	"github.com/runnelmq/runnel/stream/job"
)

// This file has the oracle's rules for steps on goroutines, for what may end the context of a step, and for RetryStep.

// interpretGroup returns the calls at which the branches have stopped: those without an outcome, and the steps that have failed.
func (o *flowOracle) interpretGroup(j *flowJob, group *flowCall) (next []*flowCall, outcome flowOutcome, isOver bool) {
	isOver = true
	for _, branch := range group.branches {
		for _, c := range branch.calls {
			seen := o.events[j].of(callReturns, c).last()
			outcome.values = append(outcome.values, seen.outcome.values...)
			if seen.at == 0 || c.verb == verbTry && seen.outcome.failure != nil {
				next = append(next, c)
				isOver = isOver && seen.at > 0
				outcome.failure = cmp.Or(outcome.failure, seen.outcome.failure)
				break
			}
		}
	}
	return next, outcome, isOver
}

// hasSiblingFailed reports whether these events have a failure that cancels the branch of a call.
func (es flowEvents) hasSiblingFailed(c *flowCall) bool {
	return slices.ContainsFunc(es.of(callReturns, nil), func(e flowEvent) bool {
		return e.call.isBeside(c) && c.group.cancels && e.call.verb == verbTry && e.outcome.failure != nil
	})
}

// checkCut looks for the reason why the context of a step has been cancelled. A wait in another branch is none.
func (o *flowOracle) checkCut(j *flowJob, cut flowEvent) {
	c := cut.call
	isCancelled := o.mayBeStopped(j) || o.events[j].ofAttempt(cut.attempt).hasSiblingFailed(c)
	o.require(isCancelled && !c.runsToEnd && !j.hasUndoFor(c) || o.isCutShort(j, cut), j, "cut: the context of %s has ended without a reason", c.name)
}

// hasUndoFor reports whether a step follows a call of Undo. No step takes as long as DrainTimeout, so no cancel reaches such a step.
func (j *flowJob) hasUndoFor(step *flowCall) bool {
	return slices.ContainsFunc(j.calls, func(c *flowCall) bool { return c.verb == verbUndo && c.then == step })
}

// isRunCutShort reports whether a fault or a cancel has hit a call of a step's function.
func (o *flowOracle) isRunCutShort(j *flowJob, run flowEvent) bool {
	return o.isCutShort(j, run) || len(o.events[j].ofAttempt(run.attempt).of(stepCut, run.call)) > 0
}

// fatalStep returns the name of the step whose error the handler has returned at a death, or "".
func (e flowEvent) fatalStep() string {
	if failure, ok := errors.AsType[*job.StepError](e.outcome.failure); ok {
		return failure.Step
	}
	return ""
}

// mayBeRetriedAlone reports whether RetryStep may have found a job that has died of a step since a moment.
func (o *flowOracle) mayBeRetriedAlone(j *flowJob, c *flowCall, since int) bool {
	return slices.ContainsFunc(o.events[j].after(since).of(jobDies, nil), func(death flowEvent) bool {
		return death.fatalStep() == c.name && len(o.ordersFor(j, death.at, orderRetryStep)) > 0
	})
}

// checkRetryStep judges the return of that call for a job that the operator has listed as dead.
func (o *flowOracle) checkRetryStep(order *flowOrder) {
	j := order.job
	deaths := o.events[j].of(jobDies, nil)
	hasDiedOfStep := func(death flowEvent) bool { return death.fatalStep() != "" }
	o.require(!order.isDone || slices.ContainsFunc(deaths, hasDiedOfStep), j, "retry: it is accepted, and the job has died of no step")
	hasRival := len(o.line(j)) > 1
	o.require(order.refusal == nil || !hasDiedOfStep(deaths.last()) || hasRival || o.mayBeStopped(j), j, "retry: %v", order.refusal)
}
