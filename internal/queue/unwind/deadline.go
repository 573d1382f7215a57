package unwind

import (
	"time"

	"github.com/runnelmq/runnel/internal/queue/ledger"
	"github.com/runnelmq/runnel/internal/queue/notes"
	"github.com/runnelmq/runnel/internal/queue/rules"
	"github.com/runnelmq/runnel/internal/storage/jobtable"
)

// AddDeadline stores the deadline of a job that has just been classified. The job must have the flag jobtable.HasNotes.
func (u *Unwinder) AddDeadline(p *ledger.Partition, offset int64, totals jobtable.NoteTotals, deadline int64) {
	u.noDeadlineBefore = min(u.noDeadlineBefore, deadline)
	totals.Deadline = deadline
	p.Table.SetNoteTotals(offset, totals)
	p.Table.AddDeadline(jobtable.Timer{Time: deadline, Of: offset})
	p.MarkUnsaved()
	p.NeedsMaintenance() // for its timer
}

// CancelExpired cancels the job with the earliest deadline, if that deadline has passed. A dead job is left for an operator to look at.
func (u *Unwinder) CancelExpired(p *ledger.Partition) (worked bool, _ error) {
	first, ok, err := p.Table.FirstDeadline()
	if !ok || first.Time > u.queue.Now.Wall {
		return false, err
	}
	job, err := p.Table.GetSingle(first.Of)
	if err != nil {
		return false, err
	}
	totals, err := notes.TotalsOf(p, &job)
	if totals.Deadline == 0 && job.IsOpen() { // the stored totals lack it, or this is another job
		if rec, ok := p.KnownRecordAt(job.Offset); ok {
			totals.Deadline, _ = rules.DeadlineOf(&rec.Record)
		}
	}
	switch {
	case err != nil || job.Followers > 0:
	case job.IsOpen() && totals.Deadline == first.Time:
		err = u.Expire(p, job)
	case job.State.IsDead() && totals.Deadline != 0 && totals.Deadline <= first.Time: // the warning may have been put off
		u.warnOfHeldUndos(p, &job)
	}
	if err != nil {
		return false, err
	}
	p.Table.RemoveDeadline(first)
	p.MarkUnsaved()
	u.queue.Spend(ledger.JobCost)
	return true, nil
}

// warnOfHeldUndos logs that a dead job stays beyond its deadline, if cancelling its tree would run undos. A queue that is not open may
// lack the program's logger, so it postpones the warning.
func (u *Unwinder) warnOfHeldUndos(p *ledger.Partition, job *jobtable.Job) {
	undos := u.countUndos(p.Key(job.Offset))
	switch {
	case undos == 0:
	case !u.queue.IsOpen:
		p.Table.AddDeadline(jobtable.Timer{Time: u.queue.Now.Wall + warningDelay.Milliseconds(), Of: job.Offset})
	default:
		u.queue.Drops.Warn("dead job holds undos beyond its deadline; cancel it with its tree to run them", "queue", u.queue.Name,
			"id", job.ID, "partition", p.TP, "offset", job.Offset, "undos", undos)
	}
}

// warningDelay is how long warnOfHeldUndos puts its warning off each time.
const warningDelay = time.Minute

// maxCountedJobs bounds the reads of countUndos.
const maxCountedJobs = 256

// countUndos counts the undos of a job and of its unfinished descendants, for up to maxCountedJobs jobs. It skips what it cannot read.
func (u *Unwinder) countUndos(top ledger.Key) (undos int64) {
	if !u.queue.MayHaveUndos() {
		return 0
	}
	jobs := []ledger.Key{top}
	for i := 0; i < len(jobs); i++ {
		u.queue.Spend(ledger.JobCost)
		at := jobs[i]
		totals, _ := at.Partition.Table.NoteTotals(at.Offset)
		undos += totals.Undos
		for _, kind := range [...]jobtable.NoteKind{jobtable.ChildNote, jobtable.IndirectNote} {
			if totals.Children+totals.Indirect == 0 || len(jobs) == maxCountedJobs {
				break
			}
			descendants, _ := at.Partition.Table.Notes(at.Offset, kind, "", maxCountedJobs-len(jobs))
			for _, n := range descendants {
				place, mayBeOpen, _ := notes.DescendantOf(n)
				if !mayBeOpen {
					continue
				}
				if p, isLinked, _ := u.findLinked(place, at); isLinked {
					jobs = append(jobs, p.Key(place.Offset))
				}
			}
		}
	}
	return undos
}

// hasPassedDeadline reports whether CancelExpired has something to do in any partition. It skips partitions that cannot be read.
func (u *Unwinder) hasPassedDeadline() bool {
	q := u.queue
	if q.Now.Wall < u.noDeadlineBefore {
		return false
	}
	earliest := int64(ledger.Never)
	for _, t := range q.Topics {
		for _, p := range q.UsedPartitions(t) {
			if p.Load() != nil {
				continue
			}
			first, ok, _ := p.Table.FirstDeadline()
			if ok && first.Time <= q.Now.Wall {
				return true
			}
			if ok {
				earliest = min(earliest, first.Time)
			}
		}
	}
	u.noDeadlineBefore = earliest
	return false
}

// expireIfDue cancels the job at an offset at once if its deadline has passed. CancelExpired may take many rounds to reach that job.
func (u *Unwinder) expireIfDue(p *ledger.Partition, offset int64) error {
	now := u.queue.Now.Wall
	if first, ok, err := p.Table.FirstDeadline(); !ok || first.Time > now || !p.IsUsable() {
		return err
	}
	job, isRead, err := jobAt(p, offset)
	if !isRead || !job.IsOpen() {
		return err
	}
	totals, err := notes.TotalsOf(p, &job)
	if err != nil || totals.Deadline == 0 || totals.Deadline > now {
		return err
	}
	return u.Expire(p, job)
}

// Expire cancels a single job whose deadline has passed.
func (u *Unwinder) Expire(p *ledger.Partition, job jobtable.Job) error {
	if err := u.cancel(p, job, rules.Order{IsTree: true}, rules.ReasonDeadline); err != nil {
		return err
	}
	u.queue.Drops.Warn("job is cancelled, since its deadline has passed", "queue", u.queue.Name, "id", job.ID, "partition", p.TP,
		"offset", job.Offset)
	return nil
}
