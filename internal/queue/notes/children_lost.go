package notes

import (
	"github.com/runnelmq/runnel/internal/queue/ledger"
	"github.com/runnelmq/runnel/internal/queue/rules"
	"github.com/runnelmq/runnel/internal/storage/jobtable"
)

// A child leaves no report if its topic is deleted or its offsets are set. A parent finds that out with Book.Child, but a parent that is
// suspended without a deadline would never ask. So maintenance checks all such parents after each of these events. It also checks them
// after loading, since the event may have happened in another process.

// parentCursor goes through the children of the jobs that are suspended without a deadline.
type parentCursor struct {
	offset int64  // of the next job; ledger.Never at the end
	child  string // the name of the next child to check in that job
}

// NoteLostChildren makes CheckParent start over in all partitions. Call it when a partition has lost its links.
func (b *Book) NoteLostChildren(q *ledger.Queue) {
	for _, p := range q.Partitions() {
		b.of(p).parents = parentCursor{}
		if p.IsAttached && !p.IsDeleted {
			p.Wake()
		}
	}
}

// CheckParent checks some children of the next job that is suspended without a deadline, and ends those that can no longer report.
func (b *Book) CheckParent(p *ledger.Partition) (worked bool, err error) {
	q := p.Queue
	c := &b.of(p).parents
	if c.offset == ledger.Never || q.IsReadOnly {
		return false, nil
	}
	jobs, err := p.Table.Scan(jobtable.Scheduled.Index(), jobtable.Entry{At: rules.NoDeadline, Offset: c.offset}, 1)
	if err != nil {
		return false, err
	}
	if len(jobs) == 0 {
		c.offset = ledger.Never
		return false, nil
	}

	parent := &jobs[0]
	if parent.Offset != c.offset {
		*c = parentCursor{offset: parent.Offset}
	}
	q.Spend(ledger.JobCost)
	totals, err := TotalsOf(p, parent)
	if err != nil {
		return false, err
	}
	var notes []jobtable.Note
	if totals.OpenChildren > 0 {
		if notes, err = p.Table.Notes(parent.Offset, jobtable.ChildNote, c.child, q.Limits.Chunk); err != nil {
			return false, err
		}
	}
	if len(notes) == 0 {
		*c = parentCursor{offset: parent.End()}
		return true, nil
	}

	// Only the last open child wakes the parent, so parent stays as the table has it while any is left.
	for _, n := range notes {
		q.Spend(ledger.JobCost)
		if _, _, err := b.currentChild(p, parent, n.Name); err != nil {
			return false, err
		}
	}
	c.child = notes[len(notes)-1].Name + "\x00"
	return true, nil
}

// currentChild returns what a job knows of a child, as childOf does. But it first ends an open child as removed if no report can come
// from it.
func (b *Book) currentChild(p *ledger.Partition, parent *jobtable.Job, name string) (_ jobtable.Child, found bool, err error) {
	child, found, err := childOf(p, parent, name)
	if !found || child.Outcome != jobtable.NoOutcome {
		return child, found, err
	}
	if isKnown, err := knowsChild(p.Queue, &child.Place); isKnown || err != nil {
		return child, true, err
	}
	removed := jobtable.End{Outcome: jobtable.WasRemoved}
	err = b.endChild(p, *parent, name, child, removed)
	child.End = removed
	return child, true, err
}
