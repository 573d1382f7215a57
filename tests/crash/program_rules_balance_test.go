package crash

import "slices"

// This file has the oracle's balance. It goes by the effects that the service has had, and not by the undos that the queue holds. At the
// end of a history, each effect is undone, or has one of the exceptions below. The rules for a start keep an undo from running twice, or
// for a workflow that has succeeded. A restore forgets the effects since its backup, as the queue does.

// An effectFate is what has become of an effect.
type effectFate string

const (
	effectUndone effectFate = "undone"
	effectStays  effectFate = "stays"

	// The exceptions.
	effectSucceeded     effectFate = "its workflow or round has succeeded"
	effectNoUndo        effectFate = "its step has no Undo"
	effectDead          effectFate = "its workflow is dead"
	effectHeld          effectFate = "its undo is late, and is held"
	effectUndoCancelled effectFate = "an operator has cancelled or replaced its undo"
	effectLate          effectFate = "it has been cut short and has arrived after its undo, so the service must refuse it"
)

// callOfUndo returns the call of Undo that has a job.
func (j *flowJob) callOfUndo() *flowCall {
	calls := j.undoOf.calls
	return calls[slices.IndexFunc(calls, func(c *flowCall) bool { return slices.Contains(c.undos, j) })]
}

// checkBalance checks that no effect of a step stays that should have been undone, and counts the effects by their fates. Call it
// after a "retry all" without faults, when no job is open.
func (o *flowOracle) checkBalance(dead []*flowJob, counts map[string]int) {
	for _, j := range o.jobs {
		for _, run := range o.events[j].of(stepRuns, nil) {
			if run.effect.IsZero() {
				continue
			}
			fate := o.fateOf(j, run, dead)
			counts["effects ("+string(fate)+")"]++
			o.require(fate != effectStays, j, "balance: the effect of %s in attempt %d stays", run.call.name, run.attempt)
		}
	}
}

func (o *flowOracle) fateOf(j *flowJob, run flowEvent, dead []*flowJob) effectFate {
	calls := j.calls
	i := slices.IndexFunc(calls, func(c *flowCall) bool { return c.verb == verbUndo && c.then == run.call })
	if i < 0 {
		return effectNoUndo
	}
	call := calls[i]

	fate := effectUndone
	for _, undo := range call.undos {
		events := o.events[undo]
		switch {
		case events.has(finishBegins) && !run.effect.After(events.of(jobStarts, nil).first().time):
		case events.has(finishBegins) && (run.reply == replyLost || o.isRunCutShort(j, run)):
			fate = effectLate
		case events.has(finishBegins):
			return effectStays
		default:
			return o.whyNotUndone(undo, dead)
		}
	}
	return fate
}

// whyNotUndone returns the exception that explains why an undo has not succeeded, or effectStays if there is none. It traces the undo
// up the tree, from each child that may have succeeded to its parent.
func (o *flowOracle) whyNotUndone(undo *flowJob, dead []*flowJob) effectFate {
	if slices.Contains(dead, undo) && o.mayBeHeld(undo) {
		return effectHeld
	}
	for j := undo.undoOf; ; j = j.parent {
		switch {
		case slices.Contains(dead, j):
			return effectDead
		case o.mayHaveSucceeded(j) && !j.isChild():
			return effectSucceeded
		case o.mayHaveSucceeded(j):
		case o.mayBeStopped(undo) || o.mayBeDisplaced(undo):
			return effectUndoCancelled
		default:
			return effectStays
		}
	}
}
