package ids

import (
	"bytes"

	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/queue/ledger"
	"github.com/runnelmq/runnel/internal/storage/jobtable"
)

// Work that has been undone may have to be done again, so DedupWindow must not keep its id. The job whose undos reverse the work has a
// note of the id, which goes wherever those undos go.

// noteIfUndoable notes the id of a child that has succeeded: in the child if that has undos, and in its parent if the parent's undos
// reverse it. After an error, the id stays for DedupWindow.
func noteIfUndoable(p *ledger.Partition, job *jobtable.Job, accepted int64) {
	note := jobtable.NewAcceptedIDNote(job.ID, accepted)
	if HasOwnUndos(p, job) {
		p.Table.SetNote(job.Offset, note)
	}
	if !IsUndoneByParent(p, job) {
		return
	}
	link, found, _ := p.Table.Link(job.Offset)
	above := p.Queue.PartitionAt(&link.Parent)
	if !found || above == nil || above.Load() != nil {
		return
	}
	if _, hasNotes, _ := above.Table.FindNoteTotals(link.Parent.Offset); hasNotes { // or else nothing would remove the note
		above.Table.SetNote(link.Parent.Offset, note)
		above.MarkUnsaved()
	}
}

// HasOwnUndos reports whether a job is a child that has undos. It returns false after an error.
func HasOwnUndos(p *ledger.Partition, job *jobtable.Job) bool {
	if !job.Is(jobtable.IsChild) || !job.Is(jobtable.HasNotes) || !p.Queue.MayHaveUndos() {
		return false
	}
	totals, _ := p.Table.NoteTotals(job.Offset)
	return totals.Undos > 0
}

// IsUndoneByParent reports whether a job is a child that its parent has started right after an undo. It returns false after an error.
func IsUndoneByParent(p *ledger.Partition, job *jobtable.Job) (isUndone bool) {
	if !job.Is(jobtable.IsChild) || !p.Queue.MayHaveUndos() {
		return false
	}
	if rec, ok := p.KnownRecordAt(job.Offset); ok {
		_, isUndone = rec.Header(kafka.HeaderUndone)
	}
	return isUndone
}

// ForgetAccepted frees the id of a jobtable.AcceptedIDNote, unless another job has had it since.
func (r *Registry) ForgetAccepted(n jobtable.Note) error {
	for owner, err := range r.ownersOf(n.Name) {
		if err != nil {
			return err
		}
		if owner.List == jobtable.AcceptedIDs && bytes.Equal(n.Value, jobtable.NewAcceptedIDNote(n.Name, owner.Time).Value) {
			return forget(owner.partition, n.Name, owner.Owner)
		}
	}
	return nil
}
