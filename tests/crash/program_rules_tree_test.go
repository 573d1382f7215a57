package crash

import (
	"slices"
	"time"
)

// This file has the oracle's rules for what stops a job, and for trees.

// abortDelay is how long the queue may take to learn of an Abort, and to store that.
const abortDelay = flowTick

// isForTree reports whether an order cancels the descendants for certain. A replacement does not if it lets the job succeed, or finds it
// dead.
func (o *flowOrder) isForTree() bool { return o.verb != orderCancel && o.verb != orderReplace }

// maySpare reports whether an order is a cancel that stops a job only if that is dead, since it is an undo.
func (o *flowOrder) maySpare(j *flowJob) bool {
	return (o.verb == orderCancel || o.verb == orderCancelTree) && o.kind == "" && j.kind == undoKind
}

// ownStops returns what may have cancelled or replaced a job itself, or an earlier round of it. An Abort and a deadline count as orders.
func (h *flowHistory) ownStops(j *flowJob) []*flowOrder {
	stops := h.ordersFor(j, h.events[j.firstRound].firstAt(jobSent), orderCancel, orderCancelTree, orderReplace)
	for i, stop := range stops {
		if stop.maySpare(j) {
			stops[i] = new(*stop)
			stops[i].isDone = false
		}
	}
	for _, abort := range h.events[j].of(jobAborts, nil) {
		stop := &flowOrder{verb: orderAbort, job: j, from: abort.at, end: abort.time.Add(abortDelay)}
		stop.to = h.firstTickAfter(stop.end)
		stop.isDone = !h.hasFault(h.events[j].ofAttempt(abort.attempt).firstAt(jobStarts), stop.to)
		stops = append(stops, stop)
	}
	for round := j.firstRound; round != j.nextRound; round = round.nextRound {
		if round.deadline.IsZero() || time.Now().Before(round.deadline) {
			continue
		}
		stop := &flowOrder{verb: orderExpire, job: round, end: round.deadline}
		stop.from = h.firstTickAfter(round.deadline.Add(-time.Nanosecond))
		stop.to = h.firstTickAfter(round.deadline)
		stop.isDone = round == j && h.events[j].firstAt(jobDies) >= stop.to // a dead job stays
		if h.events[round].firstAt(finishReturns) >= stop.from {
			stops = append(stops, stop)
		}
	}
	return append(stops, h.takeovers(j)...)
}

// takeovers returns a replacement for each child that may have taken its id from a job, since that was an orphan.
func (h *flowHistory) takeovers(j *flowJob) (stops []*flowOrder) {
	if j.parent == nil || j.id == "" {
		return nil
	}
	for _, other := range h.line(j) {
		if other.isChild() && other != j.firstRound && h.mayBeOrphan(j) {
			stops = append(stops, &flowOrder{verb: orderReplace, job: j, from: h.events[other].firstAt(jobSent), to: notYet})
		}
	}
	return stops
}

func (h *flowHistory) mayBeOrphan(j *flowJob) bool {
	for above := j.parent; above != nil; above = above.parent {
		if len(h.ordersFor(above, 0, orderCancel, orderCancelTree, orderReplace)) > 0 || !above.deadline.IsZero() ||
			h.events[above].has(jobAborts) || h.events[above].has(jobDies) {
			return true
		}
	}
	return false
}

// stopsOf adds those for the trees of the job's ancestors.
func (h *flowHistory) stopsOf(j *flowJob) []*flowOrder {
	stops := h.ownStops(j)
	for above := j.parent; above != nil; above = above.parent {
		for _, stop := range h.ownStops(above) {
			if stop.verb != orderCancel && stop.from <= h.events[above].firstAt(finishReturns) {
				stops = append(stops, stop)
			}
		}
	}
	return stops
}

func (h *flowHistory) mayBeStopped(j *flowJob) bool { return len(h.stopsOf(j)) > 0 }

// firstStopAt returns the moment before which a job has not been stopped, or notYet.
func (h *flowHistory) firstStopAt(j *flowJob) int {
	at := notYet
	for _, stop := range h.stopsOf(j) {
		at = min(at, stop.from)
	}
	return at
}

// treeEnd returns an order that has ended the tree of a job for certain, or nil. A job that has ended before has left its
// descendants running.
func (o *flowOracle) treeEnd(j *flowJob) *flowOrder {
	events := o.events[j]
	stops := o.ownStops(j)
	for _, stop := range stops {
		isRival := func(other *flowOrder) bool { return !other.isForTree() && other.from < stop.to }
		hasFoundJob := events.firstAt(jobStored) < stop.from && events.firstAt(finishBegins) >= stop.to && !o.mayBeDisplaced(j)
		// A handler that has been called just before the order returns may report its start just after.
		isOver := stop.isDone && time.Now().After(stop.end)
		if stop.isForTree() && isOver && hasFoundJob && !slices.ContainsFunc(stops, isRival) {
			return stop
		}
	}
	return nil
}

// checkTree judges the start of a job.
func (o *flowOracle) checkTree(j *flowJob) {
	o.require(j.deadline.IsZero() || !time.Now().After(j.deadline), j, "deadline: the job starts after it")
	for above := j; above != nil; above = above.parent {
		if stop := o.treeEnd(above); stop != nil {
			o.require(false, j, "tree: the job starts after %s has ended the tree of %s", stop.verb, above.name)
		}
	}
}
