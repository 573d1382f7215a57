package queue

import (
	"cmp"
	"context"
	"slices"
	"time"

	"github.com/runnelmq/runnel/internal/jobtable"
	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/sabotage"
)

// changeFunc changes part, which lies in a span of the table, and returns how many jobs count as changed.
type changeFunc func(p *partition, span, part jobtable.Job) (int64, error)

// change applies fn to the selected jobs, durably, and returns how many it has changed. It goes on after what it cannot
// read, and returns the first error.
func (q *Queue) change(ctx context.Context, f Filter, fn changeFunc) (n int64, first error) {
	if q.readOnly {
		return 0, kafka.ErrReadOnly
	}
	apply := func(jobs []Job) {
		for _, job := range jobs {
			changed, err := job.change(fn)
			first = cmp.Or(first, err)
			n += changed
		}
	}
	for _, err := range q.chunks(ctx, &Query{Filter: f, NoRecords: true}, apply) {
		first = cmp.Or(first, err)
	}
	if n == 0 && first != nil {
		return 0, first
	}
	return n, cmp.Or(q.Flush(ctx), first)
}

// change applies fn to a job that has been selected since mu was taken.
func (job *Job) change(fn changeFunc) (int64, error) {
	if job.err != nil || job.Status.State == jobtable.Accepted {
		return 0, job.err
	}
	p := job.partition
	span := job.span
	if span.Followers > 0 { // the change of an earlier part may have split it
		var err error
		span, err = p.table.Get(job.Status.Offset)
		if err != nil {
			return 0, err
		}
	}
	return fn(p, span, span.Cut(job.Status.Offset, job.Status.End()))
}

// Cancel finishes the selected jobs, and interrupts those that are in work. It waits for a job whose handler is committing
// a transaction, and does not count one that this finishes.
func (q *Queue) Cancel(ctx context.Context, f Filter) (int64, error) {
	var pinned []*Lease
	n, err := q.change(ctx, f, func(p *partition, span, part jobtable.Job) (int64, error) {
		if l := q.leases[leaseKey{p, part.Offset}]; l != nil && l.isPinned() {
			if !l.isCancelPending {
				pinned = append(pinned, l)
			}
			l.isCancelPending = true
			return 0, nil
		}
		return p.cancel(span, part)
	})
	if len(pinned) == 0 {
		return n, err
	}

	if err := q.awaitPins(ctx, pinned, (*Lease).isPinned); err != nil {
		return n, kafka.OutcomeUnknown(err)
	}
	before := n
	for _, l := range pinned {
		if l.Cancelled() {
			n++
		}
	}
	if f.ID != "" && n == before && err == nil { // the job may have passed its id on to its next round
		more, err := q.Cancel(ctx, f)
		return n + more, err
	}
	return n, cmp.Or(q.Flush(ctx), err)
}

func (p *partition) cancel(span, part jobtable.Job) (int64, error) {
	if sabotage.On(sabotage.CancelIgnored) {
		if part.State == jobtable.Scheduled {
			return part.Len(), nil
		}
	}
	if _, err := p.apply(span, part, event{kind: cancelled}); err != nil {
		return 0, err
	}
	if l := p.queue.leases[leaseKey{p, part.Offset}]; l != nil {
		l.cancel()
	}
	return part.Len(), nil
}

// RunNow makes those of the selected jobs ready that are scheduled, retrying or dead. A dead one begins with its first
// attempt again, or is finished as a duplicate if another job blocks its id.
func (q *Queue) RunNow(ctx context.Context, f Filter) (int64, error) {
	f.narrowTo(append([]jobtable.State{jobtable.Scheduled, jobtable.Retrying}, DeadStates...))
	q.classifyForRevival(ctx, &f)
	return q.change(ctx, f, (*partition).runNow)
}

