package notes

import (
	"github.com/runnelmq/runnel/internal/jobtable"
	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/queue/ledger"
	"github.com/runnelmq/runnel/internal/sabotage"
)

// A parent has a note for each child, and each child has a link to its parent. The end of a child leaves a report in its
// table, and maintenance passes that on. All tables of a queue are stored together, so no crash loses a report or
// repeats it.
//
// A link is stored before its transaction is decided, so it may lead to a parent that has no such child. A report
// counts only if the parent's note has the child's place.

// childOf returns what a job knows of a child.
func childOf(p *ledger.Partition, parent *jobtable.Job, name string) (_ jobtable.Child, found bool, err error) {
	value, found, err := Get(p, parent, jobtable.ChildNote, name)
	if !found {
		return jobtable.Child{}, false, err
	}
	child, err := jobtable.DecodeChild(value)
	return child, err == nil, err
}

// ReportEnd follows the end of a job. It leaves a report if the job has a parent, or notes that are no longer needed. It reads
// nothing.
func ReportEnd(p *ledger.Partition, job *jobtable.Job, end jobtable.End) {
	isReported := job.Is(jobtable.IsChild) || job.Is(jobtable.HasNotes) && end.Outcome != jobtable.Died
	if sabotage.On(sabotage.ChildUnreported) {
		isReported = isReported && end.Outcome != jobtable.Died
	}
	if isReported {
		p.Table.AddReport(job.Offset, end)
		p.NeedsMaintenance()
	}
}

// PassOnReport does one step for the oldest report: it tells the parent, or removes notes.
func (b *Book) PassOnReport(p *ledger.Partition) (worked bool, err error) {
	q := p.Queue
	report, ok, err := p.Table.FirstReport()
	if !ok {
		return false, err
	}
	offset := report.Entry.Offset
	isFinal := report.Outcome != jobtable.Died

	link, hasParent, err := p.Table.Link(offset)
	if err != nil {
		return false, err
	}
	if hasParent {
		if isTold, err := b.tellParent(p, &link, &report); !isTold {
			return false, err
		}
	}
	q.Spend(2 * ledger.JobCost)
	p.MarkUnsaved()
	if hasParent && isFinal {
		p.Table.RemoveLink(offset)
	}
	if isFinal {
		if isDone, err := b.remove(p, offset); !isDone {
			return err == nil, err
		}
	}
	p.Table.RemoveReport(&report)
	return true, nil
}

// tellParent gives a report to the parent, if that wants it. Without isTold the partition is woken for another try.
func (b *Book) tellParent(p *ledger.Partition, link *jobtable.Link, report *jobtable.Report) (isTold bool, err error) {
	q := p.Queue
	other := q.PartitionAt(&link.Parent)
	if other == nil {
		return true, nil
	}
	// After a repair, the parent has its notes again only once its record has been read.
	offset := link.Parent.Offset
	if !other.IsUsable() || offset < other.Bounds.End && !other.HasRead(offset) { // the jobs of p must not wait for that
		p.WakeAt(q.Now.Elapsed + kafka.StorageBackoff.Longest.Milliseconds())
		return false, nil
	}
	parent, err := other.Table.GetSingle(offset)
	if err != nil {
		return false, err
	}
	child, found, err := childOf(other, &parent, link.Name)
	if err != nil {
		return false, err
	}

	if !found || child.Place != p.StoredPlace(report.Entry.Offset) {
		if !found && b.leases.IsPinned(other.Key(offset)) {
			ledger.Enlist(&b.awaitingPins, p, &b.of(p).awaitsPin) // the note may be about to come
			return false, nil
		}
		return true, nil
	}
	isRevived := child.Outcome == jobtable.Died && report.Outcome == jobtable.Succeeded
	switch {
	case child.Outcome == jobtable.NoOutcome || isRevived && parent.State.IsDead():
		err = b.endChild(other, parent, link.Name, child, report.End)
	case isRevived:
		err = keepSuccess(other, &parent, link.Name, report.End)
	}
	return err == nil, err
}

// NotePinChange has the reports tried again that wait for a transaction of their parent.
func (b *Book) NotePinChange() {
	for _, p := range b.awaitingPins {
		b.of(p).awaitsPin = false
		p.Wake()
	}
	b.awaitingPins = nil
}

