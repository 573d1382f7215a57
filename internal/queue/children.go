package queue

import (
	"context"
	"fmt"
	"iter"

	"github.com/runnelmq/runnel/internal/jobtable"
	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/meta"
)

// A parent has a note for each child, and each child has a link to its parent. The end of a child leaves a report in its
// table, and maintenance passes that on. All tables of a queue are stored together, so no crash loses a report or
// repeats it.
//
// A link is stored before its transaction is decided (pin.go), so it may lead to a parent that has no such child. A report
// counts only if the parent's note has the child's place.

func (p *partition) placeOf(offset int64) jobtable.Place {
	return jobtable.Place{Topic: p.id.Topic, Location: jobtable.Location{Partition: p.tp.Partition, Offset: offset}}
}

// partitionAt returns nil if the queue has no such partition any more.
func (q *Queue) partitionAt(at *jobtable.Place) *partition {
	for _, t := range q.topics {
		if t.id == meta.TopicID(at.Topic) && int(at.Partition) < len(t.partitions) {
			return t.partitions[at.Partition]
		}
	}
	return nil
}

// childOf returns what a job knows of a child.
func (p *partition) childOf(parent *jobtable.Job, name string) (_ jobtable.Child, found bool, err error) {
	value, found, err := p.noteOf(parent, jobtable.ChildNote, name)
	if !found {
		return jobtable.Child{}, false, err
	}
	child, err := jobtable.DecodeChild(value)
	return child, err == nil, err
}

// passOnReport does one step for the oldest report: it tells the parent, or removes notes.
func (p *partition) passOnReport() (worked bool, err error) {
	q := p.queue
	report, ok, err := p.table.FirstReport()
	if !ok {
		return false, err
	}
	offset := report.Entry.Offset
	isFinal := report.Outcome != jobtable.Died

	link, hasParent, err := p.table.Link(offset)
	if err != nil {
		return false, err
	}
	if hasParent {
		if isTold, err := p.tellParent(&link, &report); !isTold {
			return false, err
		}
	}
	q.spend(2 * jobCost)
	p.markUnsaved()
	if hasParent && isFinal {
		p.table.RemoveLink(offset)
	}
	if isFinal {
		if isDone, err := p.removeNotes(offset); !isDone {
			return err == nil, err
		}
	}
	p.table.RemoveReport(&report)
	return true, nil
}

// tellParent gives a report to the parent, if that wants it. Without isTold the partition is woken for another try.
func (p *partition) tellParent(link *jobtable.Link, report *jobtable.Report) (isTold bool, err error) {
	q := p.queue
	other := q.partitionAt(&link.Parent)
	if other == nil {
		return true, nil
	}
	// After a repair, the parent has its notes again only once its record has been read.
	offset := link.Parent.Offset
	if !other.isUsable() || offset < other.bounds.End && !other.hasRead(offset) { // the jobs of p must not wait for that
		p.wakeAt(q.now.elapsed + kafka.StorageBackoff.Longest.Milliseconds())
		return false, nil
	}
	parent, err := other.table.GetSingle(offset)
	if err != nil {
		return false, err
	}
	child, found, err := other.childOf(&parent, link.Name)
	if err != nil {
		return false, err
	}

	if !found || child.Place != p.placeOf(report.Entry.Offset) {
		if l := q.leases[leaseKey{other, offset}]; !found && l != nil && l.pins > 0 {
			p.enlist(&q.awaitingPins, &p.awaitsPin) // the note may be about to come
			return false, nil
		}
		return true, nil
	}
	isRevived := child.Outcome == jobtable.Died && report.Outcome == jobtable.Succeeded
	switch {
	case child.Outcome == jobtable.NoOutcome || isRevived && parent.State.IsDead():
		err = other.endChild(parent, link.Name, child, report.End)
	case isRevived:
		err = other.keepSuccess(&parent, link.Name, report.End)
	}
	return err == nil, err
}

// endChild notes the end of a child, and wakes the parent after its last open one.
func (p *partition) endChild(parent jobtable.Job, name string, child jobtable.Child, end jobtable.End) error {
	totals, err := p.totalsOf(&parent)
	if err != nil {
		return err
	}
	if child.Outcome == jobtable.NoOutcome {
		totals.OpenChildren--
	}
	if totals.OpenChildren <= 0 {
		if parent, err = p.wakeJob(parent); err != nil {
			return err
		}
	}
	child.End = end
	return p.setNotes(&parent, totals, jobtable.Note{Kind: jobtable.ChildNote, Name: name, Value: child.Encode()})
}

