package queue

import (
	"cmp"
	"context"
	"slices"
	"time"

	"github.com/runnelmq/runnel/internal/jobtable"
	"github.com/runnelmq/runnel/internal/kafka"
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

// Reschedule gives those of the selected jobs that wait a new due time.
func (q *Queue) Reschedule(ctx context.Context, f Filter, at time.Time) (int64, error) {
	f.narrowTo(slices.Concat(ReadyStates, []jobtable.State{jobtable.Scheduled, jobtable.Held, jobtable.Retrying}))
	e := event{kind: rescheduled, until: dueMillis(at)}
	return q.change(ctx, f, func(p *partition, span, part jobtable.Job) (int64, error) {
		if part.Is(jobtable.NeverRead) {
			return 0, nil
		}
		totals, err := p.totalsOf(&part)
		if err == nil {
			err = p.applyToAll(span, part, e)
		}
		if err != nil {
			return 0, err
		}
		p.noteHurry(&part, totals)
		q.counts.Rescheduled += part.Len()
		return part.Len(), nil
	})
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
