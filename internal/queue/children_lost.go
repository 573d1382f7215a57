package queue

import (
	"github.com/runnelmq/runnel/internal/jobtable"
)

// A child leaves no report if its topic is deleted or its offsets are set. A parent finds that out with Lease.Child, but one
// that is suspended without a deadline would never ask. So maintenance goes through those after each such event. It also
// does so after loading, since the event may have happened in another process.

// parentCursor goes through the children of the jobs that are suspended without a deadline.
type parentCursor struct {
	offset int64  // of the next job; never at the end
	child  string // the name at which it goes on in that job
}

// noteLostChildren follows the loss of a partition's links.
func (q *Queue) noteLostChildren() {
	for _, p := range q.partitions() {
		p.parents = parentCursor{}
		if p.isAttached && !p.deleted {
			p.wake()
		}
	}

	// A handler may have asked for its children already, and be about to suspend its job.
	for _, l := range q.leases {
		if l.partition.deleted {
			continue
		}
		if totals, err := l.partition.totalsOf(&l.job); totals.OpenChildren > 0 || err != nil {
			l.isWoken = true
		}
	}
}

// checkParent does one step for the next job that is suspended without a deadline.
func (p *partition) checkParent() (worked bool, err error) {
	q := p.queue
	c := &p.parents
	if c.offset == never || q.readOnly {
		return false, nil
	}
	jobs, err := p.table.Scan(jobtable.Scheduled.Index(), jobtable.Entry{At: noDeadline, Offset: c.offset}, 1)
	if err != nil {
		return false, err
	}
	if len(jobs) == 0 {
		c.offset = never
		return false, nil
	}

	parent := &jobs[0]
	if parent.Offset != c.offset {
		*c = parentCursor{offset: parent.Offset}
	}
	q.spend(jobCost)
	totals, err := p.totalsOf(parent)
	if err != nil {
		return false, err
	}
	var notes []jobtable.Note
	if totals.OpenChildren > 0 {
		if notes, err = p.table.Notes(parent.Offset, jobtable.ChildNote, c.child, q.limits.Chunk); err != nil {
			return false, err
		}
	}
	if len(notes) == 0 {
		*c = parentCursor{offset: parent.End()}
		return true, nil
	}

	// Only the last open child wakes the parent, so parent stays as the table has it while any is left.
	for _, n := range notes {
		q.spend(jobCost)
		if _, _, err := p.currentChild(parent, n.Name); err != nil {
			return false, err
		}
	}
	c.child = notes[len(notes)-1].Name + "\x00"
	return true, nil
}

// currentChild is childOf, except that it ends an open child from which no report can come.
func (p *partition) currentChild(parent *jobtable.Job, name string) (_ jobtable.Child, found bool, err error) {
	child, found, err := p.childOf(parent, name)
	if !found || child.Outcome != jobtable.NoOutcome {
		return child, found, err
	}
	if isKnown, err := p.queue.knowsChild(&child.Place); isKnown || err != nil {
		return child, true, err
	}
	removed := jobtable.End{Outcome: jobtable.WasRemoved}
	err = p.endChild(*parent, name, child, removed)
	child.End = removed
	return child, true, err
}
