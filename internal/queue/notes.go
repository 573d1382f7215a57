package queue

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"iter"
	"strings"

	"github.com/runnelmq/runnel/internal/client"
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

	// MaxStepValue takes the place of MaxValue for the note of a step; see client.Note.
	MaxStepValue = 1 << 20
	// stepAllowance multiplies the limits of a job for such a note. Its handler checks them before the step, and a step that has
	// run must not be refused because others have run beside it.
	stepAllowance = 2
)

func checkValue(what string, value []byte, limit int) error {
	if len(value) > limit {
		return fmt.Errorf("%w: %s has %d bytes, the limit is %d", kafka.ErrRecordTooLarge, what, len(value), limit)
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

func checkNote(what string, n *client.Note) error {
	limit := MaxValue
	if n.Position > 0 {
		limit = MaxStepValue
	}
	if err := checkName(what, n.Name); err != nil || len(n.Value) <= limit {
		return err
	}
	return checkValue(fmt.Sprintf("the %s %.100q", what, n.Name), n.Value, limit)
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

func checkTotals(totals *jobtable.NoteTotals, n *client.Note) error {
	allowance := int64(1)
	if n.Position > 0 {
		allowance = stepAllowance
	}
	switch {
	case totals.Notes > allowance*MaxNotes:
		return fmt.Errorf("%w: with %.100q the job would have more than %d notes", kafka.ErrRecordTooLarge, n.Name, MaxNotes)
	case totals.Bytes > allowance*MaxNoteBytes:
		return fmt.Errorf("%w: with %.100q the notes of the job would have more than %d bytes", kafka.ErrRecordTooLarge, n.Name,
			MaxNoteBytes)
	case totals.Children > MaxChildren:
		return fmt.Errorf("%w: the job would have more than %d children", kafka.ErrRecordTooLarge, MaxChildren)
	}
	return nil
}

// addNote sets a note within the limits. It copies the value. After an error nothing has changed.
func (p *partition) addNote(job *jobtable.Job, kind jobtable.NoteKind, n *client.Note) error {
	if p.queue.space() == SpaceExhausted { // the rest is for the store itself
		return fmt.Errorf("%w: there is no room for the note %.100q", kafka.ErrDiskFull, n.Name)
	}
	note := jobtable.Note{Kind: kind, Name: n.Name, Value: bytes.Clone(n.Value)}
	totals, err := p.totalsWith(job, &note)
	if err := cmp.Or(err, checkTotals(&totals, n)); err != nil {
		return err
	}
	totals.Reached = max(totals.Reached, n.Position)
	p.queue.edits++
	return p.setNotes(job, totals, note)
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
func (l *Lease) Save(n client.Note) (*Commit, error) {
	if err := checkNote("note", &n); err != nil {
		return nil, err
	}
	q := l.Queue()
	if err := l.lockForChange(); err != nil {
		return nil, err
	}
	defer q.unlock()
	job := l.job
	err := l.partition.addNote(&job, jobtable.HandlerNote, &n)
	if n.Position > 0 {
		l.hasSettledDoubt = l.hasSettledDoubt || n.SettlesDoubt && err == nil
		l.hasLostStep = err != nil
	}
	if err != nil {
		return nil, err
	}
	if sabotage.On(sabotage.NoteNotSynced) {
		done := &Commit{done: make(chan struct{})}
		close(done.done)
		return done, nil
	}
	return q.commitWithin(0), nil
}

// Note returns a copy of one of the job's notes. A signal counts as read from now on. Errors: kafka.ErrLeaseLost, ErrClosed.
func (l *Lease) Note(name string) (value []byte, found bool, err error) {
	if err := l.lock(); err != nil {
		return nil, false, err
	}
	defer l.Queue().unlock()
	value, found, facts, err := l.recall(name)
	if facts != nil && !facts.WasRead {
		facts.WasRead = true
		l.partition.table.SetSignalFacts(l.Offset, *facts)
		l.partition.markUnsaved()
	}
	return value, found, err
}

// Recall returns copies of some notes, and what a workflow has to know of its job. Errors: kafka.ErrLeaseLost, ErrClosed.
func (l *Lease) Recall(names []string) (client.Memory, error) {
	if err := l.lock(); err != nil {
		return client.Memory{}, err
	}
	defer l.Queue().unlock()
	totals, err := l.partition.totalsOf(&l.job)
	if err != nil {
		return client.Memory{}, err
	}

	m := client.Memory{
		Notes: make([]client.RecalledNote, len(names)), Count: totals.Notes, Bytes: totals.Bytes,
		Reached: totals.Reached, RevivedAt: totals.RevivedAt, HurriedAt: totals.HurriedAt,
		WasInterrupted: l.job.Is(jobtable.Interrupted),
	}
	for i, name := range names {
		value, found, facts, err := l.recall(name)
		if err != nil {
			return client.Memory{}, err
		}
		m.Notes[i] = client.Recalled(value, found)
		if facts != nil {
			m.Notes[i].Time = facts.Time
		}
	}
	return m, nil
}

// recall reads a note by the name that a handler has for it. The facts are nil unless it is a signal that has some.
func (l *Lease) recall(name string) (value []byte, found bool, _ *jobtable.SignalFacts, err error) {
	p := l.partition
	l.hasReadNotes = true
	signal, isSignal := strings.CutPrefix(name, kafka.SignalPrefix)
	if !isSignal {
		value, found, err = p.noteOf(&l.job, jobtable.HandlerNote, name)
		return value, found, nil, err
	}

	if value, found, err = p.noteOf(&l.job, jobtable.SignalNote, signal); !found {
		return nil, false, nil, err
	}
	facts, hasFacts, err := p.table.SignalFacts(l.Offset, signal)
	if !hasFacts {
		return value, err == nil, nil, err
	}
	return value, true, &facts, nil
}

// Signal durably gives the job with an id a note, unless it has a signal of that name, and wakes it.
// Errors: kafka.ErrUnknownJob; ErrInvalidRecord and ErrRecordTooLarge for the limits.
func (q *Queue) Signal(ctx context.Context, id, name string, value []byte) error {
	if q.readOnly {
		return kafka.ErrReadOnly
	}
	signal := client.Note{Name: name, Value: value}
	if err := checkNote("signal", &signal); err != nil {
		return err
	}

	err := q.withJob(ctx, id, func(p *partition, job jobtable.Job) error {
		if first, found, err := p.noteOf(&job, jobtable.SignalNote, name); found || err != nil {
			if found && !bytes.Equal(first, value) {
				q.logSecondSignal(id, name)
			}
			return err
		}
		// Waking comes first: it does no harm if the note fails, and no commit falls between the two.
		job, err := p.wakeJob(job)
		if err == nil {
			err = p.addNote(&job, jobtable.SignalNote, &signal)
		}
		if err == nil {
			p.table.SetSignalFacts(job.Offset, jobtable.SignalFacts{Name: name, Time: q.now.wall, JobID: id})
		}
		return err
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
	next, unread, err := p.table.RemoveNotes(offset, p.nextNote, q.limits.Chunk)
	q.logUnreadSignals(unread)
	p.nextNote = next
	if p.nextNote != "" {
		q.spend(q.limits.Chunk * jobCost)
	}
	return p.nextNote == "" && err == nil, err
}
