package unwind

import (
	"cmp"
	"errors"
	"time"

	"github.com/runnelmq/runnel/internal/queue/identity"
	"github.com/runnelmq/runnel/internal/queue/ids"
	"github.com/runnelmq/runnel/internal/queue/ledger"
	"github.com/runnelmq/runnel/internal/queue/rules"
	"github.com/runnelmq/runnel/internal/storage/jobtable"
)

// The next job of an id normally waits for the undos of the last. It cannot if the last job was dead meanwhile, and it does not wait for
// the children that outlive that job. Such undos are late: one that finds its effect by the id reverses the work of the later job.
//
// An undo is judged before each start of its job, since a later job may come while the undo waits behind a backlog or for a retry.

// The pauses of an undo whose transaction is still ending, and of one that needs the history while that is being loaded.
const (
	enqueuingPause = 20 * time.Millisecond
	historyPause   = time.Second
)

// noteLaterJob records whether the id of a dead job, which has just been finished, has had a later job. Any job that begins from now on
// waits for the undos, or is the successor of one that this finds. After an error the undos count as late.
func noteLaterJob(p *ledger.Partition, dead *jobtable.Job, e *rules.Event) {
	if dead.ID == "" || !p.Queue.MayHaveUndos() {
		return
	}
	if totals, err := p.Table.NoteTotals(dead.Offset); err == nil && !totals.HasUndosOrDescendants() {
		return
	}
	isLate := e.IsSuperseded || e.IsDuplicate
	if !isLate {
		former := ids.FormerHolder{Key: p.Key(dead.Offset), ID: dead.ID, Time: dead.Time}
		found, err := former.HasLaterJob(true)
		isLate = found || err != nil
	}
	if isLate {
		p.Table.SetHasLaterSuccess(dead.Offset, true)
	}
}

// gateUndo is the part of Gate for the job of an undo. It holds a late undo that may do harm. ancestors begins with the job that is undone.
func (u *Unwinder) gateUndo(p *ledger.Partition, job *jobtable.Job, ancestors []ledger.Key) (mayStart bool, _ error) {
	q := u.queue
	of := ancestors[0]
	id, isLate, err := findLaterJob(ancestors)
	switch {
	case errors.Is(err, ledger.ErrHistoryPending):
		return false, postpone(p, job, historyPause)
	case err != nil:
		return false, postpone(p, job, unreadablePause)
	case !isLate:
		return true, nil
	case u.enqueuing[of] != nil:
		return false, postpone(p, job, enqueuingPause)
	}

	current, err := currentUndoOf(of)
	if err != nil {
		return false, postpone(p, job, unreadablePause)
	}
	if current.job.Place != p.StoredPlace(job.Offset) { // it was held, and an operator has released it
		return true, nil
	}
	workflowIDs, err := idsOf(ancestors)
	if err != nil {
		return false, postpone(p, job, unreadablePause)
	}
	undo := &current.undo
	if !q.Settings.HoldLateUndos && identity.GoesByToken(undo.Key, undo.Value, undo.Headers, append(workflowIDs, id)) {
		return true, nil
	}
	q.Drops.Warn("late undo waits for an operator, since its workflow's id has a later job, or may have had one", "queue", q.Name,
		"id", id, "undo", undo.Name, "partition", p.TP, "offset", job.Offset)
	return false, u.hold(p, job, &current)
}

// idsOf returns the ids that the endings and verdicts of these jobs know. Some may be "".
func idsOf(jobs []ledger.Key) (known []string, _ error) {
	for _, at := range jobs {
		e, _, endingErr := at.Partition.Table.Ending(at.Offset)
		v, _, err := at.Partition.Table.Verdict(at.Offset)
		if err := cmp.Or(endingErr, err); err != nil {
			return nil, err
		}
		known = append(known, e.ID, v.ID, v.From.ID)
	}
	return known, nil
}

// hold makes the job of an undo dead, and lets the ending continue without it.
func (u *Unwinder) hold(p *ledger.Partition, job *jobtable.Job, current *currentUndo) error {
	if _, err := p.Apply(*job, *job, rules.Event{Kind: rules.UndoHeld}); err != nil {
		return err
	}
	u.Recheck(current.of)
	current.job.End = jobtable.End{Outcome: jobtable.Died, Value: []byte(rules.ReasonHeldUndo)}
	return u.passUndo(current.of.Partition, &current.ending, &current.undo, current.job)
}

