// Package operator has the calls that change jobs from outside: Cancel, RunNow, Reschedule, Signal, Send, Repair, Erase and
// SetPaused. Each selects its jobs through package query, and returns once the changes are durable. Timeline shows what those need.
//
// It has no state that outlasts the process. The methods of Operator take the queue's lock.
package operator

import (
	"cmp"
	"context"
	"slices"
	"time"

	"github.com/runnelmq/runnel/internal/client"
	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/queue/ids"
	"github.com/runnelmq/runnel/internal/queue/lease"
	"github.com/runnelmq/runnel/internal/queue/ledger"
	"github.com/runnelmq/runnel/internal/queue/mail"
	"github.com/runnelmq/runnel/internal/queue/notes"
	"github.com/runnelmq/runnel/internal/queue/query"
	"github.com/runnelmq/runnel/internal/queue/rules"
	"github.com/runnelmq/runnel/internal/queue/stats"
	"github.com/runnelmq/runnel/internal/queue/unwind"
	"github.com/runnelmq/runnel/internal/storage/jobtable"
)

// Parts are the other parts of the queue that an operator uses.
type Parts struct {
	Reader   *query.Reader
	Leases   *lease.Set
	Notes    *notes.Book
	IDs      *ids.Registry
	Unwinder *unwind.Unwinder
	Starter  *mail.Starter
	Totals   *stats.Totals
}

// Operator changes the jobs of one queue. Its methods are safe for concurrent use.
type Operator struct {
	queue    *ledger.Queue
	reader   *query.Reader
	leases   *lease.Set
	notes    *notes.Book
	ids      *ids.Registry
	unwinder *unwind.Unwinder
	starter  *mail.Starter
	totals   *stats.Totals
	post     mail.Post
}

// New returns an operator.
func New(q *ledger.Queue, parts Parts) *Operator {
	return &Operator{
		queue: q, reader: parts.Reader, leases: parts.Leases, notes: parts.Notes, ids: parts.IDs, unwinder: parts.Unwinder,
		starter: parts.Starter, totals: parts.Totals,
	}
}

// changeFunc changes part, which lies in a span of the table, and returns how many jobs count as changed.
type changeFunc func(p *ledger.Partition, span, part jobtable.Job) (int64, error)

// change applies fn to the selected jobs, durably, and returns how many it has changed. It skips what it cannot read, and returns the
// first error.
func (o *Operator) change(ctx context.Context, selection query.Query, fn changeFunc) (n int64, first error) {
	if o.queue.IsReadOnly {
		return 0, kafka.ErrReadOnly
	}
	apply := func(jobs []query.Job) {
		for _, job := range jobs {
			changed, err := changeSelected(&job, fn)
			first = cmp.Or(first, err)
			n += changed
		}
	}
	selection.NoRecords, selection.NoHistory = true, true
	for _, err := range o.reader.Chunks(ctx, &selection, apply) {
		first = cmp.Or(first, err)
	}
	if n == 0 && first != nil {
		return 0, first
	}
	return n, cmp.Or(o.queue.Flush(ctx), first)
}

// changeSelected applies fn to a selected job. The lock must have been held since the job was selected.
func changeSelected(job *query.Job, fn changeFunc) (int64, error) {
	if job.Err != nil || job.Status.State == jobtable.Accepted {
		return 0, job.Err
	}
	span, err := job.Span()
	if err != nil {
		return 0, err
	}
	return fn(job.Home, span, span.Cut(job.Status.Offset, job.Status.End()))
}

// selector returns a function that applies a filter to a single job. The returned function needs the lock.
func selector(f query.Filter) func(*ledger.Partition, jobtable.Job) bool {
	all := &query.Query{Filter: f, NoRecords: true}
	return func(p *ledger.Partition, job jobtable.Job) bool { return query.Selects(p, all, job) }
}

// Reschedule gives a new due time to the selected jobs that are ready, scheduled, held or retrying.
func (o *Operator) Reschedule(ctx context.Context, f query.Filter, at time.Time) (int64, error) {
	f.NarrowTo(slices.Concat(rules.ReadyStates, []jobtable.State{jobtable.Scheduled, jobtable.Held, jobtable.Retrying}))
	e := rules.Event{Kind: rules.Rescheduled, Until: rules.DueMillis(at)}
	return o.change(ctx, query.Query{Filter: f}, func(p *ledger.Partition, span, part jobtable.Job) (int64, error) {
		if part.Is(jobtable.NeverRead) {
			return 0, nil
		}
		err := notes.Hurry(p, &part)
		if err == nil {
			err = p.ApplyToAll(span, part, e)
		}
		if err != nil {
			return 0, err
		}
		o.totals.Counts.Rescheduled += part.Len()
		return part.Len(), nil
	})
}

// Signal durably gives the job with an id a note, unless it has that signal already, and wakes it.
// Errors: kafka.ErrUnknownJob, ErrSignalRefused; ErrInvalidRecord and ErrRecordTooLarge for the limits.
func (o *Operator) Signal(ctx context.Context, id, name string, value []byte) error {
	if o.queue.IsReadOnly {
		return kafka.ErrReadOnly
	}
	signal := client.Note{Name: name, Value: value}
	if err := notes.Check("signal", &signal); err != nil {
		return err
	}

	err := o.reader.WithJob(ctx, id, func(p *ledger.Partition, job jobtable.Job) error { return o.notes.Signal(p, job, &signal) })
	if err != nil {
		return err
	}
	return o.queue.Flush(ctx)
}

// SetPaused durably stops or resumes the start of jobs.
func (o *Operator) SetPaused(ctx context.Context, paused bool) error {
	q := o.queue
	if q.IsReadOnly {
		return kafka.ErrReadOnly
	}
	if err := q.LockWithin(ctx); err != nil {
		return err
	}
	if err := q.CheckSettingsKnown(); err != nil {
		q.Unlock()
		return err
	}
	q.Settings.Paused = paused
	q.AreSettingsUnsaved = true
	q.Unlock()
	return q.Flush(ctx)
}
