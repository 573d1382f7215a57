package queue

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"iter"

	"github.com/runnelmq/runnel/internal/jobtable"
	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/meta"
	"github.com/runnelmq/runnel/internal/sabotage"
)

// A note is a named value that stays with a job until that is finished. Handlers set notes for their steps. A signal is a
// note from outside, and children.go keeps a note for each child.

// The limits of notes and results.
const (
	MaxValue     = 64 << 10 // bytes of a note or a result
	MaxNoteName  = 1024     // bytes
	MaxNotes     = 10_000   // of a job's handler and its signals
	MaxNoteBytes = 16 << 20 // of their names and values
	MaxChildren  = 100_000  // of a job
)

func checkValue(what string, value []byte) error {
	if len(value) > MaxValue {
		return fmt.Errorf("%w: %s has %d bytes, the limit is %d", kafka.ErrRecordTooLarge, what, len(value), MaxValue)
	}
	return nil
}

func checkName(what, name string) error {
	if name == "" || len(name) > MaxNoteName {
		return fmt.Errorf("%w: the name of a %s has %d bytes, and needs 1 to %d", kafka.ErrInvalidRecord, what, len(name),
			MaxNoteName)
	}
	return nil
}

func checkNote(what, name string, value []byte) error {
	if err := checkName(what, name); err != nil || len(value) <= MaxValue {
		return err
	}
	return checkValue(fmt.Sprintf("the %s %.100q", what, name), value)
}

// noteOf is Table.Note, without a read for a job that has no notes.
func (p *partition) noteOf(job *jobtable.Job, kind jobtable.NoteKind, name string) (_ []byte, found bool, _ error) {
	if !job.Is(jobtable.HasNotes) {
		return nil, false, nil
	}
	return p.table.Note(job.Offset, kind, name)
}

func (p *partition) totalsOf(job *jobtable.Job) (jobtable.NoteTotals, error) {
	if !job.Is(jobtable.HasNotes) {
		return jobtable.NoteTotals{}, nil
	}
	return p.table.NoteTotals(job.Offset)
}

// totalsWith returns the totals that a job would have with a note.
func (p *partition) totalsWith(job *jobtable.Job, n *jobtable.Note) (totals jobtable.NoteTotals, _ error) {
	totals, totalsErr := p.totalsOf(job)
	old, found, err := p.noteOf(job, n.Kind, n.Name)
	if !found {
		totals.Notes++
		totals.Bytes += int64(len(n.Name))
	}
	totals.Bytes += int64(len(n.Value) - len(old))
	return totals, cmp.Or(totalsErr, err)
}

func checkTotals(totals *jobtable.NoteTotals, name string) error {
	switch {
	case totals.Notes > MaxNotes:
		return fmt.Errorf("%w: with %.100q the job would have more than %d notes", kafka.ErrRecordTooLarge, name, MaxNotes)
	case totals.Bytes > MaxNoteBytes:
		return fmt.Errorf("%w: with %.100q the notes of the job would have more than %d bytes", kafka.ErrRecordTooLarge, name,
			MaxNoteBytes)
	case totals.Children > MaxChildren:
		return fmt.Errorf("%w: the job would have more than %d children", kafka.ErrRecordTooLarge, MaxChildren)
	}
	return nil
}

// addNote sets a note within the limits. It keeps the value. After an error nothing has changed.
func (p *partition) addNote(job *jobtable.Job, n jobtable.Note) error {
	if p.queue.space() == SpaceExhausted { // the rest is for the store itself
		return fmt.Errorf("%w: there is no room for the note %.100q", kafka.ErrDiskFull, n.Name)
	}
	totals, err := p.totalsWith(job, &n)
	if err := cmp.Or(err, checkTotals(&totals, n.Name)); err != nil {
		return err
	}
	p.queue.edits++
	return p.setNotes(job, totals, n)
}

// setNotes stores notes with the totals that include them. After an error nothing has changed.
func (p *partition) setNotes(job *jobtable.Job, totals jobtable.NoteTotals, notes ...jobtable.Note) error {
	if !job.Is(jobtable.HasNotes) {
		changed, err := p.apply(*job, *job, event{kind: noted})
		if err != nil {
			return err
		}
		*job = changed
	}
	for _, n := range notes {
		p.table.SetNote(job.Offset, n)
	}
	p.table.SetNoteTotals(job.Offset, totals)
	p.markUnsaved()
	return nil
}

// Save sets a note of the job, and returns the commit that stores it, which starts at once. It copies the value.
// Errors: kafka.ErrLeaseLost, ErrClosed; ErrInvalidRecord and ErrRecordTooLarge for the limits.
func (l *Lease) Save(name string, value []byte) (*Commit, error) {
	if err := checkNote("note", name, value); err != nil {
		return nil, err
	}
	q := l.Queue()
	if err := l.lockForChange(); err != nil {
		return nil, err
	}
	defer q.unlock()
	job := l.job
	if err := l.partition.addNote(&job, jobtable.Note{Kind: jobtable.HandlerNote, Name: name, Value: bytes.Clone(value)}); err != nil {
		return nil, err
	}
	if sabotage.On(sabotage.NoteNotSynced) {
		done := &Commit{done: make(chan struct{})}
		close(done.done)
		return done, nil
	}
	return q.commitWithin(0), nil
}