// linkCursor goes through the links of a partition behind the classifying.
type linkCursor struct {
	offset  int64 // no link below it has to be checked
	isExact bool  // a link is there, unless the offset is never
}

// checkLink reports the next child whose record has left the log before it was read.
func (p *partition) checkLink() (worked bool, err error) {
	c := &p.links
	if c.offset >= p.table.Next() {
		return false, nil
	}
	unread, err := p.firstUnclassified()
	if err != nil || c.offset >= unread {
		return false, err
	}
	if !c.isExact {
		first, err := p.table.FirstWithLink(c.offset)
		if err != nil {
			return false, err
		}
		*c = linkCursor{first, true}
		if first >= unread {
			return false, nil
		}
	}

	job, err := p.table.Get(c.offset)
	if err != nil || job.Is(jobtable.NeverRead) {
		return false, err
	}
	if !job.Is(jobtable.IsChild) { // if it has ended as usual, its own report comes first
		p.table.AddReport(c.offset, jobtable.End{Outcome: jobtable.WasRemoved})
		p.markUnsaved()
	}
	p.queue.spend(jobCost)
	*c = linkCursor{offset: c.offset + 1}
	return true, nil
}

// Child is what a job knows of one of its children.
type Child struct {
	Name  string
	Place // its topic is "" if the queue does not have that any more
	jobtable.End
}

func (q *Queue) describeChild(name string, c *jobtable.Child) Child {
	child := Child{Name: name, End: c.End}
	child.Partition = c.Place.Partition
	child.Offset = c.Place.Offset
	if p := q.partitionAt(&c.Place); p != nil {
		child.Topic = p.tp.Topic
	}
	return child
}

// Child returns one of the job's children. An open one that the queue has forgotten, with its topic or after
// SetOffsets, counts as removed from now on. Errors: kafka.ErrLeaseLost, ErrClosed.
func (l *Lease) Child(name string) (_ Child, found bool, err error) {
	if err := l.lock(); err != nil {
		return Child{}, false, err
	}
	q := l.Queue()
	defer q.unlockAndSave()
	job := l.job
	child, found, err := l.partition.currentChild(&job, name)
	if err == nil && child.Outcome == jobtable.Died {
		child, err = l.partition.refreshChild(&job, name, child)
	}
	if err != nil || !found {
		return Child{}, false, err
	}
	return q.describeChild(name, &child), true, nil
}

// knowsChild reports whether a report may still come from a place.
func (q *Queue) knowsChild(at *jobtable.Place) (bool, error) {
	p := q.partitionAt(at)
	if p == nil {
		return false, nil
	}
	if !p.isUsable() {
		return true, nil
	}
	_, found, err := p.table.Link(at.Offset)
	_, mayLag := p.log.(CopiedLog)
	return found && (at.Offset < p.bounds.End || mayLag), err
}

// Children is Notes for the children of a job.
func (q *Queue) Children(ctx context.Context, parent Place, first string) iter.Seq2[Child, error] {
	return func(yield func(Child, error) bool) {
		for n, err := range q.Notes(ctx, parent, jobtable.ChildNote, first) {
			var stored jobtable.Child
			if err == nil {
				stored, err = jobtable.DecodeChild(n.Value)
			}
			q.mu.Lock()
			child := q.describeChild(n.Name, &stored)
			q.mu.Unlock()
			if !yield(child, err) {
				return
			}
		}
	}
}

// checkChildren returns an error unless a job can get these further children.
func (p *partition) checkChildren(parent *jobtable.Job, children []NewChild, totals *jobtable.NoteTotals) error {
	names := make(map[string]bool, len(children))
	for _, c := range children {
		if err := checkName("child", c.Name); err != nil {
			return err
		}
		if err := p.queue.checkTopic(c.Topic); err != nil {
			return fmt.Errorf("child %.100q: %w", c.Name, err)
		}
		isTaken := names[c.Name]
		if !isTaken && totals.Children > 0 {
			var err error
			if _, isTaken, err = p.noteOf(parent, jobtable.ChildNote, c.Name); err != nil {
				return err
			}
		}
		if isTaken {
			return fmt.Errorf("%w: the job has a child %.100q already", kafka.ErrInvalidRecord, c.Name)
		}
		names[c.Name] = true
	}
	totals.Children += int64(len(children))
	return nil
}
