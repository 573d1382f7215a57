package lease

import (
	"errors"
	"fmt"

	"github.com/runnelmq/runnel/internal/client"
	"github.com/runnelmq/runnel/internal/jobtable"
	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/queue/ledger"
	"github.com/runnelmq/runnel/internal/queue/notes"
	"github.com/runnelmq/runnel/internal/sabotage"
)

// lock takes the queue's lock if the lease holds. Errors: kafka.ErrLeaseLost, ErrClosed.
func (l *Lease) lock() error {
	q := l.queue()
	q.Mu.Lock()
	q.Begin()
	err := l.set.check(l, q.Now.Time)
	switch {
	case l.holder.HasLeft && l.number == 0 || q.Stopped != nil:
		err = kafka.ErrClosed
	case err == nil && l.partition.IsDeleted:
		err = fmt.Errorf("%w: %s has left the queue", kafka.ErrLeaseLost, l.TopicPartition)
	}
	if err != nil {
		q.Unlock()
	}
	return err
}

// lockForChange is lock for a call that needs the job to be open.
func (l *Lease) lockForChange() error {
	if err := l.lock(); err != nil {
		return err
	}
	var why error
	switch {
	case l.isFinishing:
		why = errors.New("another call is finishing the job")
	case l.job.MayStillSucceed() && !l.isCancelPending:
		return nil
	case l.job.Is(jobtable.Replaced):
		why = errors.New("a later record has replaced the job")
	case l.job.Is(jobtable.Removed):
		why = errors.New("the record has left the log")
	case l.job.Is(jobtable.Cancelled) || l.isCancelPending:
		why = kafka.ErrJobCancelled
	default:
		return nil
	}
	l.queue().Unlock()
	return l.lostTo(why)
}

func (l *Lease) lostTo(why error) error {
	return fmt.Errorf("%w: %s offset %d: %w", kafka.ErrLeaseLost, l.TopicPartition, l.Offset, why)
}

// Save sets a note of the job, and returns the commit that stores it, which starts at once. It copies the value.
// Errors: kafka.ErrLeaseLost, ErrClosed; ErrInvalidRecord and ErrRecordTooLarge for the limits.
func (l *Lease) Save(n client.Note) (*ledger.Commit, error) {
	if err := notes.Check("note", &n); err != nil {
		return nil, err
	}
	q := l.queue()
	if err := l.lockForChange(); err != nil {
		return nil, err
	}
	defer q.Unlock()
	job := l.job
	err := notes.Add(l.partition, &job, jobtable.HandlerNote, &n)
	if n.Position > 0 {
		l.hasSettledDoubt = l.hasSettledDoubt || n.SettlesDoubt && err == nil
		l.hasLostStep = err != nil
	}
	if err != nil {
		return nil, err
	}
	if sabotage.On(sabotage.NoteNotSynced) {
		return ledger.DoneCommit(), nil
	}
	return q.CommitWithin(0), nil
}

// Note returns a copy of one of the job's notes. A signal counts as read from now on. Errors: kafka.ErrLeaseLost, ErrClosed.
func (l *Lease) Note(name string) (value []byte, found bool, err error) {
	if err := l.lock(); err != nil {
		return nil, false, err
	}
	defer l.queue().Unlock()
	l.hasReadNotes = true
	value, found, facts, err := notes.Recall(l.partition, &l.job, name)
	if facts != nil {
		notes.MarkRead(l.partition, &l.job, *facts)
	}
	return value, found, err
}

// Recall returns copies of some notes, and what a workflow has to know of its job. Errors: kafka.ErrLeaseLost, ErrClosed.
func (l *Lease) Recall(names []string) (client.Memory, error) {
	if err := l.lock(); err != nil {
		return client.Memory{}, err
	}
	defer l.queue().Unlock()
	totals, err := notes.TotalsOf(l.partition, &l.job)
	if err != nil {
		return client.Memory{}, err
	}

	m := client.Memory{
		Notes: make([]client.RecalledNote, len(names)), Count: totals.Notes, Bytes: totals.Bytes,
		Reached: totals.Reached, RevivedAt: totals.RevivedAt, HurriedAt: totals.HurriedAt,
		WasInterrupted: l.job.Is(jobtable.Interrupted),
	}
	for i, name := range names {
		l.hasReadNotes = true
		value, found, facts, err := notes.Recall(l.partition, &l.job, name)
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

// Child returns one of the job's children; see notes.Book.Child. Errors: kafka.ErrLeaseLost, ErrClosed.
func (l *Lease) Child(name string) (_ notes.Child, found bool, err error) {
	if err := l.lock(); err != nil {
		return notes.Child{}, false, err
	}
	defer l.queue().UnlockAndSave()
	return l.set.notes.Child(l.partition, l.job, name)
}
