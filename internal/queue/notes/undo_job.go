package notes

import (
	"slices"

	"github.com/runnelmq/runnel/internal/queue/ledger"
	"github.com/runnelmq/runnel/internal/storage/jobtable"
)

// MaxDepth ends a walk up the links of a job, in case a repair has left links that form a cycle.
const MaxDepth = 10_000

// Ancestor is a job above another.
type Ancestor struct {
	ledger.Key
	// IsBeingUndone says that the job below it is one of its undos, and no descendant.
	IsBeingUndone bool
}

// ParentOf returns the job to which a job is linked, with its table loaded. found is false if there is none.
func ParentOf(job ledger.Key) (_ Ancestor, found bool, _ error) {
	link, found, err := job.Partition.Table.Link(job.Offset)
	p := job.Partition.Queue.PartitionAt(&link.Parent)
	if !found || p == nil {
		return Ancestor{}, false, err
	}
	if err := p.Load(); err != nil {
		return Ancestor{}, false, err
	}
	parent := Ancestor{Key: p.Key(link.Parent.Offset)}
	if link.Name != "" {
		return parent, true, nil
	}

	name := jobtable.IndirectName(job.Partition.StoredPlace(job.Offset))
	_, isIndirect, err := p.Table.Note(parent.Offset, jobtable.IndirectNote, name)
	if !isIndirect && err == nil {
		_, parent.IsBeingUndone, err = p.Table.Ending(parent.Offset)
	}
	if !isIndirect && !parent.IsBeingUndone && err == nil {
		parent.IsBeingUndone, err = wasHeld(job)
	}
	return parent, err == nil, err
}

// wasHeld reports whether a job has been a held undo, which outlasts the ending that has enqueued it.
func wasHeld(job ledger.Key) (bool, error) {
	const firstEvents = 50 // these are never overwritten
	events, err := job.Partition.Table.Notes(job.Offset, jobtable.SlotNote, "", firstEvents)
	return slices.ContainsFunc(events, func(n jobtable.Note) bool {
		e, _ := jobtable.DecodeEvent(n.Value)
		return e.Kind == jobtable.EventChange && e.Outcome == jobtable.OutcomeHeld
	}), err
}

// IsUndo reports whether a job is an undo, or a descendant of one.
func IsUndo(p *ledger.Partition, job *jobtable.Job) (bool, error) {
	if !job.Is(jobtable.IsChild) || !p.Queue.MayHaveUndos() {
		return false, nil
	}
	at := p.Key(job.Offset)
	for range MaxDepth {
		parent, found, err := ParentOf(at)
		if !found || parent.IsBeingUndone {
			return found, err
		}
		at = parent.Key
	}
	return false, nil
}
