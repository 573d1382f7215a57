package notes

import (
	"cmp"
	"errors"
	"slices"

	"github.com/runnelmq/runnel/internal/base/sabotage"
	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/queue/ledger"
	"github.com/runnelmq/runnel/internal/queue/timeline"
	"github.com/runnelmq/runnel/internal/storage/jobtable"
)

// parent is the job that a report goes to. It may be finished, and still have its notes.
type parent struct {
	partition *ledger.Partition
	job       jobtable.Job
	note      jobtable.Note // the parent's note for the job of the report
}

// Orphan is a job that has succeeded, and whose parent may not take its undos any more.
type Orphan struct {
	ledger.Key
	Link jobtable.Link
	// IsKnown says that the parent still has a note for the orphan. HandsOver says that this note lets the orphan hand over its undos;
	// see jobtable.Note.HandsOverUndos.
	IsKnown, HandsOver bool
	// Parent is the parent job, if IsKnown. It is finished, or can never succeed.
	Parent jobtable.Job
}

// tellParent does one step of passing a report to the parent, and reports whether it is done. See depart for worked.
func (b *Book) tellParent(p *ledger.Partition, d *departure) (isTold, worked bool, err error) {
	q := p.Queue
	other := q.PartitionAt(&d.link.Parent)
	if other == nil {
		return b.judgeIfOrphan(p, d, nil)
	}
	// After a repair, the parent has its notes again only once its record has been read.
	offset := d.link.Parent.Offset
	if !other.IsUsable() || (offset < other.Bounds.End && !other.HasRead(offset)) { // the jobs of p must not wait for that
		p.WakeAt(q.Now.Elapsed + kafka.StorageBackoff.Longest.Milliseconds())
		return false, false, nil
	}

	at := p.StoredPlace(d.report.Entry.Offset)
	to, found, err := findParent(other, d.link, at)
	switch {
	case err != nil:
		return false, false, err
	case !found:
		if isTold, err = b.tellOfUnknown(p, other.Key(offset), d); !isTold {
			return false, false, err
		}
		return b.judgeIfOrphan(p, d, nil)
	}
	if mayGoOn, worked, err := b.judgeIfOrphan(p, d, &to); !mayGoOn {
		return false, worked, err
	}
	if isDone, err := passToParent(p, d, &to); !isDone {
		return false, true, err
	}
	err = b.noteEnd(&to, d.report.End)
	return err == nil, true, err
}

// judgeIfOrphan asks the endings to decide on the undos of a child that has succeeded, unless the parent may still succeed. to is nil if
// the parent has no note for the job. If mayGoOn is false, the caller has to process the report again later.
func (b *Book) judgeIfOrphan(p *ledger.Partition, d *departure, to *parent) (mayGoOn, worked bool, _ error) {
	o := Orphan{Key: p.Key(d.report.Entry.Offset), Link: *d.link}
	if to != nil {
		o.IsKnown = true
		o.HandsOver = to.note.HandsOverUndos()
		o.Parent = to.job
	}
	if d.report.Outcome != jobtable.Succeeded || !d.mayLeaveUndos() || (o.HandsOver && maySucceed(&o.Parent)) {
		return true, true, nil
	}
	isJudged, err := b.endings.JudgeOrphan(o)
	if errors.Is(err, ledger.ErrHistoryPending) {
		p.WakeAt(p.Queue.Now.Elapsed + kafka.StorageBackoff.First.Milliseconds())
		return false, false, nil
	}
	return !isJudged && err == nil, err == nil, err
}

// maySucceed reports whether a job may still succeed. That includes a dead job that can be revived.
func maySucceed(job *jobtable.Job) bool {
	return job.IsOpen() || job.MayStillSucceed() || (job.State.IsDead() && !job.Is(jobtable.Superseded))
}

