package mail

import (
	"github.com/runnelmq/runnel/internal/queue/ids"
	"github.com/runnelmq/runnel/internal/queue/ledger"
	"github.com/runnelmq/runnel/internal/queue/notes"
	"github.com/runnelmq/runnel/internal/storage/jobtable"
)

// The mail of a dead job waits for its return, but the next job of its id may read it first. That job would die of the same message as
// the last one, and so would each later one. So the dead job gets a note that names such a fatal message, and the message moves into
// that note once another job has the id. Until then it is in its box, where a keeper of release 5 finds it too.

// NoteFatal says that a job has just died while its handler could not take the message with this number out of a box.
func NoteFatal(p *ledger.Partition, job *jobtable.Job, box string, number int64) error {
	u, err := peekInBox(p.Queue, job.ID, box, number)
	if u == nil {
		return err
	}
	totals, err := notes.TotalsOf(p, job)
	if err != nil {
		return err
	}
	fatal := jobtable.FatalMessage{Message: jobtable.Message{Box: box, Number: number}}
	return notes.Set(p, job, totals, fatal.Note())
}

// NoteSentToDead says that all messages that an id has now were sent to a job that is dead.
func NoteSentToDead(q *ledger.Queue, id string) error {
	m, err := find(q, id)
	if m.topic != nil {
		m.setDeadUpTo(q, m.LastMessage)
	}
	return err
}

func (m *mailbox) setDeadUpTo(q *ledger.Queue, number int64) {
	if m.DeadUpTo != number {
		m.DeadUpTo = number
		m.store(q)
	}
}

// inherit passes a mailbox to a job that has just got its id, or got it back. The dead jobs of the id keep their fatal messages.
// isUnexpected says that it is no next round, replacement or start. Such a job finds mail only after a death, which a keeper of
// release 5 has not noted.
func (m *mailbox) inherit(q *ledger.Queue, old *jobtable.Job, isUnexpected bool) error {
	if m.DeadUpTo == 0 && !isUnexpected {
		return nil
	}
	dead, err := ids.DeadJobsOf(q, m.id)
	switch {
	case err != nil:
		return err
	case old.State.IsDead() && len(dead) == 0:
		m.setDeadUpTo(q, 0)
	case m.DeadUpTo == 0 && len(dead) > 0:
		m.setDeadUpTo(q, m.LastMessage)
	}
	for _, at := range dead {
		if err := moveFatalMessages(at, m.id); err != nil {
			return err
		}
	}
	return nil
}

// moveFatalMessages takes those of a dead job out of the boxes of its id.
func moveFatalMessages(dead ledger.Key, id string) error {
	p := dead.Partition
	messages, err := p.Table.FatalMessages(dead.Offset)
	if err != nil {
		return err
	}
	for _, fatal := range messages {
		u, err := peekInBox(p.Queue, id, fatal.Box, fatal.Number)
		if err != nil {
			return err
		}
		if u != nil {
			moved := jobtable.FatalMessage{Message: u.Message, IsMoved: true}
			p.Table.SetNote(dead.Offset, moved.Note())
			p.MarkUnsaved()
			u.Remove(p.Queue)
		}
	}
	return nil
}

// keptMessages returns the fatal messages that are in the notes of a job, the oldest first. It reads them only if the job has been dead.
func keptMessages(p *ledger.Partition, job *jobtable.Job) (kept []jobtable.Message, _ error) {
	if !job.Is(jobtable.HasNotes) {
		return nil, nil
	}
	totals, err := p.Table.NoteTotals(job.Offset) // notes.TotalsOf would cache those of a job that has just left work
	if err != nil || !job.State.IsDead() && totals.RevivedAt == 0 {
		return nil, err
	}
	messages, err := p.Table.FatalMessages(job.Offset)
	for _, m := range messages {
		if m.IsMoved {
			kept = append(kept, m.Message)
		}
	}
	return kept, err
}
