package notes

import (
	"github.com/runnelmq/runnel/internal/queue/ledger"
	"github.com/runnelmq/runnel/internal/storage/jobtable"
)

// A parent has a note for each child, and each child has a link to its parent. When a child ends, it leaves a report in its table, and
// maintenance passes the report on to the parent. All tables of a queue are stored together, so no crash loses a report or repeats it.
//
// A link is stored before its transaction is decided, so it may lead to a parent that has no such child. A report counts only if the
// parent's note has the child's place.
//
// The other descendants of a job are indirect: the next rounds of its children, and the jobs that its children have left running. An
// indirect descendant has a link and a note too, so that the job can cancel it. One that was once a child hands over its undos, but a
// next round does not.

// childOf returns what a job knows of a child.
func childOf(p *ledger.Partition, parent *jobtable.Job, name string) (_ jobtable.Child, found bool, err error) {
	value, found, err := Get(p, parent, jobtable.ChildNote, name)
	if !found {
		return jobtable.Child{}, false, err
	}
	child, err := jobtable.DecodeChild(value)
	return child, err == nil, err
}

// NotePinChange wakes the partitions with a report that waits for a transaction of the parent, so that they retry the report.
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
		if parent, err = b.Wake(p, parent); err != nil {
			return err
		}
	}
	child.End = end
	return Set(p, &parent, totals, jobtable.Note{Kind: jobtable.ChildNote, Name: name, Value: child.Encode()})
}

// linkCursor is the position of CheckLink among the links of a partition. It visits only offsets that have been classified.
type linkCursor struct {
	offset  int64 // no link below it has to be checked
	isExact bool  // a link is there, unless the offset is ledger.Never
}

// MayHaveLinksBelow reports whether CheckLink has to look at the records below an offset, once they are classified.
func (b *Book) MayHaveLinksBelow(p *ledger.Partition, offset int64) bool {
	return b.of(p).links.offset < offset
}

// CheckLink checks the next link. If the child's record left the log before the queue read it, CheckLink reports the child as removed.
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
	_, hasEnding, err := p.Table.Ending(c.offset)
	if err != nil {
		return false, err
	}
	if !job.Is(jobtable.IsChild) && !hasEnding { // if it has ended as usual, its own report comes first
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
	return Child{Name: name, Place: q.NamedPlace(&c.Place), End: c.End}
}

// Child returns one of a job's children for the job's handler. If the queue has forgotten an open child, because its topic is gone or
// after SetOffsets, the child counts as removed from now on.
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

// maxAncestors bounds the reads of CountAncestors. Dead parents that are deeper than this are revived in any order.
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
