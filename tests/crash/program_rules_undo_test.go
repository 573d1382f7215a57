package crash

import (
	"cmp"
	"slices"
	"strings"
)

// This file has the oracle's rules for Undo. One that is enqueued twice breaks the rules for tokens, or for a finished job.

// successSeenAt returns when a parent first got the result of its child, or notYet.
func (o *flowOracle) successSeenAt(child *flowJob) int {
	for _, e := range o.events[child.parent].of(callReturns, nil) {
		i := slices.Index(e.call.children, child)
		if i >= 0 && !slices.Contains([]string{answerDead, answerCancelled, answerAborted, answerUnknown}, e.outcome.values[i]) {
			return e.at
		}
	}
	return notYet
}

func (o *flowOracle) hasSucceeded(j *flowJob) bool {
	return o.events[j].has(finishReturns) || o.successSeenAt(j) != notYet
}

func (o *flowOracle) mayHaveSucceeded(j *flowJob) bool {
	return slices.ContainsFunc(o.events[j].of(finishBegins, nil), func(e flowEvent) bool {
		return !o.events[j].ofAttempt(e.attempt).has(finishRefused) || o.isCutShort(j, e)
	})
}

// holders returns the jobs whose ends may have set off an undo.
func (o *flowOracle) holders(undo *flowJob) (jobs []*flowJob) {
	for j := undo.undoOf; ; j = j.parent {
		if !o.hasSucceeded(j) && (o.mayBeStopped(j) || o.mayBeDisplaced(j)) {
			jobs = append(jobs, j)
		}
		if !o.mayHaveSucceeded(j) || !j.isChild() {
			return jobs
		}
	}
}

// A flowSpan is the moments between which something has happened.
type flowSpan struct{ from, to int }

// A heldUndo is an undo that a job has for certain.
type heldUndo struct {
	job *flowJob
	// way says when it came to that job, when to the child that has handed it over, and so on. It ends with its place in its call.
	way []flowSpan
}

func (u heldUndo) isNewerThan(other heldUndo) bool {
	for i, span := range u.way {
		if span != other.way[i] {
			return other.way[i].to < span.from
		}
	}
	return false
}

// firstEndAt returns the moment before which a job has been neither stopped nor displaced, or notYet.
func (o *flowOracle) firstEndAt(j *flowJob) int {
	at := o.firstStopAt(j)
	if o.mayBeDisplaced(j) {
		for _, retry := range o.ordersFor(j, o.events[j].firstAt(jobDies), orderRetry) {
			at = min(at, retry.from)
		}
	}
	return at
}

func (o *flowOracle) heldBy(j *flowJob) (undos []heldUndo) {
	events := o.events[j]
	for _, c := range j.calls {
		for i, undo := range c.undos {
			if saved := events.of(callReturns, c).first(); saved.at > 0 {
				undos = append(undos, heldUndo{undo, []flowSpan{{events.of(callBegins, c).first().at, saved.at}, {-i, -i}}})
			}
		}
		for _, child := range c.children {
			handOver := flowSpan{o.events[child].firstAt(finishBegins), o.successSeenAt(child)}
			isInTime := !events.has(finishBegins) && o.events[child].firstAt(finishReturns) < o.firstEndAt(j)
			if handOver.to == notYet && !isInTime {
				continue
			}
			for _, undo := range o.heldBy(child) {
				undos = append(undos, heldUndo{undo.job, append([]flowSpan{handOver}, undo.way...)})
			}
		}
	}
	return undos
}

// mayBeHeld reports whether a job is an undo that may be late, and may go by the id of a workflow.
func (o *flowOracle) mayBeHeld(undo *flowJob) bool {
	if undo.undoOf == nil {
		return false
	}
	mayGoByID, mayBeLate := !undo.callOfUndo().hasToken, false
	for j := undo.undoOf; j != nil; j = cmp.Or(j.parent, j.firstRound.undoOf) {
		mayGoByID = mayGoByID || j.id != "" && strings.Contains(undo.id, j.id)
		hasRival := slices.ContainsFunc(o.line(j), func(other *flowJob) bool { return other.firstRound != j.firstRound })
		isLeftBehind := j != undo.undoOf && o.mayBeStopped(j) // the queue may not know what has become of its id
		mayBeLate = mayBeLate || hasRival && (j != undo.undoOf || o.events[j].has(jobDies)) || isLeftBehind
	}
	return mayGoByID && mayBeLate
}

