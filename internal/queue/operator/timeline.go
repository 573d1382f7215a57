package operator

import (
	"cmp"
	"context"
	"errors"
	"slices"

	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/queue/ledger"
	"github.com/runnelmq/runnel/internal/queue/mail"
	"github.com/runnelmq/runnel/internal/queue/query"
	"github.com/runnelmq/runnel/internal/queue/rules"
	"github.com/runnelmq/runnel/internal/queue/timeline"
	"github.com/runnelmq/runnel/internal/storage/jobtable"
)

// Timeline returns the events of the job at a place. id is checked unless it is "". Errors: kafka.ErrUnknownJob.
func (o *Operator) Timeline(ctx context.Context, at ledger.Place, id string) (entries []timeline.Entry, _ error) {
	reader := timeline.Reader{Offset: at.Offset, WithUndos: true}
	for isDone := false; !isDone; {
		err := o.reader.WithPartition(ctx, at, func(p *ledger.Partition) error {
			events, isComplete, err := o.readEvents(p, &reader, id)
			for _, e := range events {
				entries = append(entries, timeline.Entry{Event: e, At: o.queue.NamedPlace(&e.Place)})
			}
			isDone = isComplete
			return err
		})
		if err != nil {
			return nil, err
		}
	}
	return entries, nil
}

// readEvents does one step of reading a timeline. The last step sets isComplete, and returns the events.
func (o *Operator) readEvents(p *ledger.Partition, r *timeline.Reader, id string) (_ []jobtable.Event, isComplete bool, _ error) {
	q := o.queue
	job, unknown := query.JobAt(p, r.Offset, id)
	totals, hasNotes, err := p.Table.FindNoteTotals(r.Offset)
	switch {
	case err != nil:
		return nil, false, err
	case unknown != nil && !errors.Is(unknown, kafka.ErrUnknownJob):
		return nil, false, unknown
	case unknown != nil && !hasNotes: // with notes, it may still be ending
		keptID, isUnlisted, err := p.Table.UnlistedID(r.Offset)
		if !isUnlisted || (id != "" && keptID != "" && id != keptID) {
			return nil, false, cmp.Or(err, unknown)
		}
		kept, _, err := p.Table.KeptTimeline(r.Offset)
		return kept, true, err
	case unknown == nil && id != "" && id != job.Status.ID:
		return nil, false, q.UnknownPlace(p.Place(r.Offset))
	}
	isFinished := unknown != nil || job.Status.State == jobtable.Accepted
	if isFinished {
		if kept, found, err := p.Table.KeptTimeline(r.Offset); found || err != nil {
			return withEnd(kept, &job), true, err
		}
	}

	r.WithValues = !isFinished || q.Settings.KeepValues
	if hasNotes {
		if isDone, err := r.Step(p); !isDone {
			return nil, false, err
		}
	}
	var parent *jobtable.Link
	if link, found, err := p.Table.Link(r.Offset); err != nil {
		return nil, false, err
	} else if found {
		parent = &link
	}
	present, err := o.presentEvents(p, &job, isFinished)
	if err != nil {
		return nil, false, err
	}
	events, err := r.Events(p, &totals, parent, present...)
	return withEnd(events, &job), true, err
}

// withEnd adds the end of a finished job that has stored no event of its own.
func withEnd(events []jobtable.Event, job *query.Job) []jobtable.Event {
	status := &job.Status
	if status.State != jobtable.Accepted || slices.ContainsFunc(events, func(e jobtable.Event) bool { return e.Kind != jobtable.EventParent }) {
		return events
	}
	outcome := timeline.OutcomeOf(cmp.Or(job.End.Outcome, jobtable.Succeeded))
	if outcome != jobtable.OutcomeSucceeded {
		return append(events, jobtable.Event{Kind: jobtable.EventChange, Outcome: outcome, Time: status.Time, Error: rules.CauseOf(status.Reason)})
	}
	return append(events, jobtable.Event{
		Kind: jobtable.EventAttempt, Outcome: outcome, Time: cmp.Or(job.Started, status.Time), End: status.Time, Count: int64(status.Attempts),
	})
}

// presentEvents returns the events that are not stored: the running attempt with its steps, and the unread messages.
func (o *Operator) presentEvents(p *ledger.Partition, job *query.Job, isFinished bool) (events []jobtable.Event, err error) {
	status := &job.Status
	if !isFinished && status.ID != "" && !status.Is(jobtable.Cancelled) {
		events, err = o.unreadEvents(p, status)
	}
	if l := o.leases.At(p.Key(status.Offset)); l != nil && !isFinished {
		events = append(events, l.Events()...)
	}
	return events, err
}

// unreadEvents returns the events for a job's unread messages. For a dead job, it leaves out the mail of the id if an open job has that
// id, since the open job will read the mail.
func (o *Operator) unreadEvents(p *ledger.Partition, job *jobtable.Job) ([]jobtable.Event, error) {
	if !job.State.IsDead() {
		return mail.UnreadEvents(p, job, true)
	}
	holder, err := o.ids.OpenHolder(job.ID)
	if err != nil {
		return nil, err
	}
	return mail.UnreadEvents(p, job, holder.Partition == nil)
}
