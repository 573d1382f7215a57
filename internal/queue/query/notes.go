package query

import (
	"context"
	"errors"
	"iter"

	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/queue/ledger"
	"github.com/runnelmq/runnel/internal/queue/notes"
	"github.com/runnelmq/runnel/internal/storage/jobtable"
)

// NoteTotals counts the notes and children of the job at a place. Errors: kafka.ErrUnknownJob for a place outside the queue.
func (r *Reader) NoteTotals(ctx context.Context, at ledger.Place) (totals jobtable.NoteTotals, err error) {
	err = r.WithPartition(ctx, at, func(p *ledger.Partition) error {
		job, err := p.Table.GetSingle(at.Offset)
		if err == nil {
			totals, err = notes.TotalsOf(p, &job)
		}
		return err
	})
	return totals, err
}

// Notes yields the notes of one kind that the job at a place has, by name from first on. A job that is finished has none.
// No lock is held during the loop's body.
func (r *Reader) Notes(ctx context.Context, at ledger.Place, kind jobtable.NoteKind, first string) iter.Seq2[jobtable.Note, error] {
	return func(yield func(jobtable.Note, error) bool) {
		for from := first; ; {
			var chunk []jobtable.Note
			err := r.WithPartition(ctx, at, func(p *ledger.Partition) error {
				job, err := p.Table.GetSingle(at.Offset)
				if job.Is(jobtable.HasNotes) {
					chunk, err = p.Table.Notes(at.Offset, kind, from, r.queue.Limits.Chunk)
				}
				return err
			})
			if err != nil && !errors.Is(err, kafka.ErrUnknownJob) {
				yield(jobtable.Note{}, err)
			}
			if err != nil || len(chunk) == 0 {
				return
			}
			for _, n := range chunk {
				if !yield(n, nil) {
					return
				}
			}
			from = chunk[len(chunk)-1].Name + "\x00"
		}
	}
}

// Children yields the children of a job, by name from first on. See Notes.
func (r *Reader) Children(ctx context.Context, parent ledger.Place, first string) iter.Seq2[notes.Child, error] {
	q := r.queue
	return func(yield func(notes.Child, error) bool) {
		for n, err := range r.Notes(ctx, parent, jobtable.ChildNote, first) {
			var stored jobtable.Child
			if err == nil {
				stored, err = jobtable.DecodeChild(n.Value)
			}
			q.Mu.Lock()
			child := notes.DescribeChild(q, n.Name, &stored)
			q.Mu.Unlock()
			if !yield(child, err) {
				return
			}
		}
	}
}

// Note returns one of the handler's notes of the open or dead job with an id. Errors: kafka.ErrUnknownJob.
func (r *Reader) Note(ctx context.Context, id, name string) (value []byte, found bool, err error) {
	err = r.WithJob(ctx, id, func(p *ledger.Partition, job jobtable.Job) (err error) {
		value, found, err = notes.Get(p, &job, jobtable.HandlerNote, name)
		return err
	})
	return value, found, err
}