// findParent returns the parent if it has a note for the job at a place.
func findParent(p *ledger.Partition, link *jobtable.Link, at jobtable.Place) (to parent, found bool, err error) {
	to = parent{partition: p, note: jobtable.Note{Kind: jobtable.ChildNote, Name: link.Name}}
	if link.Name == "" {
		to.note = jobtable.Note{Kind: jobtable.IndirectNote, Name: jobtable.IndirectName(at)}
	}
	if to.job, err = p.Table.GetSingle(link.Parent.Offset); err != nil {
		return to, false, err
	}
	if to.job.State == jobtable.Finished {
		to.job = jobtable.Job{Offset: link.Parent.Offset, Flags: jobtable.HasNotes}
		if _, hasNotes, err := p.Table.FindNoteTotals(to.job.Offset); !hasNotes { // the rest are being removed
			return to, false, err
		}
	}

	to.note.Value, found, err = Get(p, &to.job, to.note.Kind, to.note.Name)
	if !found || link.Name == "" {
		return to, found, err
	}
	child, err := jobtable.DecodeChild(to.note.Value)
	return to, child.Place == at, err
}

// tellOfUnknown handles the report of a job for which the parent has no note. The job may be an undo, or the parent's transaction may be
// about to add the note. In that case the report has to wait, and isTold is false.
func (b *Book) tellOfUnknown(p *ledger.Partition, parent ledger.Key, d *departure) (isTold bool, err error) {
	isTold = !b.leases.IsPinned(parent)
	if d.link.Name == "" {
		isTold, err = b.endings.NoteUndoJobEnd(parent, p.StoredPlace(d.report.Entry.Offset), d.report.End)
	}
	if !isTold && err == nil {
		ledger.Enlist(&b.awaitingPins, p, &b.of(p).awaitsPin)
	}
	return isTold, err
}

// noteEnd records the end of a child or an indirect descendant in the parent's notes.
func (b *Book) noteEnd(to *parent, end jobtable.End) error {
	p := to.partition
	if to.note.Kind == jobtable.IndirectNote {
		if end.Outcome != jobtable.Died {
			p.Table.RemoveNote(to.job.Offset, to.note.Kind, to.note.Name)
			p.MarkUnsaved()
		}
		return nil
	}

	child, _ := jobtable.DecodeChild(to.note.Value) // findParent has read it
	isRevived := child.Outcome == jobtable.Died && end.Outcome == jobtable.Succeeded
	switch {
	case to.job.State == jobtable.Finished: // only its timeline needs it
		child.End = end
		to.note.Value = child.Encode()
		p.Table.SetNote(to.job.Offset, to.note)
		p.MarkUnsaved()
	case child.Outcome == jobtable.NoOutcome || (isRevived && to.job.State.IsDead()):
		return b.endChild(p, to.job, to.note.Name, child, end)
	case isRevived:
		return keepSuccess(p, &to.job, to.note.Name, end)
	}
	return nil
}

// passToParent does one step of handing the parent what a finished job leaves: the descendants that have not ended, and the undos of a
// child that has succeeded. It reports whether nothing is left to hand over.
func passToParent(p *ledger.Partition, d *departure, to *parent) (isDone bool, _ error) {
	if !d.hasNotes || !d.totals.HasUndosOrDescendants() {
		return true, nil
	}
	totals, hasNotes, err := to.partition.Table.FindNoteTotals(to.job.Offset)
	if !hasNotes {
		return err == nil, err
	}

	// The undos come last, since the job may get further ones for as long as it has descendants.
	kinds := []jobtable.NoteKind{jobtable.ChildNote, jobtable.IndirectNote, jobtable.AcceptedIDNote, jobtable.UndoNote}
	for _, kind := range kinds[max(slices.Index(kinds, d.nextToPass.Kind), 0):] {
		if kind != d.nextToPass.Kind {
			d.nextToPass = jobtable.Note{Kind: kind}
		}
		// An indirect descendant may have ended and left new ones, perhaps before the cursor.
		if kind == jobtable.IndirectNote && d.indirect != d.totals.Indirect {
			d.indirect = d.totals.Indirect
			d.nextToPass.Name = ""
		}
		notes, err := notesToPass(p, d, to)
		if err != nil {
			return false, err
		}
		if len(notes) == 0 {
			continue
		}
		for _, n := range notes {
			p.Queue.Spend(ledger.JobCost)
			switch kind {
			case jobtable.UndoNote:
				err = handOverUndo(p, d, n, to, &totals)
			case jobtable.AcceptedIDNote:
				to.partition.Table.SetNote(to.job.Offset, n)
			default:
				err = handOverDescendant(p, d, n, to, &totals)
			}
			if err != nil {
				break
			}
			d.nextToPass.Name = n.Name + "\x00"
		}
		return false, cmp.Or(Set(to.partition, &to.job, totals), err)
	}
	return true, nil
}

