package notes

import (
	"time"

	"github.com/runnelmq/runnel/internal/base/sabotage"
	"github.com/runnelmq/runnel/internal/queue/ledger"
	"github.com/runnelmq/runnel/internal/queue/rules"
	"github.com/runnelmq/runnel/internal/queue/timeline"
	"github.com/runnelmq/runnel/internal/storage/jobtable"
)

// ReportEnd leaves a report for a job that has just ended, if the job has a parent, or notes that are no longer needed. It reads nothing.
func ReportEnd(p *ledger.Partition, job *jobtable.Job, end jobtable.End) {
	isReported := job.Is(jobtable.IsChild) || (job.Is(jobtable.HasNotes) && end.Outcome != jobtable.Died)
	if sabotage.On(sabotage.ChildUnreported) {
		isReported = isReported && end.Outcome != jobtable.Died
	}
	if isReported {
		p.Table.AddReport(job.Offset, end)
		p.NeedsMaintenance()
	}
}

// departure is the progress of the work for one report. It is not stored: each step can be repeated, so the next process starts over.
type departure struct {
	report jobtable.Report
	link   *jobtable.Link // nil: the job has no parent
	// hasNotes says that the job is finished, and that the removal of its notes has not begun.
	hasNotes bool
	totals   jobtable.NoteTotals

	nextToPass jobtable.Note // where passToParent continues
	indirect   int64         // totals.Indirect when passToParent began with the indirect descendants
	isTold     bool
	timeline   timeline.Reader
	isKept     bool
	nextNote   string // where the removal continues
}

// PassOnReport does one step for the oldest report: it tells the parent, keeps the timeline, or removes notes.
func (b *Book) PassOnReport(p *ledger.Partition) (worked bool, err error) {
	report, ok, err := p.Table.FirstReport()
	if !ok {
		return false, err
	}
	d := &b.of(p).departure
	if d.report.Entry != report.Entry {
		*d = departure{report: report}
	}

	isDone := false
	if report.Outcome != jobtable.Died {
		isDone, err = b.endings.TakeReport(p, &report)
	}
	if !isDone && err == nil {
		isDone, worked, err = b.depart(p, d)
	}
	if err != nil || (!isDone && !worked) {
		return false, err
	}
	p.Queue.Spend(2 * ledger.JobCost)
	p.MarkUnsaved()
	if isDone {
		p.Table.RemoveReport(&report)
		*d = departure{}
	}
	return true, nil
}

// depart does the next step of the work for a report. If it returns neither isDone nor worked, the partition will be woken for another
// try.
func (b *Book) depart(p *ledger.Partition, d *departure) (isDone, worked bool, err error) {
	offset := d.report.Entry.Offset
	isFinished, err := d.read(p)
	if err != nil {
		return false, false, err
	}
	if isFinished && d.mayLeaveUndos() {
		if isTaken, err := b.endings.TakeUndos(p, &d.report); isTaken || err != nil {
			return isTaken, isTaken, err
		}
	}
	if d.link != nil && !d.isTold {
		if d.isTold, worked, err = b.tellParent(p, d); !d.isTold {
			return false, worked, err
		}
	}
	if d.report.Outcome == jobtable.Died {
		return true, true, nil
	}

	if isFinished && !d.isKept {
		if d.isKept, err = b.keepTimeline(p, d); !d.isKept {
			return false, true, err
		}
	}
	if d.link != nil {
		p.Table.RemoveLink(offset)
		if other := p.Queue.PartitionAt(&d.link.Parent); other != nil {
			b.endings.Recheck(other.Key(d.link.Parent.Offset))
		}
	}
	if !isFinished || (d.link != nil && !d.hasNotes) {
		return true, true, nil
	}
	isDone, err = remove(p, d)
	return isDone, true, err
}

// read reloads the link and the totals of the report's job, and reports whether the job is finished. It is not finished if it is dead, or
// if the log has lost its end and another job now has the offset.
func (d *departure) read(p *ledger.Partition) (isFinished bool, _ error) {
	offset := d.report.Entry.Offset
	link, hasParent, err := p.Table.Link(offset)
	d.link = nil
	if hasParent {
		d.link = &link
	}
	if err != nil || d.report.Outcome == jobtable.Died {
		return false, err
	}
	job, err := p.Table.GetSingle(offset)
	if err != nil || job.State != jobtable.Finished {
		return false, err
	}
	d.totals, d.hasNotes, err = p.Table.FindNoteTotals(offset)
	return true, err
}

// mayLeaveUndos reports whether a finished job has undos or descendants that must be dealt with before its notes are removed. The success
// of a job without a parent is final, so such a job has none.
func (d *departure) mayLeaveUndos() bool {
	if d.report.Outcome != jobtable.Succeeded {
		return d.hasNotes && d.totals.Undos > 0
	}
	return d.hasNotes && d.link != nil && !d.isTold && d.totals.HasUndosOrDescendants()
}

// keepTimeline does one step of copying the job's timeline to the history, and reports whether it is done.
func (b *Book) keepTimeline(p *ledger.Partition, d *departure) (isDone bool, err error) {
	if (!d.hasNotes && d.link == nil) || !b.history.KeepsTimelines() {
		return true, nil
	}
	// The history does not list a job that has been removed, but its timeline has to say what has become of its undos.
	isListed := rules.IsKeptInHistory(d.report.Outcome)
	if !isListed {
		if undos, err := p.Table.Notes(d.report.Entry.Offset, jobtable.UndoJobNote, "", 1); len(undos) == 0 {
			return err == nil, err
		}
	}
	r := &d.timeline
	r.Offset = d.report.Entry.Offset
	r.WithValues = p.Queue.Settings.KeepValues || sabotage.On(sabotage.SecretKept)
	if d.hasNotes {
		r.Expect(&d.totals)
		if isDone, err := r.Step(p); !isDone {
			return false, err
		}
	}
	events, err := r.Events(p, &d.totals, d.link)
	if err != nil {
		d.timeline = timeline.Reader{}
		return false, err
	}
	if !isListed {
		verdict, _, _ := p.Table.Verdict(r.Offset) // without the id, any caller gets the timeline
		events = jobtable.Unlisted(verdict.ID, events)
	}
	if len(events) > 0 {
		b.history.AddTimeline(p, r.Offset, events)
	}
	return true, nil
}

// remove removes some notes of the job, and reports whether none is left.
func remove(p *ledger.Partition, d *departure) (isDone bool, err error) {
	q := p.Queue
	offset := d.report.Entry.Offset
	next, unread, err := p.Table.RemoveNotes(offset, d.nextNote, q.Limits.Chunk)
	if err != nil {
		return false, err
	}
	d.nextNote = next
	if next != "" {
		q.Spend(q.Limits.Chunk * ledger.JobCost)
	}

	if d.totals.Deadline != 0 {
		p.Table.RemoveDeadline(jobtable.Timer{Time: d.totals.Deadline, Of: offset})
	}
	for _, s := range unread {
		q.Drops.Warn("job has ended without reading a signal", "queue", q.Name, "id", s.JobID, "signal", s.Name,
			"came", time.UnixMilli(s.Time))
	}
	return next == "", nil
}