// mayBeOver reports whether an undo may have let the next one go on.
func (o *flowOracle) mayBeOver(undo *flowJob) bool {
	if o.events[undo].has(finishBegins) || o.mayBeHeld(undo) {
		return true
	}
	return (o.mayBeStopped(undo) || o.mayBeDisplaced(undo)) && !o.isRunning(undo)
}

// requireUndone is for a job that is neither open nor dead. Unless it may have succeeded, or RunNow may have dismissed it, it has been
// cancelled or replaced.
func (o *flowOracle) requireUndone(j *flowJob, when string) {
	if o.mayHaveSucceeded(j) || o.mayBeDismissed(j) {
		return
	}
	for _, undo := range o.heldBy(j) {
		o.require(o.mayBeOver(undo.job), j, "undo: %s is not over, and %s", undo.job.name, when)
	}
}

// mayBeDismissed is mayBeDisplaced, except that a replacement of a dead job with undos has those run.
func (o *flowOracle) mayBeDismissed(j *flowJob) bool {
	if !o.mayBeDisplaced(j) {
		return false
	}
	hasOwnUndo := slices.ContainsFunc(o.heldBy(j), func(undo heldUndo) bool { return undo.job.undoOf == j })
	rivals := slices.DeleteFunc(o.successors(j), func(later *flowJob) bool { return later.firstRound == j.firstRound })
	isReplaced := slices.ContainsFunc(o.orders, func(order *flowOrder) bool { return order.replacement == rivals[0] && order.isDone })
	return !hasOwnUndo || !isReplaced
}

// checkUndosAtStart judges the start of any job.
func (o *flowOracle) checkUndosAtStart(j *flowJob) {
	for _, other := range o.jobs {
		o.require(other.undoOf != j || !o.events[other].has(jobStarts), j, "undo: the job starts after its undo %s", other.name)
	}
	// An earlier job of the id that has never died has freed the id by its end. A later one may report its start first.
	for _, other := range o.line(j) {
		isEarlier := o.events[other].firstAt(jobSent) < o.events[j].firstAt(jobSent)
		if isEarlier && o.events[other].has(jobStarts) && !o.events[other].has(jobDies) {
			o.requireUndone(other, j.name+" starts with its id")
		}
	}
	if j.undoOf != nil {
		o.checkUndoStart(j)
	}
}

func (o *flowOracle) checkUndoStart(undo *flowJob) {
	holders := o.holders(undo)
	o.require(len(holders) > 0, undo, "undo: it starts, and no job that has it is cancelled or replaced")
	if len(holders) != 1 {
		return
	}
	holder := holders[0]
	o.require(o.mayBeStopped(holder) || undo.callOfUndo().hasToken, undo,
		"undo: it has no token, and starts after a later job has had the id of %s", holder.name)
	o.require(!o.isRunning(holder), undo, "undo: it starts while the handler of %s runs", holder.name)
	if o.treeEnd(holder) != nil {
		for _, j := range o.jobs {
			if j.isBelow(holder) {
				o.require(!o.isRunning(j), undo, "undo: it starts while the descendant %s runs", j.name)
				o.requireUndone(j, undo.name+" of an ancestor starts")
			}
		}
	}

	held := o.heldBy(holder)
	i := slices.IndexFunc(held, func(u heldUndo) bool { return u.job == undo })
	if i < 0 {
		return
	}
	for _, other := range held {
		if other.job == undo || o.mayBeHeld(other.job) {
			continue
		}
		hasStarted := o.events[other.job].has(jobStarts)
		isAhead := hasStarted || other.isNewerThan(held[i])
		o.require(!isAhead || o.mayBeOver(other.job), undo, "undo: it starts before %s is over", other.job.name)
		o.require(!hasStarted || !held[i].isNewerThan(other), undo, "undo: it starts after the older %s", other.job.name)
	}
}
