package mail

import (
	"github.com/runnelmq/runnel/internal/queue/ids"
	"github.com/runnelmq/runnel/internal/queue/ledger"
	"github.com/runnelmq/runnel/internal/queue/notes"
	"github.com/runnelmq/runnel/internal/storage/jobtable"
)

// The mail of a dead job is kept in case the job is revived, but the next job of its id may read it first. If the dead job died of a
// message, the next job would die of it too, and so would each later job. So the dead job gets a note that names the fatal message, and
// the message moves into that note once another job has the id. Until then the message stays in its box.

// NoteFatal records that a job has just died of the message with this number in a box, which its handler could not take.
func NoteFatal(p *ledger.Partition, job *jobtable.Job, box string, number int64) error {
	u, err := peekInBox(p.Queue, job.ID, box, number)
	if u == nil {
		return err
	}
	totals, err := notes.TotalsOf(p, job)
	if err != nil {
		return err
	}
	fatal := jobtable.FatalMessage{Box: box, Number: number}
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
// isUnexpected says that the new job is not a next round, a replacement or a start. Such a job can find mail only if an earlier job died,
// which a stored mailbox without DeadUpTo does not show.
func (m *mailbox) inherit(q *ledger.Queue, old *jobtable.Job, isUnexpected bool) error {
	if m.DeadUpTo == 0 && !isUnexpected {
		return nil
	}
	dead, err := ids.RecentDead(q, m.id) // the messages of the others were moved when the next job got the id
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

// moveFatalMessages moves the fatal messages of a dead job from the boxes of its id into the job's notes.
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
	if err != nil || (!job.State.IsDead() && totals.RevivedAt == 0) {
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

// freeKey lets a fatal message be sent again with its key. Call it when the message is dropped unread. A message does not know its key, so
// this leaves a mark that Earlier.forgetIfFreed finds.
func freeKey(p *ledger.Partition, id string, message int64) {
	p.Topic.Jobs.AddDroppedMessage(jobtable.DroppedFatalMessage(id, message))
	p.Queue.MarkUnsaved(p.Topic)
}

// freeKeysInBoxes calls freeKey for the fatal messages of a job that are still in their boxes. Call it before the mailbox is closed.
func freeKeysInBoxes(p *ledger.Partition, job *jobtable.Job) {
	messages, _ := p.Table.FatalMessages(job.Offset) // after an error, the keys stay for KeyMemory
	for _, fatal := range messages {
		if u, _ := peekInBox(p.Queue, job.ID, fatal.Box, fatal.Number); u != nil {
			freeKey(p, job.ID, fatal.Number)
		}
	}
}

// forgetIfFreed forgets the key of a message to this id, if freeKey has been called for the message.
func (e *Earlier) forgetIfFreed(q *ledger.Queue, id string) (isForgotten bool, _ error) {
	mark := jobtable.DroppedFatalMessage(id, e.sent.Message)
	t, err := q.FindTopic(func(t *jobtable.Topic) (bool, error) { return t.HasDroppedMessage(mark) })
	if t == nil {
		return false, err
	}
	t.Jobs.ForgetDroppedMessage(mark)
	q.MarkUnsaved(t)
	e.forget(q)
	return true, nil
}
