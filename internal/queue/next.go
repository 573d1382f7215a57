package queue

import (
	"time"

	"github.com/runnelmq/runnel/internal/queue/clock"
	"github.com/runnelmq/runnel/internal/queue/keys"
	"github.com/runnelmq/runnel/internal/queue/kinds"
	"github.com/runnelmq/runnel/internal/queue/ledger"
	"github.com/runnelmq/runnel/internal/queue/member"
	"github.com/runnelmq/runnel/internal/queue/notes"
	"github.com/runnelmq/runnel/internal/queue/query"
	"github.com/runnelmq/runnel/internal/queue/records"
	"github.com/runnelmq/runnel/internal/queue/rules"
	"github.com/runnelmq/runnel/internal/storage/jobtable"
)

// candidate is a job that may start now.
type candidate struct {
	record records.Record
	span   jobtable.Job // the job is the first of it
}

// finding is the result of a search for a job.
type finding int8

const (
	foundNone finding = iota
	foundJob
	// undecided says that the budget ran out during the search. The next round continues the search.
	undecided
	// changedJob says that the search has given a job another state, and has to look again.
	changedJob
)

// nextJob finds the job that the partition delivers next to a worker with these kinds.
func (p *partition) nextJob(of *kinds.Set) (candidate, finding) {
	if !p.isReady() {
		return candidate{}, foundNone
	}
	defer p.reportRemoved()
	for {
		c, result, err := p.findJob(of)
		if result == foundJob && p.queue.kinds.WaitOf(of, &c.span, &c.record) > 0 {
			result, err = p.setAside(&c)
		}
		switch {
		case err != nil:
			p.FailTable(err)
			return candidate{}, foundNone
		case result == changedJob && p.Queue.HasBudget():
			continue
		case result == changedJob || result == undecided:
			p.wake()
			return candidate{}, undecided
		}
		return c, result
	}
}

// setAside leaves a job for a worker of its kind. Setting a job aside takes space in the store. So on a full disk, once smallTable spans
// are ready, the asking worker has to wait instead.
func (p *partition) setAside(c *candidate) (finding, error) {
	if q := p.Queue; p.Table.Spans(jobtable.Ready.Index()) >= smallTable && q.Space() != ledger.SpaceAmple {
		p.WakeAt(q.Now.Elapsed + ledger.SpaceCheckInterval.Milliseconds())
		return foundNone, nil
	}
	return changedJob, p.queue.kinds.SetAside(p.Partition, c.span, &c.record)
}

// isReady runs the partition's tasks, at most once in a turn, and reports whether the partition can deliver jobs.
func (p *partition) isReady() bool {
	if p.maintainedIn != p.Queue.Turn && p.maintain(query.AllTasks) {
		p.needsMaintenance()
	}
	if q := p.queue; q.history.AwaitsRoom() {
		p.WakeAt(q.ledger.Now.Elapsed + time.Second.Milliseconds())
		return false
	}
	return p.IsUsable()
}

// findJob is one step of nextJob.
func (p *partition) findJob(of *kinds.Set) (_ candidate, _ finding, err error) {
	// A job that is set aside has had its turn already.
	aside, ok, err := p.queue.kinds.First(p.Partition, of)
	if err != nil {
		return candidate{}, foundNone, err
	}
	if ok && !p.parts.grouping.HoldsBack(&aside) {
		return p.prepareStart(aside)
	}

	// New records are read only now if they have just become deliverable, or if the round's budget has not reached them.
	if p.Table.Spans(jobtable.Fresh.Index()) == 0 && p.classifiedIn != p.Queue.Turn {
		p.classifyForWorker()
	}
	span, ok, err := p.firstWaiting(of)
	if err != nil {
		return candidate{}, foundNone, err
	}

	// A record that is classified late must not be overtaken.
	pending, isPending, err := p.NextPending(&ledger.Goal{})
	if err != nil {
		return candidate{}, foundNone, err
	}
	if ok && (!isPending || span.Offset < pending.Offset || p.Failure.Err != nil) {
		return p.prepareStart(span)
	}

	before := p.Changes
	hasMore := p.classifyForWorker()
	hasMore = p.maintain(query.TasksOfScan) || hasMore
	switch {
	case p.Changes != before:
		return candidate{}, changedJob, nil
	case hasMore:
		return candidate{}, undecided, nil
	case ok:
		return p.prepareStart(span)
	}
	return candidate{}, foundNone, nil
}

