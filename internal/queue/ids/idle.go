package ids

import (
	"slices"

	"github.com/runnelmq/runnel/internal/queue/ledger"
	"github.com/runnelmq/runnel/internal/storage/jobtable"
)

// An undo without a token may reverse the work of any job of its id. So such undos of a dead job may run only if no other job of the id
// has succeeded since its death. The history forgets successes after a while, so the dead job keeps a note of them; see
// jobtable.Table.SetHasLaterSuccess.

// NoteOutcome maintains the notes of later successes when a job has ended: a death adds the job's note, and a success sets the notes of
// the id's dead jobs. It opens no log. A queue without undos, or without dead jobs, reads nothing for a success.
func NoteOutcome(p *ledger.Partition, job *jobtable.Job, outcome jobtable.Outcome) {
	q := p.Queue
	switch {
	case job.ID == "":
	case outcome == jobtable.Died && job.Is(jobtable.HasNotes) && q.MayHaveUndos():
		totals, _ := p.Table.NoteTotals(job.Offset) // without the note, IsIdle is careful
		_, hasDiedBefore, err := p.Table.HasLaterSuccess(job.Offset)
		if totals.HasUndosOrDescendants() && !hasDiedBefore && err == nil {
			p.Table.SetHasLaterSuccess(job.Offset, false)
		}
	case outcome == jobtable.Succeeded && q.MayHaveUndos() && HasDead(q):
		dead, _ := DeadJobsOf(q, job.ID) // the success cannot fail any more, and IsIdle asks the history too
		for _, at := range dead {
			if hasLaterSuccess, isKnown, _ := at.Partition.Table.HasLaterSuccess(at.Offset); isKnown && !hasLaterSuccess {
				at.Partition.Table.SetHasLaterSuccess(at.Offset, true)
				at.Partition.MarkUnsaved()
			}
		}
	}
}

// HasDead reports whether a queue has any dead job.
func HasDead(q *ledger.Queue) bool {
	q.LoadAllTables()
	for _, t := range q.Topics {
		if slices.ContainsFunc(t.Partitions, (*ledger.Partition).HasDead) {
			return true
		}
	}
	return false
}

// IsIdle reports whether the id of a dead job has no open job, and is known to have had no success since that death.
func (r *Registry) IsIdle(p *ledger.Partition, dead *jobtable.Job) (bool, error) {
	q := r.queue
	if isTaken, err := r.IsDuplicate(p, dead.ID, nil, false); isTaken || err != nil || q.IsHistoryPending() {
		return false, err
	}
	hasLaterSuccess, isKnown, err := p.Table.HasLaterSuccess(dead.Offset)
	if hasLaterSuccess || err != nil {
		return false, err
	}
	// A stored dead job may have no note, as when it died before the queue's first undo. The history then has to reach back to its death.
	if !isKnown && !q.IsKept(dead.Time, q.Settings.KeepFinished) {
		return false, nil
	}
	// A stored note may have missed a success, so check the history too.
	hasSucceeded, err := r.hasSucceededSince(dead.ID, dead.Time)
	return !hasSucceeded && err == nil, err
}

// hasSucceededSince reports whether the history has a success of an id since a time of the wall clock.
func (r *Registry) hasSucceededSince(id string, since int64) (bool, error) {
	for _, other := range r.queue.Partitions() {
		for before := (*jobtable.Ended)(nil); other.Table != nil; {
			ended, found, err := other.Table.HistoryOfID(id, before)
			if err != nil {
				return false, err
			}
			if !found || ended.Time < since {
				break
			}
			if ended.Outcome == jobtable.Succeeded {
				return true, nil
			}
			before = &ended
		}
	}
	return false, nil
}
