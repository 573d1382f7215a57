package queue

import (
	"github.com/runnelmq/runnel/internal/jobtable"
)

// This file joins transition to the table: it gathers the facts of an event, stores the result, and does what follows.

// rules returns the partition's rules at the queue's current time.
func (p *partition) rules() *rules {
	return &rules{Queue: &p.queue.settings, wall: p.queue.now.wall, steady: p.steady()}
}

// apply has an event happen to part, which lies in the span old of the table. It returns the result. That may be only the
// first job of part, since a slot is for one job. After an error nothing has changed. An event that ends an attempt needs
// no read, and cannot fail.
func (p *partition) apply(old, part jobtable.Job, e event) (jobtable.Job, error) {
	job, err := p.decide(&old, part, &e)
	if err != nil {
		return job, err
	}
	if err := p.table.Put(old, job); err != nil {
		return job, err
	}
	p.follow(&old, &job, &e)
	return job.AsStored(), nil
}

// applyToAll is apply until all of part has had the event.
func (p *partition) applyToAll(old, part jobtable.Job, e event) error {
	for {
		job, err := p.apply(old, part, e)
		if err != nil || job.End() == part.End() {
			return err
		}
		old = old.Cut(job.End(), old.End())
		part = part.Cut(job.End(), part.End())
	}
}

// decide returns what apply stores. It changes no job.
func (p *partition) decide(old *jobtable.Job, part jobtable.Job, e *event) (job jobtable.Job, err error) {
	r := p.rules()
	if e.kind.mayAdmit() {
		e.isBehindTxn, err = p.isBehindTxn(part.Offset)
		if err != nil {
			return job, err
		}
	}
	job = transition(part, e, r)

	if job.State == jobtable.Held {
		isFree, err := p.hasSlotFor(old, &job)
		if err != nil {
			return job, err
		}
		if isFree {
			job = transition(job.First(), &event{kind: gotSlot, wasHeld: old.State == jobtable.Held}, r)
		}
	}
	switch {
	case job.State == jobtable.PoisonCandidate: // each is counted by itself
		job = job.First()
	case job.State == jobtable.Ready && job.ReadyBatch == 0 && e.kind == timeCame:
		job.ReadyBatch = p.joinReadyBatch(p.dueTime(&job))
	case job.State == jobtable.Ready && job.ReadyBatch == 0:
		job.ReadyBatch = p.joinReadyBatch(r.wall)
	}
	return job, nil
}

// follow does what has to follow a change in the table. old has the status that the job had.
func (p *partition) follow(old, job *jobtable.Job, e *event) {
	q := p.queue
	q.spend(jobCost)
	p.markUnsaved()
	p.count(old, job, e)
	if e.kind.isEdit() {
		q.edits++
	}
	p.trackCandidate(job)
	p.trackOverdue(old, job)
	p.followEnd(old, job, e)

	switch job.State {
	case jobtable.Fresh, jobtable.Ready:
		p.activate()
	case jobtable.Unclassified:
		p.activate()
		p.needsClassifying()
	case jobtable.InWork:
		if l := q.leases[leaseKey{p, job.Offset}]; l != nil {
			l.job = *job
			l.trackOverdue()
			l.announceEnd()
		}
	case jobtable.CopyPending:
		q.copyFrom(p)
	case jobtable.Scheduled, jobtable.Retrying, jobtable.Dead:
		p.needsMaintenance() // for its timer
	}
	if old.Is(jobtable.HasSlot) && p.table.Spans(jobtable.FreedSlots) > 0 {
		p.needsMaintenance()
	}
	if old.State == jobtable.Held && job.State == jobtable.Ready {
		p.noteHoldEnd()
	}
	// A job whose record has left the log has never been there, as far as its id goes. A replaced one passes its id on.
	if old.ID != "" && old.IsOpen() && !job.IsOpen() && e.kind != recordRemoved && e.kind != replaced {
		p.endID(old, e)
	}
}

// count adds a change to the queue's counts, and logs a death.
func (p *partition) count(old, job *jobtable.Job, e *event) {
	q := p.queue
	c := &q.counts
	n := job.Len()
	if old.Is(jobtable.Cancelled) && !e.isCommitted {
		return
	}
	switch {
	case e.isDuplicate:
		c.Duplicates += n
	case e.isSuperseded: // followEnd counts it
	case e.kind == accepted:
		c.Accepted += n
	case e.isFailure() && job.IsOpen():
		c.Released += n
	case e.kind == snoozed:
		c.Snoozed += n
	case e.kind == suspended:
		c.Suspended += n
	case e.kind == ranNow && old.State.IsDead():
		c.Redriven += n
	case e.kind == dismissed:
		c.Dismissed += n
	case e.kind == cancelled:
		c.Cancelled += n
	}

	countsAsDead := func(s jobtable.State) bool { return s == jobtable.Dead || s == jobtable.CopyFailed }
	if countsAsDead(job.State) && !countsAsDead(old.State) {
		c.Died += n
		q.logger.Warn("record is dead", "queue", q.name, "partition", p.tp, "offset", job.Offset, "id", job.ID,
			"attempts", job.Attempts, "reason", job.Reason)
	}
}

// readyBatch is the jobs that become ready together. Ready jobs go batch by batch, and by offset within one, so a record
// batch is read once for all its jobs. While one is delivered the next one fills, so they grow when reading is slow.
type readyBatch struct {
	number int64 // jobtable.Job.ReadyBatch; 0: the next job begins a new one
	due    int64 // wall clock in ms at which its first job was due
}

// readyBatchSpan is the most that the due times of one readyBatch differ from its first, in ms.
const readyBatchSpan = 1000

// joinReadyBatch returns the number for a job that has been due since that time.
func (p *partition) joinReadyBatch(due int64) int64 {
	b := &p.readyBatch
	if b.number == 0 || max(due-b.due, b.due-due) >= readyBatchSpan {
		*b = readyBatch{number: p.table.Sequence(), due: due}
	}
	return b.number
}

// dueTime returns a job's timestamp, its due time or the end of its backoff, whichever is last, by the wall clock.
func (p *partition) dueTime(job *jobtable.Job) int64 {
	if job.RetryAt == 0 {
		return job.Since
	}
	return max(job.Since, p.queue.now.wall-(p.steady()-job.RetryAt))
}
