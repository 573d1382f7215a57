package ops

import (
	"context"
	"slices"
	"strings"

	"github.com/runnelmq/runnel/internal/queue/callnote"
	"github.com/runnelmq/runnel/internal/queue/operator"
	"github.com/runnelmq/runnel/internal/storage/jobtable"
	"github.com/runnelmq/runnel/stream"
)

// This file has the repairs that make steps run again.

// maxListedSteps is how many steps a confirmation names. It is higher than for other lists, since an operator has to check each step.
const maxListedSteps = 200

// HasDiedOfStep reports whether the job is dead with the error of a step.
func (j *Job) HasDiedOfStep() bool {
	return j.State == stream.JobDead && callnote.NamesFailure(j.LastError)
}

// needsStepRetry reports whether RunNow would only make the job die of the same step again.
func (j *Job) needsStepRetry() bool {
	return j.HasDiedOfStep() && strings.Contains(j.LastError, callnote.WentOn)
}

func (r *repair) retryStep(ctx context.Context) (applyFunc, error) {
	if err := r.checkDeadline(); err != nil {
		return nil, err
	}
	retried, apply, err := r.edit(ctx, operator.RetryStep, "")
	if len(retried) == 0 {
		return apply, err
	}
	steps := textsOf(retried)
	r.effectf("The step %s gets new attempts with its old token, and the job continues.", quoted(steps[0]))
	if len(steps) > 1 {
		r.effectf("So do these failed steps: %s.", listedUpTo(maxListedSteps, steps[1:]))
	}

	later, isCut := r.job.callsAfter(steps[0])
	later = slices.DeleteFunc(later, func(name Text) bool { return slices.Contains(steps, name) })
	if len(later) > 0 {
		r.effectf("Since that step failed, the job has continued with %s: %s. None of this is repeated or reversed.",
			count(len(later), "call"), listedUpTo(maxListedSteps, later))
		r.effectf("If one of them has taken the place of the failed step, both will have had their effects.")
	}
	if isCut {
		r.effectf("The timeline of the job is too long to show all that has run since.")
	}
	r.noteWhenItRuns()
	return apply, err
}

// callsAfter returns the names of the calls that the job has saved after the first failure of a step. isCut says that there may be more.
func (j *tracedJob) callsAfter(step Text) (names []Text, isCut bool) {
	events := j.presentRound()
	isGap := func(e Event) bool { return e.Kind == jobtable.EventGap && e.Name == "" }
	from := slices.IndexFunc(events, func(e Event) bool { return e.isCall() && e.Kind == callnote.Step && e.Name == step })
	if from < 0 {
		from = max(slices.IndexFunc(events, isGap), 0)
	}
	for _, e := range events[from:] {
		if e.isCall() {
			names = append(names, e.Name)
		}
	}
	return names, slices.ContainsFunc(events[from:], isGap)
}

// isCall reports whether the event stands for a call of package job that no rewind has dropped.
func (e *Event) isCall() bool {
	verb, _ := callnote.Split(callnote.Name(e.Kind, string(e.Name)))
	return verb != "" && e.Outcome != jobtable.OutcomeDropped
}

func (r *repair) rewind(ctx context.Context) (applyFunc, error) {
	if err := r.checkDeadline(); err != nil {
		return nil, err
	}
	kind := operator.Rewind
	if r.req.DropsSignals {
		kind = operator.RewindWithoutSignals
	}
	repeated, apply, err := r.edit(ctx, kind, r.req.Name)
	r.effectf("The job forgets %s and all that it has done since, and runs again from there.", quoted(r.req.Name))
	if len(repeated) > 0 {
		r.effectf("These steps get new tokens, so their effects happen again: %s.", listedUpTo(maxListedSteps, textsOf(repeated)))
	}
	if r.job.HasDiedOfStep() && len(repeated) > 1 {
		r.effectf("That is %s. To repeat only the one that the job has died of, retry the step instead.", count(len(repeated), "step"))
	}

	signals := r.job.signalsTakenSince(r.req.Name)
	r.result.HasSignals = len(signals) > 0
	switch {
	case len(signals) == 0:
	case r.req.DropsSignals:
		r.effectf("These signals are dropped, so the job waits for new ones: %s.", listed(signals))
	default:
		r.effectf("These signals stay, and count again at once: %s. Have the rewind drop them if the job is to wait for new ones.",
			listed(signals))
	}
	r.noteWhenItRuns()
	return apply, err
}

// signalsTakenSince returns the names of the signals that the job has awaited from the given call on, and that have arrived. That
// includes signals which arrived after their timeouts.
func (j *tracedJob) signalsTakenSince(call Text) (names []Text) {
	isReached := false
	for _, e := range j.presentRound() {
		isReached = isReached || (e.isCall() && e.Name == call)
		if isReached && e.Kind == callnote.Await && e.isCall() && (e.Outcome == jobtable.OutcomeSucceeded || j.hasSignal(e.Name)) {
			names = append(names, e.Name)
		}
	}
	return names
}

// hasSignal reports whether a signal has arrived in the present round, and has not been removed since.
func (j *tracedJob) hasSignal(name Text) (has bool) {
	for _, e := range j.presentRound() {
		if e.Name == name && (e.Kind == jobtable.EventSignal || e.Outcome == jobtable.OutcomeSignalRemoved) {
			has = e.Kind == jobtable.EventSignal
		}
	}
	return has
}