// classifyForWorker classifies records for a worker that has no other job. Once the disk is down to its reserve, it makes only one step.
func (p *partition) classifyForWorker() (more bool) {
	q := p.queue
	p.classifiedIn = q.ledger.Turn
	switch space := q.ledger.Space(); {
	case space == ledger.SpaceExhausted && !p.mayClassifyAhead():
		p.WakeAt(q.ledger.Now.Elapsed + ledger.SpaceCheckInterval.Milliseconds())
		return false
	case space != ledger.SpaceAmple:
		worked, err := p.classifyStep(&ledger.Goal{End: p.Limit})
		if err == nil {
			err = q.ids.DropArrivals(p.Partition)
		}
		if err != nil {
			p.FailTable(err)
		}
		return worked && err == nil
	}
	return p.classify(&ledger.Goal{End: p.Limit})
}

// maxFreshInARow is how many fresh jobs may go before a ready one because their offsets are lower.
const maxFreshInARow = 16

// firstWaiting returns the span whose first job starts next. Fresh jobs go in the order of the log. Jobs that have had to wait alternate
// with them, so that neither group starves the other.
func (p *partition) firstWaiting(of *kinds.Set) (_ jobtable.Job, ok bool, err error) {
	fresh, hasFresh, err := p.Table.First(jobtable.Fresh.Index())
	if err != nil {
		return fresh, false, err
	}
	hasFresh = hasFresh && !p.parts.grouping.HoldsBack(&fresh)
	if p.Table.Spans(jobtable.Ready.Index()) == 0 {
		return fresh, hasFresh, nil
	}

	ready, hasReady, err := p.Table.First(jobtable.Ready.Index())
	hasReady = hasReady && !p.parts.grouping.HoldsBack(&ready) && (of == nil || !rules.IsAside(&ready))
	isFreshEarlier := fresh.Offset < ready.Offset && p.freshInARow < maxFreshInARow
	if hasReady && (!hasFresh || (!isFreshEarlier && !(p.waitedLast && ready.Is(jobtable.Waited)))) {
		return ready, true, nil
	}
	return fresh, hasFresh && err == nil, err
}

// start leases a job to the request.
func (p *partition) start(r *member.Request, c *candidate, alone bool) {
	p.queue.hasWorked = true
	p.waitedLast = c.span.Is(jobtable.Waited)
	p.freshInARow++
	if c.span.State != jobtable.Fresh {
		p.freshInARow = 0
	}
	if c.span.ReadyBatch == p.readyBatch.number {
		p.readyBatch = readyBatch{}
	}
	r.Lease(p.Partition, &c.span, &c.record, alone)
	p.endRefusal()
	if err := keys.CountStart(p.Partition, c.span.Key); err != nil {
		p.FailTable(err)
	}
}

