package unwind

import (
	"slices"
	"time"

	"github.com/runnelmq/runnel/internal/base/sabotage"
	"github.com/runnelmq/runnel/internal/queue/ledger"
	"github.com/runnelmq/runnel/internal/queue/notes"
	"github.com/runnelmq/runnel/internal/queue/rules"
	"github.com/runnelmq/runnel/internal/storage/jobtable"
)

// blockTime is how long a job waits for an ending before it checks again. Normally the ending wakes the job earlier, but a repair may
// have lost the ending.
const blockTime = time.Hour

// unreadablePause is how long a job waits if its ancestors cannot be read.
const unreadablePause = 5 * time.Second

// Gate reports whether a job may start. It cancels the job if the job or an ancestor is being cancelled and the order has not reached the
// job yet. It blocks the job while an earlier job of its id is being undone, and may hold a late undo. Call it before each start.
func (u *Unwinder) Gate(p *ledger.Partition, job *jobtable.Job) (mayStart bool, _ error) {
	if job.ID == "" && !job.Is(jobtable.IsChild|jobtable.HasNotes) {
		return true, nil
	}
	mayHaveLateAncestor := job.Is(jobtable.IsChild) && u.hasPassedDeadline()
	if !mayHaveLateAncestor && !u.mayHaveEndings() {
		return true, nil
	}
	key := p.Key(job.Offset)
	own, found, err := p.Table.Ending(job.Offset)
	switch {
	case err != nil:
		return false, err
	case found && job.Followers == 0:
		return false, u.cancel(p, *job, orderOf(&own), own.Reason)
	}
	above, err := u.lookUp(key, job)
	switch {
	case err != nil: // it must not hold up the other jobs of p
		return false, postpone(p, job, unreadablePause)
	case above.order.IsTree:
		return false, u.cancel(p, *job, above.order, rules.ReasonAncestor)
	case above.isUndo:
		if mayStart, err := u.gateUndo(p, job, above.ancestors); !mayStart {
			return false, err
		}
	}

	if sabotage.On(sabotage.UndoOvertaken) {
		return true, nil
	}
	if isBusy, err := u.isBeingUndone(job.ID, above.ancestors); !isBusy || err != nil {
		return err == nil, err
	}
	_, err = p.Apply(*job, *job, rules.Event{Kind: rules.Blocked, Until: u.queue.Now.Wall + blockTime.Milliseconds()})
	return false, err
}

// postpone makes a job come to the gate again after a pause.
func postpone(p *ledger.Partition, job *jobtable.Job, pause time.Duration) error {
	_, err := p.Apply(*job, *job, rules.Event{Kind: rules.Postponed, RetryAt: p.Steady() + pause.Milliseconds()})
	return err
}

// mayHaveEndings reports whether any topic of the queue has an ending. It also returns true if a topic cannot be read.
func (u *Unwinder) mayHaveEndings() bool {
	t, err := u.queue.FindTopic((*jobtable.Topic).HasEndings)
	return t != nil || err != nil
}

// lineage is what is above a job.
type lineage struct {
	ancestors []ledger.Key // up to the one that has the order
	order     rules.Order  // of the nearest that is being cancelled with its tree
	isUndo    bool         // the job is an undo of ancestors[0], and that job has an ending
}

// lookUp walks up the links of a job, and returns its ancestors, up to the nearest that is being cancelled with its tree. On the way it
// cancels an ancestor whose deadline has passed. An undo and its descendants are no part of the tree that they undo.
func (u *Unwinder) lookUp(at ledger.Key, job *jobtable.Job) (l lineage, _ error) {
	for isUndo := false; job.Is(jobtable.IsChild) && len(l.ancestors) < notes.MaxDepth; {
		parent, found, err := notes.ParentOf(at)
		if !found {
			return l, err
		}
		isUndo = isUndo || parent.IsBeingUndone
		at = parent.Key
		p := at.Partition
		l.ancestors = append(l.ancestors, at)
		if err := u.expireIfDue(p, at.Offset); err != nil {
			return l, err
		}
		switch e, hasEnding, err := p.Table.Ending(at.Offset); {
		case err != nil:
			return l, err
		case e.IsTree && !isUndo:
			l.order = orderOf(&e)
			return l, nil
		case len(l.ancestors) == 1:
			l.isUndo = isUndo && hasEnding
		}
	}
	return l, nil
}

// holdsID reports whether the next job with the same id has to wait for an ending. It need not wait if the ending neither cancels a tree
// nor runs undos, since the ending then cannot touch its work.
func holdsID(e *jobtable.Ending) bool { return e.IsTree || !e.SkipsUndo }

// delaysNextJob is holdsID without the endings for which waiting would gain nothing. After an error, the next job waits.
func delaysNextJob(p *ledger.Partition, e *jobtable.Ending) bool {
	switch {
	case !holdsID(e):
		return false
	case e.IsTree:
		return true
	}
	if v, _, _ := p.Table.Verdict(e.Offset); v.Outcome == jobtable.WasDuplicate { // the other job has been open all along
		return false
	}
	isLate, _, _ := p.Table.HasLaterSuccess(e.Offset)
	return !isLate || !p.Queue.Settings.HoldLateUndos // or else all its undos are held
}

// isBeingUndone reports whether a job with this id has an ending that holds the id. It ignores the endings of the ancestors, since those
// wait for the job that is about to start.
func (u *Unwinder) isBeingUndone(id string, ancestors []ledger.Key) (bool, error) {
	for _, t := range u.queue.Topics {
		if id == "" || t.Jobs == nil {
			continue
		}
		locations, err := t.Jobs.EndingsOfID(id)
		if err != nil {
			return false, err
		}
		for _, at := range locations {
			if int(at.Partition) >= len(t.Partitions) {
				continue
			}
			p := t.Partitions[at.Partition]
			if err := p.Load(); err != nil {
				return false, err
			}
			switch e, found, err := p.Table.Ending(at.Offset); {
			case err != nil:
				return false, err
			case !found || e.ID != id: // its table has been cleared
				t.Jobs.RemoveEndingID(id, at)
				p.MarkUnsaved()
			case delaysNextJob(p, &e) && !slices.Contains(ancestors, p.Key(at.Offset)):
				return true, nil
			}
		}
	}
	return false, nil
}