// Note returns a copy of one of the job's notes. Errors: kafka.ErrLeaseLost, ErrClosed.
func (l *Lease) Note(kind jobtable.NoteKind, name string) (value []byte, found bool, err error) {
	if err := l.lock(); err != nil {
		return nil, false, err
	}
	defer l.Queue().unlock()
	return l.partition.noteOf(&l.job, kind, name)
}

// Signal durably gives the job with an id a note, unless it has a signal of that name, and wakes it.
// Errors: kafka.ErrUnknownJob; ErrInvalidRecord and ErrRecordTooLarge for the limits.
func (q *Queue) Signal(ctx context.Context, id, name string, value []byte) error {
	if q.readOnly {
		return kafka.ErrReadOnly
	}
	if err := checkNote("signal", name, value); err != nil {
		return err
	}
	err := q.withJob(ctx, id, func(p *partition, job jobtable.Job) error {
		if _, found, err := p.noteOf(&job, jobtable.SignalNote, name); found || err != nil {
			return err
		}
		// Waking comes first: it does no harm if the note fails, and no commit falls between the two.
		job, err := p.wakeJob(job)
		if err != nil {
			return err
		}
		return p.addNote(&job, jobtable.Note{Kind: jobtable.SignalNote, Name: name, Value: bytes.Clone(value)})
	})
	if err != nil {
		return err
	}
	return q.Flush(ctx)
}

// wakeJob ends the suspension of a job, or voids the one with which its handler is about to return.
func (p *partition) wakeJob(job jobtable.Job) (jobtable.Job, error) {
	if l := p.queue.leases[leaseKey{p, job.Offset}]; l != nil {
		l.isWoken = true
		if sabotage.On(sabotage.SignalMissed) {
			l.isWoken = false
		}
	}
	if job.Is(jobtable.Numbered) { // its attempt may end in the next process
		return p.apply(job, job, event{kind: wokenInWork})
	}
	if !job.Is(jobtable.Suspended) {
		return job, nil
	}
	p.queue.wake()
	return p.apply(job, job, event{kind: woken})
}

// PlaceOf returns where the job with an id is, if that is open or dead. Errors: kafka.ErrUnknownJob.
func (q *Queue) PlaceOf(ctx context.Context, id string) (at Place, err error) {
	err = q.withJob(ctx, id, func(p *partition, job jobtable.Job) error {
		at = Place{p.tp, job.Offset}
		return nil
	})
	return at, err
}

// Note returns a copy of one note of the job at a place. Errors: kafka.ErrUnknownJob for a place outside the queue.
func (q *Queue) Note(ctx context.Context, at Place, kind jobtable.NoteKind, name string) (value []byte, found bool, err error) {
	err = q.withPartition(ctx, at, func(p *partition) error {
		job, err := p.table.GetSingle(at.Offset)
		if err == nil {
			value, found, err = p.noteOf(&job, kind, name)
		}
		return err
	})
	return value, found, err
}

// NoteTotals counts the notes and children of the job at a place. Errors: as for Note.
func (q *Queue) NoteTotals(ctx context.Context, at Place) (totals jobtable.NoteTotals, err error) {
	err = q.withPartition(ctx, at, func(p *partition) error {
		job, err := p.table.GetSingle(at.Offset)
		if err == nil {
			totals, err = p.totalsOf(&job)
		}
		return err
	})
	return totals, err
}

// Notes yields the notes of one kind that the job at a place has, by name from first on. A job that is finished has none.
// No lock is held during the loop's body.
func (q *Queue) Notes(ctx context.Context, at Place, kind jobtable.NoteKind, first string) iter.Seq2[jobtable.Note, error] {
	return func(yield func(jobtable.Note, error) bool) {
		for from := first; ; {
			var notes []jobtable.Note
			err := q.withPartition(ctx, at, func(p *partition) error {
				job, err := p.table.GetSingle(at.Offset)
				if job.Is(jobtable.HasNotes) {
					notes, err = p.table.Notes(at.Offset, kind, from, q.limits.Chunk)
				}
				return err
			})
			if err != nil && !errors.Is(err, kafka.ErrUnknownJob) {
				yield(jobtable.Note{}, err)
			}
			if err != nil || len(notes) == 0 {
				return
			}
			for _, n := range notes {
				if !yield(n, nil) {
					return
				}
			}
			from = notes[len(notes)-1].Name + "\x00"
		}
	}
}

// hasKeptNotes reports whether a record that is being classified has notes already. It does after a repair has dropped
// the table.
func (p *partition) hasKeptNotes(offset int64) (bool, error) {
	if p.withoutNotes.From <= offset && offset < p.withoutNotes.To {
		return false, nil
	}
	first, err := p.table.FirstWithNotes(offset)
	if err != nil {
		return false, err
	}
	p.withoutNotes = meta.Range{From: offset, To: first}
	return first == offset, nil
}

// removeNotes removes some notes of a job that is finished, and reports whether none is left.
func (p *partition) removeNotes(offset int64) (isDone bool, err error) {
	if job, err := p.table.GetSingle(offset); err != nil || job.State != jobtable.Finished {
		return err == nil, err // the log has lost its end, and this is another job
	}
	q := p.queue
	p.nextNote, err = p.table.RemoveNotes(offset, p.nextNote, q.limits.Chunk)
	if p.nextNote != "" {
		q.spend(q.limits.Chunk * jobCost)
	}
	return p.nextNote == "" && err == nil, err
}