// prepareStart checks that the first job of a span may start, and reads its record. If the job may not start, prepareStart usually gives
// it another state, and returns changedJob.
func (p *partition) prepareStart(span jobtable.Job) (_ candidate, _ finding, err error) {
	q := p.queue
	r := p.Rules()
	instead := func(part jobtable.Job, e rules.Event) (candidate, finding, error) {
		_, err := p.apply(span, part, e)
		return candidate{}, changedJob, err
	}
	if r.IsEarly(&span) {
		return instead(span, rules.Event{Kind: rules.ClockWentBack})
	}
	if p.readsAheadFor(&span) {
		return candidate{}, changedJob, nil
	}
	if p.awaitsSuccession(&span) {
		return instead(span, rules.Event{Kind: rules.Postponed, RetryAt: r.Steady + successionPause.Milliseconds()})
	}
	if mayStart, err := q.unwinder.Gate(p.Partition, &span); !mayStart {
		return candidate{}, changedJob, err
	}
	if r.HasNoAttemptLeft(&span) && span.Crashes == 0 {
		return instead(span.First(), rules.Event{Kind: rules.AttemptsLowered})
	}
	switch turn, err := keys.TurnOf(p.Partition, &span); {
	case err != nil || turn == keys.TryAgain:
		return candidate{}, changedJob, err
	case turn == keys.NotKnownYet:
		return candidate{}, undecided, nil
	case turn == keys.MustRequeue:
		return instead(span, rules.Event{Kind: rules.Requeued})
	}
	switch wait, err := keys.RateWait(p.Partition, span.Key); {
	case err != nil:
		return candidate{}, foundNone, err
	case wait > 0 && span.Is(jobtable.Started) && !r.IsRateOnly: // it keeps its slot until it is finished
		return instead(span, rules.Event{Kind: rules.Postponed, RetryAt: r.Steady + wait})
	case wait > 0:
		return instead(span, rules.Event{Kind: rules.Requeued})
	}

	rec, ok, gap, err := p.RecordToStart(&span)
	switch end := records.DamageEnd(span.Offset, err); {
	case end > span.Offset:
		return instead(span.Cut(span.Offset, end), p.damageEvent(err))
	case err != nil:
		return candidate{}, foundNone, err
	case !ok:
		return candidate{}, changedJob, p.DropRecords(span, span.Offset, gap.End, !gap.WasDamaged)
	case span.Key == 0 && rec.Key != nil && q.ledger.NeedsKeys(): // it was in work or dead when the settings changed
		job := span.First()
		job.Key = keys.Hash(rec.Key)
		return instead(job, rules.Event{Kind: rules.Requeued})
	}
	if deadline, _ := rules.DeadlineOf(&rec.Record); deadline != 0 && deadline <= r.Wall && span.Followers == 0 { // it has been revived
		return candidate{}, changedJob, q.unwinder.Expire(p.Partition, span)
	}
	if span.Is(jobtable.HasNotes) && span.NotBefore > r.Wall { // it has woken, and the clock has stepped back since
		if err := notes.EndPassedWaits(p.Partition, &span); err != nil {
			return candidate{}, foundNone, err
		}
	}
	if span.Is(jobtable.HasNotes) && q.ledger.Space() == ledger.SpaceAmple {
		isReloaded, err := p.Table.ReloadNotes(span.Offset)
		if err != nil {
			return candidate{}, foundNone, err
		}
		if isReloaded {
			p.MarkUnsaved()
		}
	}
	switch isLost, err := p.AddRound(&span, &rec); {
	case err != nil:
		return candidate{}, foundNone, err
	case isLost:
		return instead(span, rules.Event{Kind: rules.RoundLost})
	}
	p.TableFailure = clock.Fault{}
	return candidate{rec, span}, foundJob, nil
}

// damageEvent notes that the log is damaged, and returns the event that postpones the damaged jobs, so that they do not hold up the others.
func (p *partition) damageEvent(err error) rules.Event {
	p.damage.Note(err, p.Queue.Now.Elapsed)
	return rules.Event{Kind: rules.FoundDamaged, RetryAt: p.damage.RetryAt + p.SteadyShift}
}

// successionPause is how long a job waits before it asks again whether it may start.
const successionPause = time.Second

// awaitsSuccession reports whether a job must not start, because an unread record has replaced it, or because the job that it has
// replaced is still in work.
func (p *partition) awaitsSuccession(job *jobtable.Job) bool {
	return job.ID != "" && (p.queue.ids.IsAnnounced(job.ID) || p.queue.leases.HasReplaced(job.ID))
}

// readAhead says how far a partition has been read in search of records that replace a job which is about to start.
type readAhead struct {
	asOf int64 // all records that were deliverable at this time of the wall clock are classified
	// The reading that is under way began at the time began, and goes up to end, which was then the end of the deliverable records.
	end, began int64
}

// readsAheadFor classifies further records before a job starts, if one of them may replace the job. It reports whether it classified any.
// Without this, a queue with a backlog would run jobs that had been debounced in time.
func (p *partition) readsAheadFor(job *jobtable.Job) bool {
	if !job.Is(jobtable.Replaces) || job.Is(jobtable.Started) || job.NotBefore == 0 {
		return false
	}
	r := &p.readAhead
	now := p.Queue.Now.Wall
	if max(r.asOf, r.began) > now { // the clock has been set back
		*r = readAhead{}
	}
	for job.NotBefore > r.asOf && p.mayClassifyAhead() {
		if r.end == 0 {
			r.end = p.Limit
			r.began = now
		}
		before := p.Changes
		p.classify(&ledger.Goal{End: min(r.end, p.Limit)})
		if p.Changes != before {
			return true
		}
		if p.Failed() != nil {
			return false // the job must not wait for records that cannot be read
		}
		*r = readAhead{asOf: r.began}
		if r.asOf == now {
			break
		}
	}
	return false
}