// notesToPass returns the next notes that passToParent has to hand over, beginning at d.nextToPass.
func notesToPass(p *ledger.Partition, d *departure, to *parent) ([]jobtable.Note, error) {
	if d.nextToPass.Kind == jobtable.UndoNote || d.nextToPass.Kind == jobtable.AcceptedIDNote {
		if sabotage.On(sabotage.UndoNotHandedOver) {
			return nil, nil
		}
		if d.totals.Undos == 0 || !d.handsOverUndos(to) {
			return nil, nil
		}
	}
	return p.Table.Notes(d.report.Entry.Offset, d.nextToPass.Kind, d.nextToPass.Name, p.Queue.Limits.Chunk)
}

func (d *departure) handsOverUndos(to *parent) bool {
	return d.report.Outcome == jobtable.Succeeded && to.note.HandsOverUndos()
}

// handOverUndo moves the job's newest undo to the parent. The first call reserves positions in the parent for all of the job's undos, so
// that they keep their order.
func handOverUndo(p *ledger.Partition, d *departure, n jobtable.Note, to *parent, totals *jobtable.NoteTotals) error {
	undo, err := jobtable.DecodeUndo(n)
	if err != nil {
		return err
	}
	if d.totals.HandedOrder == 0 {
		totals.Order = timeline.NextOrder(p.Queue, totals) + d.totals.Undos
		d.totals.HandedOrder = totals.Order
	}
	undo.Order = d.totals.HandedOrder
	to.partition.Table.SetUndo(to.job.Offset, &undo)
	totals.Undos++

	d.totals.HandedOrder--
	d.totals.Undos = max(d.totals.Undos-1, 0)
	p.Table.RemoveNote(d.report.Entry.Offset, n.Kind, n.Name)
	p.Table.SetNoteTotals(d.report.Entry.Offset, d.totals)
	return nil
}

// handOverDescendant makes the job of a note an indirect descendant of the parent, unless it has ended.
func handOverDescendant(p *ledger.Partition, d *departure, n jobtable.Note, to *parent, totals *jobtable.NoteTotals) error {
	at, mayBeOpen, err := DescendantOf(n)
	other := p.Queue.PartitionAt(&at)
	if !mayBeOpen || other == nil || sabotage.On(sabotage.OrphanSpared) {
		return err
	}
	if err := other.Attach(); err != nil {
		return err
	}
	link, found, err := other.Table.Link(at.Offset)
	if !found || link.Parent != p.StoredPlace(d.report.Entry.Offset) {
		return err
	}
	own, err := other.Table.NoteTotals(at.Offset)
	if err != nil {
		return err
	}
	if own.HandedOrder != 0 { // the rest of its undos need places in its new parent
		own.HandedOrder = 0
		other.Table.SetNoteTotals(at.Offset, own)
	}
	other.Table.SetLink(at.Offset, jobtable.Link{Parent: d.link.Parent})
	other.MarkUnsaved()
	to.partition.Table.SetNote(to.job.Offset, jobtable.NewIndirectNote(at, n.HandsOverUndos() && d.handsOverUndos(to)))
	totals.Indirect++
	return nil
}

// DescendantOf returns the place in the note of a child or an indirect descendant. If mayBeOpen is false, that job is known to be
// finished.
func DescendantOf(n jobtable.Note) (at jobtable.Place, mayBeOpen bool, err error) {
	if n.Kind == jobtable.IndirectNote {
		at, err = jobtable.DecodeIndirect(n.Name)
		return at, err == nil, err
	}
	child, err := jobtable.DecodeChild(n.Value)
	return child.Place, err == nil && (child.Outcome == jobtable.NoOutcome || child.Outcome == jobtable.Died), err
}
