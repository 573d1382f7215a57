// Package mail keeps the messages that are sent to an id. They belong to the id and not to a job, so a next round or a replacement
// finds them without any move. They go when a job ends and no other takes its id.
// A message of which a job has died is the exception: it stays with that job (dead.go).
//
// The mail of an id is in one of the queue's topics: that of the job that had the id at the first message.
//
// The package owns the mailboxes and the keys of messages in the topics. Of a job it changes only that it has notes. Everything in it
// needs the queue's lock.
package mail

import (
	"cmp"
	"crypto/sha256"
	"fmt"
	"math/rand/v2"
	"time"

	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/queue/ledger"
	"github.com/runnelmq/runnel/internal/queue/notes"
	"github.com/runnelmq/runnel/internal/storage/jobtable"
)

// The limits of mail.
const (
	MaxBoxName     = jobtable.MaxID // bytes
	MaxKey         = 1024           // bytes
	MaxBoxMessages = 10_000
	MaxBoxBytes    = 16 << 20
	// KeyMemory is how long a repeated key is known.
	KeyMemory = 24 * time.Hour
)

// Letter is a message on its way to an id.
type Letter struct {
	ID, Box string
	Key     string // "": none
	Value   []byte
}

// Check returns an error unless the letter is within the limits. It needs no lock.
func (l *Letter) Check() error {
	switch {
	case l.Box == "" || len(l.Box) > MaxBoxName:
		return fmt.Errorf("%w: the name of a box has %d bytes, and needs 1 to %d", kafka.ErrInvalidRecord, len(l.Box), MaxBoxName)
	case len(l.Key) > MaxKey:
		return fmt.Errorf("%w: the key of a message has %d bytes, the limit is %d", kafka.ErrInvalidRecord, len(l.Key), MaxKey)
	}
	return notes.CheckValue("the message", l.Value, notes.MaxValue)
}

func (l *Letter) sendKey() (k jobtable.SendKey) {
	sum := sha256.Sum256(fmt.Appendf(nil, "%q %q %q", l.ID, l.Box, l.Key))
	copy(k[:], sum[:])
	return k
}

// mailbox is that of an id, with its topic.
type mailbox struct {
	jobtable.Mailbox
	id    string
	topic *ledger.Topic // nil: the id has none
}

func find(q *ledger.Queue, id string) (m mailbox, err error) {
	m.id = id
	m.topic, err = q.FindTopic(func(t *jobtable.Topic) (found bool, err error) {
		m.Mailbox, found, err = t.Mailbox(id)
		return found, err
	})
	return m, err
}

// IsRepeat reports whether a letter with the same key has come within KeyMemory.
func IsRepeat(q *ledger.Queue, l *Letter) (bool, error) {
	if l.Key == "" {
		return false, nil
	}
	var sentAt int64
	t, err := q.FindTopic(func(t *jobtable.Topic) (found bool, err error) {
		sentAt, found, err = t.SentAt(l.sendKey())
		return found, err
	})
	if t == nil || !hasExpired(q, sentAt) {
		return t != nil, err
	}
	t.Jobs.RemoveSendKey(l.sendKey(), sentAt)
	q.MarkUnsaved(t)
	return false, nil
}

func hasExpired(q *ledger.Queue, sentAt int64) bool {
	return kafka.Elapsed(sentAt, q.Now.Wall) >= KeyMemory
}

// Post numbers the messages of one queue. The zero value is ready.
type Post struct{ lastNumber int64 }

// Deliver stores a letter that is no repeat, and returns its number. A new mailbox goes to the topic, which is loaded.
// Errors: kafka.ErrBufferFull, ErrDiskFull. After an error nothing has changed.
func (post *Post) Deliver(q *ledger.Queue, home *ledger.Topic, l *Letter) (number int64, _ error) {
	m, err := find(q, l.ID)
	if err := cmp.Or(err, notes.CheckRoom(q, "message to the box", l.Box)); err != nil {
		return 0, err
	}
	var box jobtable.Box
	if m.topic == nil {
		m = mailbox{jobtable.Mailbox{Number: rand.Int64()}, l.ID, home}
	} else if box, err = m.topic.Jobs.Box(&m.Mailbox, l.Box); err != nil {
		return 0, err
	}
	if box.Messages >= MaxBoxMessages || box.Bytes+int64(len(l.Value)) > MaxBoxBytes {
		return 0, fmt.Errorf("%w: the box %q of job %q has %d unread messages with %d bytes", kafka.ErrBufferFull, l.Box, l.ID,
			box.Messages, box.Bytes)
	}

	// An operator names a message by its number, so a later mailbox of the id should not have that again.
	now := max(q.Now.Wall, 0)
	post.lastNumber = max(post.lastNumber+1, m.LastMessage+1, min(now, 1<<50)<<10)
	m.LastMessage = post.lastNumber
	if box.Messages == 0 {
		box.From = m.LastMessage
	}
	m.topic.Jobs.AddMessage(&m.Mailbox, &jobtable.Message{Box: l.Box, Number: m.LastMessage, Time: q.Now.Wall, Value: l.Value})
	if l.Key != "" {
		m.topic.Jobs.AddSendKey(l.sendKey(), now)
	}
	m.count(q, l.Box, box, 1, l.Value)
	return m.LastMessage, nil
}

// count follows the adding or the removal of a message.
func (m *mailbox) count(q *ledger.Queue, name string, box jobtable.Box, sign int64, value []byte) {
	box.Messages += sign
	box.Bytes += sign * int64(len(value))
	m.Messages += sign
	m.topic.Jobs.SetBox(&m.Mailbox, name, box)
	m.topic.Jobs.SetMailbox(m.id, m.Mailbox)
	q.Edits++
	q.MarkUnsaved(m.topic)
}

// Tidy removes some of what the topic of a partition does not need any more. No timer waits for it.
func Tidy(p *ledger.Partition) (worked bool, err error) {
	q := p.Queue
	if q.IsReadOnly {
		return false, nil
	}
	jobs := p.Topic.Jobs
	removed, err := jobs.RemoveClosedMail(q.Limits.Chunk)
	if removed == 0 && err == nil {
		key, sentAt, ok, err := jobs.OldestSendKey()
		if !ok || !hasExpired(q, sentAt) {
			return false, err
		}
		jobs.RemoveSendKey(key, sentAt)
		removed = 1
	}
	q.Spend(removed * ledger.JobCost)
	q.MarkUnsaved(p.Topic)
	return err == nil, err
}