// Reschedule gives those of the selected jobs that wait a new due time.
func (q *Queue) Reschedule(ctx context.Context, f Filter, at time.Time) (int64, error) {
	f.narrowTo(slices.Concat(ReadyStates, []jobtable.State{jobtable.Scheduled, jobtable.Held, jobtable.Retrying}))
	e := event{kind: rescheduled, until: dueMillis(at)}
	return q.change(ctx, f, func(p *partition, span, part jobtable.Job) (int64, error) {
		if part.Is(jobtable.NeverRead) {
			return 0, nil
		}
		if err := p.applyToAll(span, part, e); err != nil {
			return 0, err
		}
		q.counts.Rescheduled += part.Len()
		return part.Len(), nil
	})
}

// classifyForRevival precedes the return of dead jobs. A record with the same id that has arrived before, in any
// partition, keeps that id.
func (q *Queue) classifyForRevival(ctx context.Context, f *Filter) {
	if q.readOnly || !f.wants(jobtable.Dead) {
		return
	}
	partitions, _ := q.partitionsOf(ctx, &Filter{}) // the call that follows reports the errors
	for _, p := range partitions {
		if f.ID != "" {
			if isOpen, _ := q.hasOpenJob(ctx, f.ID); isOpen {
				return
			}
		}
		_ = p.beginCatchUp(ctx, tasksOfGet).finish(ctx)
	}
}

func (p *partition) runNow(span, part jobtable.Job) (int64, error) {
	e := event{kind: ranNow}
	switch {
	case part.Is(jobtable.NeverRead):
		return 0, nil
	case part.State.IsDead() && part.ID != "":
		var err error
		e.isDuplicate, err = p.isDuplicate(part.ID, nil, true)
		if err != nil {
			return 0, err
		}
	}
	if err := p.applyToAll(span, part, e); err != nil || e.isDuplicate {
		return 0, err
	}
	return part.Len(), nil
}

// Redrive is RunNow for the dead jobs for which only is true; nil selects all. only is called without locks.
func (q *Queue) Redrive(ctx context.Context, only func(Job) bool) (n int64, first error) {
	dead := Filter{States: DeadStates}
	if only == nil || q.readOnly {
		return q.RunNow(ctx, dead)
	}
	q.classifyForRevival(ctx, &dead)
	for job, err := range q.Scan(ctx, Query{Filter: dead}) {
		var changed int64
		if err == nil && only(job) {
			changed, err = q.redriveOne(ctx, &job)
		}
		first = cmp.Or(first, err)
		n += changed
	}
	return n, cmp.Or(first, q.Flush(ctx))
}

// redriveOne revives a job, unless it has changed since it was listed.
func (q *Queue) redriveOne(ctx context.Context, job *Job) (changed int64, err error) {
	if err := q.lock(); err != nil {
		return 0, err
	}
	span, ok, err := job.stillDead()
	if ok {
		changed, err = job.partition.runNow(span, span.Cut(job.Status.Offset, job.Status.End()))
	}
	return changed, cmp.Or(err, q.unlockAndBound(ctx, job.partition.topic))
}

// stillDead returns the span of a dead job, unless it has been finished or brought back since it was read.
func (job *Job) stillDead() (span jobtable.Job, ok bool, err error) {
	p := job.partition
	if p.deleted {
		return span, false, nil
	}
	span, err = p.table.Get(job.Status.Offset)
	return span, span.State.IsDead() && span.Time == job.Status.Time && span.Attempts == job.Status.Attempts, err
}

// SetPaused durably stops or resumes the start of jobs.
func (q *Queue) SetPaused(ctx context.Context, paused bool) error {
	if q.readOnly {
		return kafka.ErrReadOnly
	}
	if err := q.lockWithin(ctx); err != nil {
		return err
	}
	if err := q.checkSettingsKnown(); err != nil {
		q.unlock()
		return err
	}
	q.settings.Paused = paused
	q.settingsUnsaved = true
	q.unlock()
	return q.Flush(ctx)
}
