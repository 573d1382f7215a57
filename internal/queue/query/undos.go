package query

import (
	"cmp"
	"context"

	"github.com/runnelmq/runnel/internal/queue/ledger"
	"github.com/runnelmq/runnel/internal/storage/jobtable"
)

// HeldUndo is an undo that is not over, with the place of the job that has it. That job is open, dead, or being undone.
type HeldUndo struct {
	Job ledger.Place
	jobtable.Undo
}

// UndoCursor is the position at which a list of undos continues. The zero value is the beginning of the list.
type UndoCursor struct {
	Job  ledger.Place
	Note string // the least name of the next undo's note
}

// UndoPage is a part of the list of a queue's undos. It may be empty without being the last.
type UndoPage struct {
	Undos  []HeldUndo
	Next   UndoCursor
	IsLast bool
}

// maxUndoPageBytes ends a page of large records.
const maxUndoPageBytes = 1 << 20

// Undos returns the next undos of the queue, by the places of their jobs.
func (r *Reader) Undos(ctx context.Context, from UndoCursor) (page UndoPage, _ error) {
	partitions, err := r.PartitionsOf(ctx, &Filter{})
	if err != nil {
		return page, err
	}
	for _, p := range partitions {
		switch order := cmp.Or(cmp.Compare(p.TP.Topic, from.Job.Topic), cmp.Compare(p.TP.Partition, from.Job.Partition)); {
		case order < 0:
			continue
		case order > 0:
			from = UndoCursor{Job: p.Place(0)}
		}
		err := r.WithPartition(ctx, p.Place(0), func(p *ledger.Partition) (err error) {
			page, err = undosIn(p, from)
			return err
		})
		if err != nil || !page.IsLast {
			return page, err
		}
	}
	return UndoPage{IsLast: true}, nil
}

// undosIn is Undos for one partition. Its last page is empty.
func undosIn(p *ledger.Partition, from UndoCursor) (page UndoPage, _ error) {
	if mayHaveAny, err := p.Topic.Jobs.HasHadUndos(); !mayHaveAny {
		return UndoPage{IsLast: true}, err
	}
	page.Next = from
	next := &page.Next
	size := 0
	for reads := 0; reads < p.Queue.Limits.Chunk && size < maxUndoPageBytes; reads++ {
		offset, ok, err := p.Table.FirstJobWithNotes(next.Job.Offset)
		if !ok {
			page.IsLast = len(page.Undos) == 0
			return page, err
		}
		if offset != next.Job.Offset {
			*next = UndoCursor{Job: p.Place(offset)}
		}
		undo, ok, err := p.Table.NewestUndo(offset, next.Note)
		switch {
		case err != nil:
			return page, err
		case !ok:
			*next = UndoCursor{Job: p.Place(offset + 1)}
			continue
		}
		page.Undos = append(page.Undos, HeldUndo{next.Job, undo})
		next.Note = undo.NoteName() + "\x00"
		size += undo.Size()
	}
	return page, nil
}
