package mail

import (
	"time"

	"github.com/runnelmq/runnel/internal/queue/ledger"
	"github.com/runnelmq/runnel/internal/storage/jobtable"
)

// Unread is a message that a job can read. It is valid while the lock is held.
type Unread struct {
	jobtable.Message
	keptBy ledger.Key // the job whose notes hold it; Partition is nil if it is in its box

	mailbox mailbox
	box     jobtable.Box
	start   *jobtable.MessageStart // nil: it has none
}

// Peek returns the oldest message that a job has in a box or, if number is not 0, the message with that number. It returns nil if there
// is none.
func Peek(p *ledger.Partition, job *jobtable.Job, box string, number int64) (*Unread, error) {
	kept, err := keptMessages(p, job)
	if err != nil {
		return nil, err
	}
	for _, message := range kept {
		if message.Box == box && (number == 0 || number == message.Number) {
			return &Unread{Message: message, keptBy: p.Key(job.Offset)}, nil
		}
	}
	return peekInBox(p.Queue, job.ID, box, number)
}

// peekInBox is like Peek, but looks only in the id's mailbox, and not at the messages that a job keeps in its notes.
func peekInBox(q *ledger.Queue, id, box string, number int64) (*Unread, error) {
	m, err := find(q, id)
	if m.topic == nil || len(box) > MaxBoxName {
		return nil, err
	}
	u := &Unread{mailbox: m}
	if u.box, err = m.topic.Jobs.Box(&m.Mailbox, box); u.box.Messages == 0 {
		return nil, err
	}
	var ok bool
	if u.Message, ok, err = m.topic.Jobs.MessageFrom(&m.Mailbox, box, u.box.From); ok {
		u.box.From = u.Number
	}
	if ok && number > u.Number {
		u.Message, ok, err = m.topic.Jobs.MessageFrom(&m.Mailbox, box, number)
	}
	if !ok || (number != 0 && number != u.Number) {
		return nil, err
	}
	if u.start, err = m.topic.Jobs.StartOf(&m.Mailbox, u.Number); err != nil {
		return nil, err
	}
	return u, nil
}

// Take removes a message that a handler has received. It warns if the message was sent to an earlier job that has died.
func (u *Unread) Take(q *ledger.Queue) {
	if u.Number <= u.mailbox.DeadUpTo {
		q.Drops.Warn("job reads a message that was sent to an earlier job of its id, which has died", "queue", q.Name, "id", u.mailbox.id,
			"box", u.Box, "sent", time.UnixMilli(u.Time))
	}
	u.Remove(q)
}

// Remove takes the message out of its box, or out of the notes of its job.
func (u *Unread) Remove(q *ledger.Queue) {
	if p := u.keptBy.Partition; p != nil {
		p.Table.RemoveFatalMessage(u.keptBy.Offset, &jobtable.FatalMessage{Message: u.Message})
		p.MarkUnsaved()
		q.Edits++
		return
	}
	jobs := u.mailbox.topic.Jobs
	jobs.RemoveMessage(&u.mailbox.Mailbox, &u.Message)
	size := int64(len(u.Value))
	if u.start != nil {
		jobs.RemoveStart(u.start)
		size += u.start.Size
	}
	u.mailbox.count(q, u.Box, u.box, -1, -size)
}
