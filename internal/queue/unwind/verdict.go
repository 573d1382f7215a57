package unwind

import (
	"cmp"
	"slices"

	"github.com/runnelmq/runnel/internal/base/sabotage"
	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/queue/callnote"
	"github.com/runnelmq/runnel/internal/queue/ledger"
	"github.com/runnelmq/runnel/internal/queue/notes"
	"github.com/runnelmq/runnel/internal/queue/rules"
	"github.com/runnelmq/runnel/internal/storage/jobtable"
)

// When a job does not succeed, its ending either runs each undo or reports that it drops it. A jobtable.Verdict decides which. A child
// that outlives its parent gets the parent's verdict. If the child then succeeds, it gets an ending of its own with that verdict. So its
// undos are treated as if it had handed them over in time.

// The verdicts, with the causes that are logged and noted in the timeline for a dropped undo.
var (
	runAll    = jobtable.Verdict{Runs: jobtable.AllUndos}
	skipped   = jobtable.Verdict{Cause: "an operator has skipped the undos"}
	dismissed = jobtable.Verdict{Cause: "the dead job was dismissed after KeepDead"}
	removed   = jobtable.Verdict{Cause: "the record of the job has left the log"}
	orphaned  = jobtable.Verdict{Cause: "the job has succeeded after its parent had ended, and that is not known to have been cancelled"}
	leftOver  = jobtable.Verdict{Cause: "the job has lost its record, or an earlier Runnel has ended it"}
)

// verdictAfter returns the verdict for a job that an event has finished without an order. ok is false if the job has succeeded.
func verdictAfter(old, job *jobtable.Job, e *rules.Event) (v jobtable.Verdict, ok bool) {
	outcome := rules.OutcomeOf(old, job, e)
	switch {
	case sabotage.On(sabotage.DisplacedNotUndone) && (e.IsSuperseded || e.IsDuplicate):
		v = dismissed
	case e.IsSuperseded || e.IsDuplicate: // its undos are late
		v = runAll
	case e.Kind == rules.Dismissed:
		v = dismissed
	case outcome == jobtable.WasRemoved:
		v = removed
	default:
		return v, false
	}
	v.Outcome = outcome
	v.ID = job.ID
	return v, true
}

// enforce gives a finished job an ending that carries out a verdict. end is zero while the job's report has yet to come.
func (u *Unwinder) enforce(p *ledger.Partition, offset int64, v jobtable.Verdict, end jobtable.End) {
	// The stored ending can only say all undos or none, and has no outcome Succeeded. The verdict in the note has the exact facts.
	e := jobtable.Ending{Offset: offset, ID: v.ID, Stage: jobtable.AwaitChildren, End: end}
	e.SkipsUndo = v.Runs == jobtable.NoUndos || !u.queue.MayHaveUndos() // in a queue without undos, this keeps it from holding the id
	if end.Outcome == jobtable.Succeeded {
		e.Outcome = jobtable.WasCancelled
	}
	p.Table.SetNote(offset, v.Note())
	u.store(p, &e)
	u.Recheck(p.Key(offset))
}

// verdictOn returns the verdict of an ending whose job has reported its end.
func verdictOn(p *ledger.Partition, e *jobtable.Ending) (jobtable.Verdict, error) {
	v, _, err := p.Table.Verdict(e.Offset)
	switch {
	case v.Outcome != jobtable.NoOutcome || err != nil:
		return v, err
	case e.Outcome == jobtable.Succeeded:
		v = jobtable.Verdict{}
	case e.SkipsUndo:
		v = skipped
	case e.Outcome == jobtable.WasCancelled || e.Outcome == jobtable.WasReplaced:
		v = runAll
	default:
		v = removed
	}
	v.Outcome = e.Outcome
	return v, nil
}

func originOf(p *ledger.Partition, offset int64, id string) jobtable.Origin {
	return jobtable.Origin{Place: p.StoredPlace(offset), ID: id}
}

// isSpared reports whether a verdict says that the job succeeded before its order could stop it. The ending then neither runs nor drops
// the job's undos.
func isSpared(v jobtable.Verdict) bool { return v == jobtable.Verdict{Outcome: jobtable.Succeeded} }

// passVerdict gives the verdict of an ending job to a descendant that would have handed its undos to that job. A descendant that already
// has a verdict keeps it.
func passVerdict(p *ledger.Partition, job jobtable.Job, v jobtable.Verdict) error {
	if _, found, err := p.Table.Verdict(job.Offset); found || err != nil {
		return err
	}
	totals, err := p.Table.NoteTotals(job.Offset)
	if err != nil {
		return err
	}
	v.Outcome = jobtable.NoOutcome
	v.ID = job.ID
	return notes.Set(p, &job, totals, v.Note())
}

// TakeUndos gives a finished job an ending if it has undos that still have to be dealt with. It implements notes.Endings.
func (u *Unwinder) TakeUndos(p *ledger.Partition, report *jobtable.Report) (isTaken bool, _ error) {
	offset := report.Entry.Offset
	v, found, err := p.Table.Verdict(offset)
	isTaken = found && v.Outcome == jobtable.NoOutcome
	if report.Outcome != jobtable.Succeeded && err == nil {
		v = leftOver
		_, isTaken, err = p.Table.NewestUndo(offset, "")
	}
	if sabotage.On(sabotage.OrphanNotUndone) && report.Outcome == jobtable.Succeeded {
		v = orphaned
	}
	if isTaken {
		v.Outcome = report.Outcome
		u.enforce(p, offset, v, report.End)
	}
	return isTaken, err
}