// endChild notes the end of a child, and wakes the parent after its last open one.
func (b *Book) endChild(p *ledger.Partition, parent jobtable.Job, name string, child jobtable.Child, end jobtable.End) error {
	totals, err := TotalsOf(p, &parent)
	if err != nil {
		return err
	}
	if child.Outcome == jobtable.NoOutcome {
		totals.OpenChildren--
	}
	if totals.OpenChildren <= 0 {
		if parent, err = b.wake(p, parent); err != nil {
			return err
		}
	}
	child.End = end
	return set(p, &parent, totals, jobtable.Note{Kind: jobtable.ChildNote, Name: name, Value: child.Encode()})
}

// linkCursor goes through the links of a partition behind the classifying.
type linkCursor struct {
	offset  int64 // no link below it has to be checked
	isExact bool  // a link is there, unless the offset is ledger.Never
}

// MayHaveLinksBelow reports whether CheckLink has to look at the records below an offset, once they are classified.
func (b *Book) MayHaveLinksBelow(p *ledger.Partition, offset int64) bool {
	return b.of(p).links.offset < offset
}

// CheckLink reports the next child whose record has left the log before it was read.
func (b *Book) CheckLink(p *ledger.Partition) (worked bool, err error) {
	c := &b.of(p).links
	if c.offset >= p.Table.Next() {
		return false, nil
	}
	unread, err := p.FirstUnclassified()
	if err != nil || c.offset >= unread {
		return false, err
	}
	if !c.isExact {
		first, err := p.Table.FirstWithLink(c.offset)
		if err != nil {
			return false, err
		}
		*c = linkCursor{first, true}
		if first >= unread {
			return false, nil
		}
	}

	job, err := p.Table.Get(c.offset)
	if err != nil || job.Is(jobtable.NeverRead) {
		return false, err
	}
	if !job.Is(jobtable.IsChild) { // if it has ended as usual, its own report comes first
		p.Table.AddReport(c.offset, jobtable.End{Outcome: jobtable.WasRemoved})
		p.MarkUnsaved()
	}
	p.Queue.Spend(ledger.JobCost)
	*c = linkCursor{offset: c.offset + 1}
	return true, nil
}

// Child is what a job knows of one of its children.
type Child struct {
	Name         string
	ledger.Place // its topic is "" if the queue does not have that any more
	jobtable.End
}

// DescribeChild returns a child as its parent's note has it.
func DescribeChild(q *ledger.Queue, name string, c *jobtable.Child) Child {
	child := Child{Name: name, End: c.End}
	child.Partition = c.Place.Partition
	child.Offset = c.Place.Offset
	if p := q.PartitionAt(&c.Place); p != nil {
		child.Topic = p.TP.Topic
	}
	return child
}

// Child returns one of a job's children for its handler. An open one that the queue has forgotten, with its topic or after
// SetOffsets, counts as removed from now on.
func (b *Book) Child(p *ledger.Partition, parent jobtable.Job, name string) (_ Child, found bool, err error) {
	child, found, err := b.currentChild(p, &parent, name)
	if err == nil && child.Outcome == jobtable.Died {
		child, err = refreshChild(p, &parent, name, child)
	}
	if err != nil || !found {
		return Child{}, false, err
	}
	return DescribeChild(p.Queue, name, &child), true, nil
}

// knowsChild reports whether a report may still come from a place.
func knowsChild(q *ledger.Queue, at *jobtable.Place) (bool, error) {
	p := q.PartitionAt(at)
	if p == nil {
		return false, nil
	}
	if !p.IsUsable() {
		return true, nil
	}
	_, found, err := p.Table.Link(at.Offset)
	_, mayLag := p.Log.(ledger.CopiedLog)
	return found && (at.Offset < p.Bounds.End || mayLag), err
}

// maxAncestors bounds the reads for one job. Parents that are deeper come back in any order.
const maxAncestors = 100

// CountAncestors returns how many jobs are above the one at an offset.
func CountAncestors(p *ledger.Partition, offset int64) (n int, _ error) {
	for ; n < maxAncestors; n++ {
		p.Queue.Spend(ledger.JobCost)
		link, hasParent, err := p.Table.Link(offset)
		if !hasParent {
			return n, err
		}
		if p = p.Queue.PartitionAt(&link.Parent); p == nil || !p.IsUsable() {
			break
		}
		offset = link.Parent.Offset
	}
	return n, nil
}
