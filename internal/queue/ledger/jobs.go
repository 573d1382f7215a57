package ledger

import (
	"github.com/runnelmq/runnel/internal/queue/rules"
	"github.com/runnelmq/runnel/internal/storage/jobtable"
)

// ApplyToAll applies an event to every job of part. It repeats Apply, which may change only the first job.
func (p *Partition) ApplyToAll(old, part jobtable.Job, e rules.Event) error {
	for {
		job, err := p.Apply(old, part, e)
		if err != nil || job.End() == part.End() {
			return err
		}
		old = old.Cut(job.End(), old.End())
		part = part.Cut(job.End(), part.End())
	}
}

// ApplyToFirst applies an event to the first span in the index of a state, unless that span's time in the index is after now.
func (p *Partition) ApplyToFirst(state jobtable.State, now int64, kind rules.EventKind) (worked bool, err error) {
	first, ok, err := p.Table.FirstEntry(state.Index())
	if !ok || first.At > now {
		return false, err
	}
	span, _, err := p.Table.First(state.Index())
	if err == nil {
		_, err = p.Apply(span, span, rules.Event{Kind: kind})
	}
	return err == nil, err
}

// DropRecords finishes the jobs of a span in [from, to), whose records have left the log. isReported is false for damage
// that has been given up.
func (p *Partition) DropRecords(span jobtable.Job, from, to int64, isReported bool) error {
	if span.Is(jobtable.Cancelled) {
		return nil
	}
	part := span.Cut(from, to)
	if _, err := p.Apply(span, part, rules.Event{Kind: rules.RecordRemoved}); err != nil {
		return err
	}
	if isReported {
		p.Removed += part.Len()
	}
	return nil
}

// StillDead looks up a job that was dead when the caller read it, and returns its span. ok is false if the job has been finished or
// revived since.
func (p *Partition) StillDead(job *jobtable.Job) (span jobtable.Job, ok bool, err error) {
	if p.IsDeleted {
		return span, false, nil
	}
	span, err = p.Table.Get(job.Offset)
	return span, span.State.IsDead() && span.Time == job.Time && span.Attempts == job.Attempts, err
}

// HasDead reports whether the table is loaded and has a dead job.
func (p *Partition) HasDead() bool {
	return p.Table != nil && p.CopiesOwed()+p.Table.Spans(jobtable.Dead.Index()) > 0
}

// CopiesOwed returns the number of jobs that lack their copy in the dead-letter topic.
func (p *Partition) CopiesOwed() int64 {
	return p.Table.Count(jobtable.CopyPending.Index()) + p.Table.Count(jobtable.CopyFailed.Index())
}

// DueSpans returns the number of spans that are due, and neither in work nor dead.
func (p *Partition) DueSpans() int64 {
	t := p.Table
	return t.Spans(jobtable.Fresh.Index()) + t.Spans(jobtable.ByAge) + t.Spans(jobtable.UndatedByOffset)
}

// DueTime returns a job's timestamp, its due time or the end of its backoff, whichever is last, by the wall clock.
func (p *Partition) DueTime(job *jobtable.Job) int64 {
	if job.RetryAt == 0 {
		return job.Since
	}
	return max(job.Since, p.Queue.Now.Wall-(p.Steady()-job.RetryAt))
}
