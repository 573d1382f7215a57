package lease

import (
	"bytes"
	"cmp"
	"errors"
	"fmt"

	"github.com/runnelmq/runnel/internal/base/sabotage"
	"github.com/runnelmq/runnel/internal/client"
	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/queue/ledger"
	"github.com/runnelmq/runnel/internal/queue/mail"
	"github.com/runnelmq/runnel/internal/queue/notes"
	"github.com/runnelmq/runnel/internal/storage/jobtable"
)

// lock takes the queue's lock if the lease holds. Errors: kafka.ErrLeaseLost, ErrClosed.
func (l *Lease) lock() error {
	q := l.queue()
	q.Mu.Lock()
	q.Begin()
	err := l.set.check(l, q.Now.Time)
	switch {
	case (l.holder.HasLeft && l.number == 0) || q.Stopped != nil:
		err = kafka.ErrClosed
	case err == nil && l.partition.IsDeleted:
		err = fmt.Errorf("%w: %s has left the queue", kafka.ErrLeaseLost, l.TopicPartition)
	}
	if err != nil {
		q.Unlock()
	}
	return err
}

var errReplaced = errors.New("a later record has replaced the job")

// lockForChange is like lock, but also fails if the job is being finished, or has been cancelled, replaced or removed. It accepts an
// overdue job, which has been replaced but may still succeed.
func (l *Lease) lockForChange() error {
	if err := l.lock(); err != nil {
		return err
	}
	var why error
	switch {
	case l.isFinishing:
		why = errors.New("another call is finishing the job")
	case l.job.MayStillSucceed() && l.pendingCancel == nil:
		return nil
	case l.job.Is(jobtable.Replaced):
		why = errReplaced
	case l.job.Is(jobtable.Removed):
		why = errors.New("the record has left the log")
	case l.job.Is(jobtable.Cancelled) || l.pendingCancel != nil:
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

// Save sets a note of the job, and returns the commit that stores it, which starts at once. It copies the value, and keeps
// the undos. Errors: kafka.ErrLeaseLost, ErrClosed; ErrInvalidRecord and ErrRecordTooLarge for the limits; client.ErrMessageGone.
func (l *Lease) Save(n client.Note, undos ...jobtable.Undo) (*ledger.Commit, error) {
	if err := notes.Check("note", &n); err != nil {
		return nil, err
	}
	q := l.queue()
	if err := l.lockForChange(); err != nil {
		return nil, err
	}
	defer q.Unlock()
	l.settlePeek(&n)
	err := l.save(&n, undos)
	l.endStep(n.Name)
	if n.Position > 0 {
		l.hasSettledDoubt = l.hasSettledDoubt || (n.SettlesDoubt && err == nil)
		l.hasLostStep = err != nil && n.Message == 0
	}
	if err != nil {
		return nil, err
	}
	if sabotage.On(sabotage.NoteNotSynced) {
		return ledger.DoneCommit(), nil
	}
	return q.CommitWithin(0), nil
}

func (l *Lease) save(n *client.Note, undos []jobtable.Undo) error {
	p := l.partition
	job := l.job
	if n.Message == 0 && len(undos) == 0 {
		return notes.Save(p, &job, n, l.holder.Name, nil)
	}

	// A worker in another process repeats a call that has no reply.
	if value, found, err := notes.Get(p, &job, jobtable.HandlerNote, n.Name); err != nil || (found && bytes.Equal(value, n.Value)) {
		return err
	}
	if n.Message == 0 {
		return notes.Save(p, &job, n, l.holder.Name, undos)
	}
	message, err := mail.Peek(p, &job, n.Box, n.Message)
	if message == nil {
		return cmp.Or(err, client.ErrMessageGone)
	}
	if err := notes.Save(p, &job, n, l.holder.Name, nil); err != nil {
		return err
	}
	message.Take(p.Queue)
	return nil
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

// maxRecalled is about how many bytes of notes or results one call returns.
const maxRecalled = 1 << 20

// Recall returns what a workflow has to know of its job, with copies of the handler's notes, beginning at the name from. Errors:
// kafka.ErrLeaseLost, ErrClosed.
func (l *Lease) Recall(from string) (client.Memory, error) {
	if err := l.lock(); err != nil {
		return client.Memory{}, err
	}
	defer l.queue().Unlock()
	l.hasReadNotes = true
	return notes.ReadMemory(l.partition, &l.job, from, maxRecalled)
}

// RecallAtStart is Recall for a lease whose handler has not begun. It needs no lock for a job without notes.
func (l *Lease) RecallAtStart() (client.Memory, error) {
	if l.before.Flags&jobtable.HasNotes == 0 {
		return client.Memory{WasInterrupted: l.before.Flags&jobtable.Interrupted != 0}, nil
	}
	return l.Recall("")
}

// PeekSignal returns a copy of one of the job's signals, and leaves it unread. Errors: kafka.ErrLeaseLost, ErrClosed.
func (l *Lease) PeekSignal(name string) (signal client.Arrival, _ error) {
	if err := l.lock(); err != nil {
		return signal, err
	}
	defer l.queue().Unlock()
	value, found, facts, err := notes.Recall(l.partition, &l.job, kafka.SignalPrefix+name)
	if found {
		signal.Value = client.NonNil(value)
	}
	if facts != nil {
		signal.Time = facts.Time
	}
	return signal, err
}

// Children returns the job's children with these names; see notes.Book.Child. It may answer only a prefix of the names, but at least the
// first. If the job has no child with a name, that entry's Name is empty. Errors: kafka.ErrLeaseLost, ErrClosed.
func (l *Lease) Children(names []string) (children []notes.Child, _ error) {
	if err := l.lock(); err != nil {
		return nil, err
	}
	q := l.queue()
	defer q.UnlockAndSave()
	size := 0
	for _, name := range names[:min(len(names), client.MaxChildrenPerCall)] {
		child, _, err := l.set.notes.Child(l.partition, l.job, name)
		if err != nil {
			return nil, err
		}
		children = append(children, child)
		if size += len(child.Value); size >= maxRecalled {
			break
		}
	}
	return children, nil
}
