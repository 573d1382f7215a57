package queue

import (
	"time"

	"github.com/runnelmq/runnel/internal/jobtable"
)

// candidate is a job that may start now.
type candidate struct {
	record Record
	span   jobtable.Job // the job is the first of it
}

// finding is the result of a search for a job.
type finding int8

const (
	foundNone finding = iota
	foundJob
	// undecided says that the budget has ended the search. The next round goes on with it.
	undecided
	// changedJob says that the search has given a job another state, and has to look again.
	changedJob
)

// nextJob finds the job that the partition delivers next.
func (p *partition) nextJob() (candidate, finding) {
	if !p.isReady() {
		return candidate{}, foundNone
	}
	defer p.reportRemoved()
	for {
		c, result, err := p.findJob()
		switch {
		case err != nil:
			p.failTable(err)
			return candidate{}, foundNone
		case result == changedJob && p.queue.hasBudget():
			continue
		case result == changedJob || result == undecided:
			p.wake()
			return candidate{}, undecided
		}
		return c, result
	}
}

// isReady reports whether the partition can be used. Its tasks are done once while mu is held.
func (p *partition) isReady() bool {
	if p.maintainedIn != p.queue.turns && p.maintain(allTasks) {
		p.needsMaintenance()
	}
	if q := p.queue; q.awaitsRoom() {
		p.wakeAt(q.now.elapsed + time.Second.Milliseconds())
		return false
	}
	return p.isUsable()
}

// findJob is one step of nextJob.
func (p *partition) findJob() (_ candidate, _ finding, err error) {
	// New records are read only now if they have just become deliverable, or if the round's budget has not reached them.
	if p.table.Spans(jobtable.Fresh.Index()) == 0 && p.classifiedIn != p.queue.turns {
		p.classifyForWorker()
	}
	span, ok, err := p.firstWaiting()
	if err != nil {
		return candidate{}, foundNone, err
	}

	// A record that is classified late must not be overtaken.
	pending, isPending, err := p.nextPending(&goal{})
	if err != nil {
		return candidate{}, foundNone, err
	}
	if ok && (!isPending || span.Offset < pending.Offset || p.failure.err != nil) {
		return p.prepareStart(span)
	}

	before := p.changes
	hasMore := p.classifyForWorker()
	hasMore = p.maintain(tasksOfScan) || hasMore
	switch {
	case p.changes != before:
		return candidate{}, changedJob, nil
	case hasMore:
		return candidate{}, undecided, nil
	case ok:
		return p.prepareStart(span)
	}
	return candidate{}, foundNone, nil
}

// classifyForWorker is classify for a worker that has no other job. In the disk's reserve it makes only one step.
func (p *partition) classifyForWorker() (more bool) {
	q := p.queue
	p.classifiedIn = q.turns
	switch space := q.space(); {
	case space == SpaceExhausted && !p.mayClassifyAhead():
		p.wakeAt(q.now.elapsed + spaceCheckInterval.Milliseconds())
		return false
	case space != SpaceAmple:
		worked, err := p.classifyStep(&goal{end: p.limit})
		if err == nil {
			err = p.dropArrivals()
		}
		if err != nil {
			p.failTable(err)
		}
		return worked && err == nil
	}
	return p.classify(&goal{end: p.limit})
}

// maxFreshInARow is how many fresh jobs may go before a ready one because their offsets are lower.
const maxFreshInARow = 16

// firstWaiting returns the span whose first job starts next. Jobs that have not waited go in the order of the log. Those
// that have take turns with them, so that neither starve the others.
func (p *partition) firstWaiting() (_ jobtable.Job, ok bool, err error) {
	fresh, hasFresh, err := p.table.First(jobtable.Fresh.Index())
	if err != nil {
		return fresh, false, err
	}
	hasFresh = hasFresh && !p.awaitsRegrouping(&fresh)
	if p.table.Spans(jobtable.Ready.Index()) == 0 {
		return fresh, hasFresh, nil
	}

	ready, hasReady, err := p.table.First(jobtable.Ready.Index())
	hasReady = hasReady && !p.awaitsRegrouping(&ready)
	isFreshEarlier := fresh.Offset < ready.Offset && p.freshInARow < maxFreshInARow
	if hasReady && (!hasFresh || !isFreshEarlier && !(p.waitedLast && ready.Is(jobtable.Waited))) {
		return ready, true, nil
	}
	return fresh, hasFresh && err == nil, err
}

// noteStarted follows the start of a job that had this status.
func (p *partition) noteStarted(job *jobtable.Job) {
	p.waitedLast = job.Is(jobtable.Waited)
	p.freshInARow++
	if job.State != jobtable.Fresh {
		p.freshInARow = 0
	}
	if job.ReadyBatch == p.readyBatch.number {
		p.readyBatch = readyBatch{}
	}
}

// prepareStart reads the record of the first job of a span that waits for a worker, unless that cannot start as it is.
func (p *partition) prepareStart(span jobtable.Job) (_ candidate, _ finding, err error) {
	q := p.queue
	r := p.rules()
	instead := func(part jobtable.Job, e event) (candidate, finding, error) {
		_, err := p.apply(span, part, e)
		return candidate{}, changedJob, err
	}
	if r.isEarly(&span) {
		return instead(span, event{kind: clockWentBack})
	}
	if p.readsAheadFor(&span) {
		return candidate{}, changedJob, nil
	}
	if p.awaitsSuccession(&span) {
		return instead(span, event{kind: postponed, retryAt: r.steady + successionPause.Milliseconds()})
	}
	if r.hasNoAttemptLeft(&span) && span.Crashes < candidateAfter {
		return instead(span.First(), event{kind: attemptsLowered})
	}
	switch turn, err := p.turnOf(&span); {
	case err != nil || turn == tryAgain:
		return candidate{}, changedJob, err
	case turn == notKnownYet:
		return candidate{}, undecided, nil
	case turn == mustRequeue:
		return instead(span, event{kind: requeued})
	}

	rec, ok, gap, err := p.recordToStart(&span)
	switch end := damageEnd(span.Offset, err); {
	case end > span.Offset:
		return instead(span.Cut(span.Offset, end), p.damageEvent(err))
	case err != nil:
		return candidate{}, foundNone, err
	case !ok:
		return candidate{}, changedJob, p.dropRecords(span, span.Offset, gap.end, !gap.wasDamaged)
	case span.Key == 0 && rec.Key != nil && q.settings.PerKey > 0: // it was in work or dead when PerKey was set
		job := span.First()
		job.Key = hashKey(rec.Key)
		return instead(job, event{kind: requeued})
	}
	p.tableFailure = fault{}
	return candidate{rec, span}, foundJob, nil
}

// damageEvent notes damage, and returns the event that has its jobs wait, so that they hold up no others.
func (p *partition) damageEvent(err error) event {
	p.damage.note(err, p.queue.now.elapsed)
	return event{kind: foundDamaged, retryAt: p.damage.retryAt + p.steadyShift}
}
