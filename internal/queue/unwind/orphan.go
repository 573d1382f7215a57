package unwind

import (
	"cmp"
	"errors"

	"github.com/runnelmq/runnel/internal/queue/ids"
	"github.com/runnelmq/runnel/internal/queue/ledger"
	"github.com/runnelmq/runnel/internal/queue/notes"
	"github.com/runnelmq/runnel/internal/queue/rules"
	"github.com/runnelmq/runnel/internal/storage/jobtable"
)

// A workflow that is enqueued again gives its children the same ids. The work of the old children is undone, so they must not make the
// new ones duplicates: an open one is replaced, and one that has succeeded gives up its id.

// ReplaceOrphan replaces the open job with the id of a new child, if that job is an orphan and the child is none. It reports whether it
// has done so. Call it for a child that is being classified, and would be a duplicate.
func (u *Unwinder) ReplaceOrphan(p *ledger.Partition, child *jobtable.Job) (isReplaced bool, _ error) {
	link, _, linkErr := p.Table.Link(child.Offset)
	holder, err := u.IDs.OpenHolder(child.ID)
	if err := cmp.Or(linkErr, err); err != nil || link.Name == "" || !holder.Job.Is(jobtable.IsChild) { // an undo's link has no name
		return false, err
	}
	isHolderOrphan, holderErr := isOrphan(holder.Partition.Key(holder.Job.Offset))
	isChildOrphan, err := isOrphan(p.Key(child.Offset))
	if err := cmp.Or(holderErr, err); err != nil || !isHolderOrphan || isChildOrphan {
		return false, err
	}
	_, err = holder.Partition.Apply(holder.Job, holder.Job, rules.Event{Kind: rules.Replaced})
	return err == nil, err
}

// WillBeUndone reports whether an event is the success of an orphan whose work its own undos or those of its parent reverse. It returns
// false after an error.
func WillBeUndone(p *ledger.Partition, job *jobtable.Job, e *rules.Event) bool {
	if e.Kind != rules.Accepted || !(ids.HasOwnUndos(p, job) || ids.IsUndoneByParent(p, job)) {
		return false
	}
	isUndone, _ := isOrphan(p.Key(job.Offset))
	return isUndone
}

// isOrphan reports whether a job above this one has been cancelled or replaced, and has not had its undos skipped.
func isOrphan(job ledger.Key) (bool, error) {
	for range notes.MaxDepth {
		if v, found, err := job.Partition.Table.Verdict(job.Offset); found || err != nil {
			return v.Runs != jobtable.NoUndos, err
		}
		parent, found, err := notes.ParentOf(job)
		if !found || parent.IsBeingUndone {
			return false, err
		}
		job = parent.Key

		// The parent may not have passed its verdict on yet, and a stored child may have got none.
		e, hasEnding, endingErr := job.Partition.Table.Ending(job.Offset)
		ended, _, err := endOf(job)
		if errors.Is(err, ledger.ErrHistoryPending) {
			err = nil
		}
		switch err := cmp.Or(endingErr, err); {
		case err != nil:
			return false, err
		case hasEnding && e.SkipsUndo: // only a verdict can say otherwise
			v, _, err := job.Partition.Table.Verdict(job.Offset)
			return v.Runs != jobtable.NoUndos, err
		case hasEnding || ended.Outcome == jobtable.WasCancelled || ended.Outcome == jobtable.WasReplaced:
			return true, nil
		}
	}
	return false, nil
}

// freeUndoneIDs frees some ids of the succeeded jobs whose undos an ending has run, and reports whether any were left.
func (u *Unwinder) freeUndoneIDs(p *ledger.Partition, e *jobtable.Ending) (worked bool, _ error) {
	undone, err := p.Table.Notes(e.Offset, jobtable.AcceptedIDNote, "", u.queue.Limits.Chunk)
	for _, n := range undone {
		u.queue.Spend(ledger.JobCost)
		if err := u.IDs.ForgetAccepted(n); err != nil {
			return false, err
		}
		p.Table.RemoveNote(e.Offset, n.Kind, n.Name)
		p.MarkUnsaved()
	}
	return len(undone) > 0, err
}