// JudgeOrphan gives an orphan a verdict for TakeUndos, unless it needs none. It implements notes.Endings.
func (u *Unwinder) JudgeOrphan(o notes.Orphan) (isJudged bool, _ error) {
	p := o.Partition
	if _, found, err := p.Table.Verdict(o.Offset); found || err != nil || !u.queue.MayHaveUndos() {
		return false, err
	}
	v, isJudged, err := u.verdictOfParent(&o)
	if !isJudged || err != nil {
		return false, err
	}
	if rec, ok := p.KnownRecordAt(o.Offset); ok {
		job, _ := u.queue.JobOf(&rec) // it has been valid when the job ran
		v.ID = job.ID
	}
	v.Outcome = jobtable.NoOutcome
	p.Table.SetNote(o.Offset, v.Note())
	return true, nil
}

// verdictOfParent reconstructs the verdict for an orphan whose parent left none. A parent leaves none if it succeeded, or if its end is
// stored in a form without verdicts. If ok is false, the orphan needs no verdict.
func (u *Unwinder) verdictOfParent(o *notes.Orphan) (v jobtable.Verdict, ok bool, _ error) {
	above := u.queue.PartitionAt(&o.Link.Parent)
	if above == nil {
		return orphaned, o.Link.Name != "" || wasChild(o), nil
	}
	e, isEnding, err := above.Table.Ending(o.Link.Parent.Offset)
	switch {
	case err != nil:
		return v, false, err
	case o.Link.Name == "" && !o.HandsOver:
		// The job is an undo or a next round, whose success is final, or else a child whose ancestor has forgotten it.
		isUndo := isEnding && !o.IsKnown
		return orphaned, !isUndo && wasChild(o), nil
	case isEnding && e.Stage < jobtable.RunUndos && o.HandsOver:
		// The parent has not begun with its undos, so it takes those of the orphan, and runs them in their order.
		return v, false, nil
	case isEnding:
		// It is too late to hand them over, so they get the verdict on the parent's own.
		if v, err = verdictOn(above, &e); isSpared(v) {
			v = orphaned
		}
		v.From = cmp.Or(v.From, originOf(above, e.Offset, e.ID))
		return v, true, err
	case o.Parent.Is(jobtable.Superseded):
		// The parent was replaced while it was dead and had no undos. It stays dead, and never comes back.
		return runAll, true, nil
	case o.Parent.Is(jobtable.Cancelled) && !o.Parent.Is(jobtable.Removed):
		// The parent only waits for its handler. Stored with undos and yet no ending, it has skipped them.
		totals, err := above.Table.NoteTotals(o.Parent.Offset)
		if totals.Undos > 0 {
			return skipped, true, err
		}
		return runAll, true, err
	}

	// Only the history can tell how the parent has ended. If it cannot, a parent that still has its notes drops the undos with its own.
	if v, isStopped, err := verdictInHistory(above, o.Link.Parent.Offset); isStopped || err != nil {
		return v, true, err
	}
	return orphaned, !o.HandsOver, nil
}

// wasChild reports whether an orphan was enqueued as a child. If not, it is a next round, whose success is final.
func wasChild(o *notes.Orphan) bool {
	rec, ok := o.Partition.KnownRecordAt(o.Offset)
	if ok {
		_, ok = rec.Header(kafka.HeaderChild)
	}
	return ok
}

// verdictInHistory returns the verdict on a job that the history lists as cancelled or replaced.
func verdictInHistory(p *ledger.Partition, offset int64) (v jobtable.Verdict, isStopped bool, _ error) {
	if p.Queue.IsHistoryPending() {
		return v, false, ledger.ErrHistoryPending
	}
	ended, found, err := p.Table.InHistory(offset)
	if !found || ended.Outcome == jobtable.Succeeded {
		return v, false, err
	}
	events, _, err := p.Table.KeptTimeline(offset)
	if err != nil {
		return v, false, err
	}
	if hasLeftUndos(p.Queue, events) {
		return skipped, true, nil
	}
	v = runAll
	v.From = originOf(p, offset, ended.ID)
	return v, true, nil
}

// maxReadTimelines bounds the reads of hasLeftUndos.
const maxReadTimelines = 8

// hasLeftUndos reports whether the timeline of a finished job shows that it had undos, and has enqueued none. The undos that were handed
// over to it show only in the timelines of its descendants. It skips timelines that it cannot read.
func hasLeftUndos(q *ledger.Queue, events []jobtable.Event) bool {
	isNoted := func(e jobtable.Event) bool { return e.Kind == callnote.Undo && e.Count > 0 }
	isEnqueued := func(e jobtable.Event) bool { return e.Kind == jobtable.EventUndoJob && e.Place != jobtable.Place{} }
	timelines := [][]jobtable.Event{events}
	for i := 0; i < len(timelines); i++ {
		if slices.ContainsFunc(timelines[i], isEnqueued) {
			continue
		}
		if slices.ContainsFunc(timelines[i], isNoted) {
			return true
		}
		for _, e := range timelines[i] {
			if e.Kind != jobtable.EventChild || e.Outcome != jobtable.OutcomeSucceeded || len(timelines) == maxReadTimelines {
				continue
			}
			if p := q.PartitionAt(&e.Place); p != nil && p.Load() == nil {
				child, _, _ := p.Table.KeptTimeline(e.Place.Offset)
				timelines = append(timelines, child)
			}
		}
	}
	return false
}
