// Package mail keeps the messages that are sent to an id. They belong to the id and not to a job, so a next round or a replacement finds
// them without any move. They are dropped when a job ends and no other job takes its id. The exception is a fatal message, one of which a
// job has died: it stays with that job (dead.go). A message may have a start, which is the record of a job to enqueue if no other job
// reads the message (start.go, starter.go).
//
// The mail of an id is stored in one of the queue's topics: the topic of the job that had the id when the first message came.
//
// The package owns the mailboxes, the starts and the keys of messages in the topics. It changes a job only to mark that it has notes.
// Everything in it needs the queue's lock, unless it says otherwise.
package mail

import (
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
	MaxBoxBytes    = 16 << 20           // of its messages and their starts
	MaxStart       = notes.MaxStepValue // bytes of the record that a message may start
	// KeyMemory is how long the key of a message is remembered, so that a repeat is dropped.
	KeyMemory = 24 * time.Hour
)

// Letter is a message on its way to an id.
type Letter struct {
	ID, Box string
	Key     string // "": none
	Value   []byte
	// Start, if set, is enqueued if the id has no open job, or if its job succeeds or aborts with the message unread; see Starter.
	Start *jobtable.StartRecord
	// Admission says how the start meets the bounds, if it is enqueued at once.
	Admission Admission
}

// Check returns an error unless the letter is within the limits. It needs no lock.
func (l *Letter) Check() error {
	switch {
	case l.Box == "" || len(l.Box) > MaxBoxName:
		return fmt.Errorf("%w: the name of a box has %d bytes, and needs 1 to %d", kafka.ErrInvalidRecord, len(l.Box), MaxBoxName)
	case len(l.Key) > MaxKey:
		return fmt.Errorf("%w: the key of a message has %d bytes, the limit is %d", kafka.ErrInvalidRecord, len(l.Key), MaxKey)
	}
	if err := notes.CheckValue("the message", l.Value, notes.MaxValue); err != nil {
		return err
	}
	return l.checkStart()
}

// mailbox is the mailbox of an id, with the topic that stores it.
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

// Post numbers the messages of one queue. The zero value is ready.
type Post struct{ lastNumber int64 }

// Deliver stores a letter that is no repeat, and returns its number. earlier is the result of Screen. If the id has no mailbox, Deliver
// creates one in the topic home, which must be loaded. Errors: kafka.ErrBufferFull, ErrDiskFull. After an error nothing has changed.
func (post *Post) Deliver(q *ledger.Queue, home *ledger.Topic, l *Letter, earlier *Earlier) (number int64, _ error) {
	m, err := find(q, l.ID)
	if err != nil {
		return 0, err
	}
	var box jobtable.Box
	if m.topic == nil {
		m = mailbox{jobtable.Mailbox{Number: rand.Int64()}, l.ID, home}
	} else if box, err = m.topic.Jobs.Box(&m.Mailbox, l.Box); err != nil {
		return 0, err
	}
	size := int64(len(l.Value)) + l.startSize()
	if err := checkRoom(q, l, box, 1, size); err != nil {
		return 0, err
	}

	// An operator names a message by its number, so a later mailbox of the id should not use that number again.
	now := max(q.Now.Wall, 0)
	post.lastNumber = max(post.lastNumber+1, m.LastMessage+1, min(now, 1<<50)<<timeShift)
	m.LastMessage = post.lastNumber
	if box.Messages == 0 {
		box.From = m.LastMessage
	}
	m.topic.Jobs.AddMessage(&m.Mailbox, &jobtable.Message{Box: l.Box, Number: m.LastMessage, Time: q.Now.Wall, Value: l.Value})
	m.addStart(l, m.LastMessage)
	if l.Key != "" {
		hasHadStart := l.Start != nil || earlier.HasHadStart()
		earlier.forget(q)
		m.topic.Jobs.SetSendKey(l.sendKey(), jobtable.Sent{Time: now, Mailbox: m.Number, Message: m.LastMessage, HasHadStart: hasHadStart})
	}
	m.count(q, l.Box, box, 1, size)
	return m.LastMessage, nil
}

// timeShift relates message numbers to time: a number is at least the wall clock in ms, shifted left by this many bits.
const timeShift = 10

// checkRoom returns an error unless the disk and the letter's box have room for further messages and bytes.
func checkRoom(q *ledger.Queue, l *Letter, box jobtable.Box, messages, bytes int64) error {
	if err := notes.CheckRoom(q, "message to the box", l.Box); err != nil {
		return err
	}
	if box.Messages+messages > MaxBoxMessages || box.Bytes+bytes > MaxBoxBytes {
		return fmt.Errorf("%w: the box %q of job %q has %d unread messages with %d bytes", kafka.ErrBufferFull, l.Box, l.ID,
			box.Messages, box.Bytes)
	}
	return nil
}

// count adds messages and bytes, which may be negative, to the totals of a box and of its mailbox.
func (m *mailbox) count(q *ledger.Queue, name string, box jobtable.Box, messages, bytes int64) {
	box.Messages += messages
	box.Bytes += bytes
	m.Messages += messages
	m.topic.Jobs.SetBox(&m.Mailbox, name, box)
	m.store(q)
	q.Edits++
}

func (m *mailbox) store(q *ledger.Queue) {
	m.topic.Jobs.SetMailbox(m.id, m.Mailbox)
	q.MarkUnsaved(m.topic)
}

// Tidy removes some mail data that the partition's topic no longer needs: closed mailboxes, expired keys and stray starts. No timer is
// set for it, so it runs only with other maintenance.
func Tidy(p *ledger.Partition) (worked bool, err error) {
	q := p.Queue
	if q.IsReadOnly {
		return false, nil
	}
	jobs := p.Topic.Jobs
	removed, err := jobs.RemoveClosedMail(q.Limits.Chunk)
	if removed == 0 && err == nil {
		removed, err = forgetExpired(q, jobs)
	}
	if removed == 0 && err == nil {
		var isRemoved bool
		if worked, isRemoved, err = jobs.RemoveStrayStarts(); isRemoved {
			removed = 1
		} else if worked {
			q.Spend(ledger.JobCost)
		}
	}
	if removed > 0 {
		q.Spend(removed * ledger.JobCost)
		q.MarkUnsaved(p.Topic)
	}
	return worked || removed > 0, err
}