// findLaterJob reports whether the undos of ancestors[0] are late, and for which id. They also count as late if a job has outlived a
// parent of which the queue knows nothing any more. Errors: ledger.ErrHistoryPending.
func findLaterJob(ancestors []ledger.Key) (id string, isLate bool, _ error) {
	for i, at := range ancestors {
		t := at.Partition.Table
		e, hasEnding, err := t.Ending(at.Offset)
		if err != nil {
			return "", false, err
		}
		if hasEnding {
			isNoted, _, noteErr := t.HasLaterSuccess(at.Offset)
			v, _, err := t.Verdict(at.Offset)
			if err := cmp.Or(noteErr, err); isNoted || v.Runs == jobtable.LateUndos || err != nil {
				return e.ID, err == nil, err
			}
		}
		if i == 0 || e.IsTree { // any further job of this id waits for the undo
			if isReplaced, err := isBeingReplaced(at, &e); isReplaced || err != nil { // that job does the work again, whatever is above
				return "", false, err
			}
			continue
		}
		if id, isLate, err := judgeParent(at, ancestors[i-1]); isLate || err != nil {
			return id, isLate, err
		}
	}
	return "", false, nil
}

// isBeingReplaced reports whether an ending is that of a replaced job.
func isBeingReplaced(at ledger.Key, e *jobtable.Ending) (bool, error) {
	job, _, err := jobAt(at.Partition, at.Offset)
	return e.Outcome == jobtable.WasReplaced || job.Is(jobtable.Replaced), err
}

// judgeParent is findLaterJob for a parent whose next job would not wait for the child.
func judgeParent(parent, child ledger.Key) (id string, isLate bool, _ error) {
	ended, isKnown, err := endOf(parent)
	if err != nil {
		return "", false, err
	}
	if isLate, err := hasLaterJob(parent, &ended); isLate || err != nil {
		return ended.ID, isLate, err
	}

	// A verdict shows that the child has outlived a job above it, which need not be its present parent.
	v, isOrphan, err := child.Partition.Table.Verdict(child.Offset)
	if !isOrphan {
		return "", false, err
	}
	if v.From != (jobtable.Origin{}) {
		isLate, err := judgeOrigin(child.Partition.Queue, &v.From)
		return v.From.ID, isLate, err
	}
	link, _, err := child.Partition.Table.Link(child.Offset)
	return v.ID, !isKnown || link.Name == "", err // without a name, it has passed from that job to this one
}

// judgeOrigin reports whether the id of the job that a verdict comes from has a later job, or may have had one.
func judgeOrigin(q *ledger.Queue, origin *jobtable.Origin) (isLate bool, _ error) {
	p := q.PartitionAt(&origin.Place)
	if origin.ID == "" || p == nil {
		return origin.ID != "", nil
	}
	if err := p.Load(); err != nil {
		return false, err
	}
	at := p.Key(origin.Offset)
	ended, _, err := endOf(at)
	if err != nil || ended.ID != origin.ID { // it has left the history, or a move has given it another offset
		return err == nil, err
	}
	return hasLaterJob(at, &ended)
}

// hasLaterJob reports whether a job has ended without success, and its id has had another job since.
func hasLaterJob(at ledger.Key, ended *jobtable.Ended) (bool, error) {
	if ended.Outcome != jobtable.WasCancelled && ended.Outcome != jobtable.Died {
		return ended.Outcome == jobtable.WasReplaced, nil
	}
	former := ids.FormerHolder{Key: at, ID: ended.ID, Time: ended.Time}
	return former.HasLaterJob(false)
}

// endOf returns how a job has ended. An open job has no outcome. isKnown is false for a finished job that the history does not list.
func endOf(at ledger.Key) (_ jobtable.Ended, isKnown bool, _ error) {
	p := at.Partition
	job, _, err := jobAt(p, at.Offset)
	switch {
	case err != nil || job.IsOpen():
		return jobtable.Ended{}, true, err
	case job.State == jobtable.InWork:
		return rules.EndInWork(&job), true, nil
	case job.State.IsDead() && job.Is(jobtable.Superseded):
		return rules.EndOf(&job, jobtable.WasReplaced, job.Time), true, nil
	case job.State.IsDead():
		return rules.EndOf(&job, jobtable.Died, job.Time), true, nil
	case p.Queue.IsHistoryPending():
		return jobtable.Ended{}, false, ledger.ErrHistoryPending
	}
	ended, found, err := p.Table.InHistory(at.Offset)
	if !found {
		return jobtable.Ended{}, false, err
	}
	return ended, true, err
}
