package notes

import (
	"bytes"
	"cmp"
	"fmt"

	"github.com/runnelmq/runnel/internal/client"
	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/queue/ledger"
	"github.com/runnelmq/runnel/internal/queue/timeline"
	"github.com/runnelmq/runnel/internal/storage/jobtable"
)

// NewChild is a record that is about to become a child.
type NewChild struct{ Name, Topic string }

// Save sets a handler's note within the limits, and gives the job further undos. It copies the value. After an error nothing has
// changed.
func Save(p *ledger.Partition, job *jobtable.Job, n *client.Note, worker string, undos []jobtable.Undo) error {
	totals, err := totalsWithin(p, job, jobtable.HandlerNote, n)
	if err == nil && len(undos) > 0 {
		err = checkUndos(p.Queue, n, undos, &totals)
	}
	if err != nil {
		return err
	}
	call, err := timeline.PrepareCall(p, job, n)
	if err := cmp.Or(err, mark(p, job)); err != nil {
		return err
	}

	p.Queue.Edits++
	noteProgress(&totals, n)
	call.Store(p, job.Offset, &totals, n, timeline.Saver{Worker: worker})
	for _, undo := range undos {
		undo.Order = timeline.NextOrder(p.Queue, &totals)
		p.Table.SetUndo(job.Offset, &undo)
		totals.Undos++
	}
	return Set(p, job, totals, jobtable.Note{Kind: jobtable.HandlerNote, Name: n.Name, Value: bytes.Clone(n.Value)})
}

// noteProgress records how far the handler has got, and in which build of the program.
func noteProgress(totals *jobtable.NoteTotals, n *client.Note) {
	totals.Reached = max(totals.Reached, n.Position)
	if n.Build != 0 {
		totals.Build = n.Build
		totals.Waivers &^= kafka.WaivesNewSteps
	}
}

// checkUndos counts the undos of a note towards the limits. Together they may be as large as the value of a step.
func checkUndos(q *ledger.Queue, n *client.Note, undos []jobtable.Undo, totals *jobtable.NoteTotals) error {
	const overhead = 100 // of a record in a batch of its own
	size := 0
	for _, undo := range undos {
		if err := q.CheckTopic(undo.Topic); err != nil {
			return err
		}
		size += overhead + undo.Size()
	}
	if size > MaxStepValue {
		return fmt.Errorf("%w: the records have %d bytes, the limit is %d", kafka.ErrRecordTooLarge, size, MaxStepValue)
	}
	totals.Bytes += int64(size)
	return checkTotals(totals, n)
}

// CheckSave returns an error unless a job can get a note together with further children.
func CheckSave(p *ledger.Partition, job *jobtable.Job, n *client.Note, children []NewChild) error {
	totals, err := totalsWith(p, job, jobtable.HandlerNote, n)
	if err == nil {
		err = checkChildren(p, job, children, &totals)
	}
	return cmp.Or(err, checkTotals(&totals, n))
}

// checkChildren returns an error unless a job can get these further children.
func checkChildren(p *ledger.Partition, parent *jobtable.Job, children []NewChild, totals *jobtable.NoteTotals) error {
	names := make(map[string]bool, len(children))
	for _, c := range children {
		if err := checkName("child", c.Name); err != nil {
			return err
		}
		if err := p.Queue.CheckTopic(c.Topic); err != nil {
			return fmt.Errorf("child %.100q: %w", c.Name, err)
		}
		isTaken := names[c.Name]
		if !isTaken && totals.Children > 0 {
			var err error
			if _, isTaken, err = Get(p, parent, jobtable.ChildNote, c.Name); err != nil {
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

// Link stores the link from the record at an offset to its parent. The record is about to become a child.
func (b *Book) Link(p *ledger.Partition, offset int64, link jobtable.Link) {
	p.Table.SetLink(offset, link)
	p.MarkUnsaved()
	if own := b.of(p); offset <= own.links.offset {
		own.links = linkCursor{offset, true}
	}
}

// LinkNextRound makes the record at round an indirect descendant of the job that has produced it. When that job finishes, it
// passes the round on to its own parent.
func (b *Book) LinkNextRound(p *ledger.Partition, job *jobtable.Job, round ledger.Key) error {
	totals, err := TotalsOf(p, job)
	if err != nil {
		return err
	}
	totals.Indirect++
	note := jobtable.Note{Kind: jobtable.IndirectNote, Name: jobtable.IndirectName(round.Partition.StoredPlace(round.Offset))}
	if err := Set(p, job, totals, note); err != nil {
		return err
	}
	b.Link(round.Partition, round.Offset, jobtable.Link{Parent: p.StoredPlace(job.Offset)})
	return nil
}

// ApplySave gives a job the note and the children of a voucher. n has what else is known of the note. After an error nothing has
// changed.
func ApplySave(p *ledger.Partition, job jobtable.Job, r *jobtable.Voucher, n client.Note, worker string) error {
	n.Name = r.Name
	n.Value = r.Value
	totals, totalsErr := totalsWith(p, &job, jobtable.HandlerNote, &n)
	call, err := timeline.PrepareCall(p, &job, &n)
	if err := cmp.Or(totalsErr, err); err != nil {
		return err
	}
	notes := []jobtable.Note{{Kind: jobtable.HandlerNote, Name: r.Name, Value: r.Value}}
	noteProgress(&totals, &n)
	hasChildren := totals.Children > 0
	for _, c := range r.Children {
		if hasChildren { // a concurrent call may have taken the name
			if _, isTaken, err := Get(p, &job, jobtable.ChildNote, c.Name); err != nil {
				return err
			} else if isTaken {
				continue
			}
		}
		child := jobtable.Child{Place: c.Place}
		notes = append(notes, jobtable.Note{Kind: jobtable.ChildNote, Name: c.Name, Value: child.Encode()})
		totals.Children++
		totals.OpenChildren++
	}
	if err := mark(p, &job); err != nil {
		return err
	}
	call.Store(p, job.Offset, &totals, &n, timeline.Saver{Worker: worker, HasChildren: len(r.Children) > 0})
	return Set(p, &job, totals, notes...)
}
