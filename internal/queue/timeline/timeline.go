// Package timeline records what happens to a job, and assembles those events for a reader.
//
// Each call of a handler has one event, which is updated whenever the call saves a note (calls.go). A repair needs the order of the
// calls, so these events are always stored, and the limit on notes bounds them. All other events share a fixed number of slots, and are
// left out while the disk is short of room. A job that has no notes and succeeds at once has no event.
//
// The package owns the events in the tables. It changes a job only to mark that it has notes. Everything in it needs the queue's lock.
package timeline

import (
	"cmp"

	"github.com/runnelmq/runnel/internal/queue/ledger"
	"github.com/runnelmq/runnel/internal/queue/rules"
	"github.com/runnelmq/runnel/internal/storage/jobtable"
)

// A job keeps its first events for good. Later events go into a ring of lastSlots slots, where they overwrite the oldest.
const firstSlots, lastSlots = 50, 200

// NextOrder returns the order for a job's next event or undo. The order is derived from the wall clock, so that it keeps rising even if
// the stored totals lack Order.
func NextOrder(q *ledger.Queue, totals *jobtable.NoteTotals) int64 {
	totals.Order = max(totals.Order+1, min(q.Now.Wall, 1<<50)<<10)
	return totals.Order
}

// IsOn reports whether Add stores anything now.
func IsOn(q *ledger.Queue) bool { return !q.IsReadOnly && q.Space() == ledger.SpaceAmple }

// Add adds an event to the job at an offset. If the event has no time or no order, it gets the current time or the next order. The caller
// stores the totals.
func Add(p *ledger.Partition, offset int64, totals *jobtable.NoteTotals, e jobtable.Event) {
	q := p.Queue
	if !IsOn(q) {
		return
	}
	if e.Order == 0 {
		e.Order = NextOrder(q, totals)
	}
	e.Time = cmp.Or(e.Time, q.Now.Wall)

	slot := totals.Events
	if slot >= firstSlots {
		slot = firstSlots + (slot-firstSlots)%lastSlots
	}
	totals.Events++
	p.Table.SetEvent(offset, slot, &e)
}

// Change is the event for a change of a job's state, before that is in the table.
type Change struct {
	event  jobtable.Event
	totals jobtable.NoteTotals
}

// Prepare returns the event for a change, or nil if the change has none. If there is an event, it marks the job as having notes. A change
// must not fail because of its event, so Prepare also returns nil if the job's totals cannot be read.
func Prepare(p *ledger.Partition, old, job *jobtable.Job, e *rules.Event) *Change {
	isInWork := old.State == jobtable.InWork
	isPlain := !old.Is(jobtable.HasNotes)
	if isPlain && e.Kind != rules.UndoHeld && (!isInWork || e.Kind == rules.Accepted || e.Kind == rules.Returned || job.Followers > 0) {
		return nil
	}
	var event jobtable.Event
	if isInWork && e.Kind.EndsAttempt() {
		event = attemptEvent(p, old, job, e)
	} else {
		event = changeEvent(e)
	}
	if event.Outcome == "" || !IsOn(p.Queue) {
		return nil
	}

	c := &Change{event: event}
	if !isPlain {
		var err error
		if c.totals, err = p.Table.NoteTotals(job.Offset); err != nil {
			return nil
		}
	}
	job.Set(jobtable.HasNotes)
	return c
}

// Store adds the prepared event to the job's timeline. Call it after the changed job is in the table. It does nothing if c is nil.
func (c *Change) Store(p *ledger.Partition, offset int64) {
	if c != nil {
		Add(p, offset, &c.totals, c.event)
		p.Table.SetNoteTotals(offset, c.totals)
	}
}

// attemptEvent describes the end of a lease. A suspension has no outcome, since the call that waits has an event.
func attemptEvent(p *ledger.Partition, old, job *jobtable.Job, e *rules.Event) jobtable.Event {
	now := p.Queue.Now.Wall
	event := jobtable.Event{Kind: jobtable.EventAttempt, Time: e.StartedAt, End: now, Count: int64(old.Attempts), Worker: e.Worker}
	switch {
	case e.Kind == rules.Returned && e.StartedAt == 0: // it has reached no worker
	case e.Kind == rules.Accepted && (e.IsCommitted || !old.Is(jobtable.Cancelled)):
		event.Outcome = jobtable.OutcomeSucceeded
	case old.Is(jobtable.Cancelled) || e.Kind == rules.Returned:
		event.Outcome = jobtable.OutcomeInterrupted
	case e.Kind == rules.Aborted:
		event.Outcome = jobtable.OutcomeCancelled
		event.Error = job.Reason
	case job.State.IsDead():
		event.Outcome = jobtable.OutcomeDead
		event.Error = job.Reason
	case e.Kind == rules.Crashed:
		event.Outcome = jobtable.OutcomeInterrupted
		event.Error = "the process has ended"
	case e.IsFailure():
		event.Outcome = jobtable.OutcomeFailed
		event.Error = job.Reason
		event.Until = now + max(e.RetryAt-p.Steady(), 0)
	case e.Kind == rules.Snoozed:
		event.Outcome = jobtable.OutcomeSnoozed
		event.Until = now + max(e.RetryAt-p.Steady(), 0)
	}
	return event
}

// changeEvent describes what is done to a job from outside. Any other change has no outcome.
func changeEvent(e *rules.Event) jobtable.Event {
	event := jobtable.Event{Kind: jobtable.EventChange}
	switch {
	case e.Kind == rules.Cancelled:
		event.Outcome = jobtable.OutcomeCancelled
		event.Error = e.Reason
	case e.Kind == rules.Replaced && !e.IsNextRound:
		event.Outcome = jobtable.OutcomeReplaced
	case e.Kind == rules.RanNow && !e.IsRepair:
		event.Outcome = jobtable.OutcomeRunNow
	case e.Kind == rules.UndoHeld:
		event.Outcome = jobtable.OutcomeHeld
	case e.Kind == rules.Rescheduled:
		event.Outcome = jobtable.OutcomeRescheduled
		event.Until = e.Until
	}
	return event
}
