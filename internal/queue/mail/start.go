package mail

import (
	"fmt"

	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/queue/ledger"
	"github.com/runnelmq/runnel/internal/storage/jobtable"
)

// checkStart returns an error unless the letter's start, if it has one, is an ordinary job of its id.
func (l *Letter) checkStart() error {
	if l.Start == nil {
		return nil
	}
	var id []byte
	for _, h := range l.Start.Headers {
		switch h.Key {
		case kafka.HeaderJobID:
			id = h.Value
		case kafka.HeaderReplace, kafka.HeaderChild:
			return fmt.Errorf("%w: the job that a message starts cannot have the header %s", kafka.ErrInvalidRecord, h.Key)
		}
	}
	switch size := l.startSize(); {
	case string(id) != l.ID || l.ID == "" || len(l.ID) > jobtable.MaxID:
		return fmt.Errorf("%w: the job that a message starts needs an id of 1 to %d bytes", kafka.ErrInvalidRecord, jobtable.MaxID)
	case size > MaxStart:
		return fmt.Errorf("%w: the job that the message starts has %d bytes, the limit is %d", kafka.ErrRecordTooLarge, size, MaxStart)
	}
	return nil
}

// startSize returns the bytes of the letter's start, or 0.
func (l *Letter) startSize() int64 {
	if l.Start == nil {
		return 0
	}
	size := len(l.Start.Topic) + len(l.Start.Key) + len(l.Start.Value)
	for _, h := range l.Start.Headers {
		size += 1 + len(h.Key) + len(h.Value)
	}
	return int64(size)
}

// addStart gives a message the start of a letter, if that has one. The caller counts its bytes, and stores the mailbox.
func (m *mailbox) addStart(l *Letter, message int64) {
	if l.Start != nil {
		m.StartsFrom = min(m.StartsFrom, message)
		m.topic.Jobs.AddStart(&jobtable.MessageStart{
			Mailbox: m.Number, Message: message, Box: l.Box, Size: l.startSize(), SendKey: l.sendKey(), Record: *l.Start,
		})
	}
}

// skipSpentStarts returns the first start from a message on that is not spent, or nil. It removes those before it, unless keeps is set.
func (m *mailbox) skipSpentStarts(q *ledger.Queue, from int64, keeps bool) (*jobtable.MessageStart, error) {
	for {
		start, err := m.topic.Jobs.StartFrom(&m.Mailbox, max(from, m.StartsFrom))
		if start == nil || err != nil {
			return nil, err
		}
		if from <= m.StartsFrom && m.StartsFrom < start.Message {
			m.StartsFrom = start.Message
			m.store(q)
		}
		if !start.IsSpent {
			return start, nil
		}
		if keeps {
			from = start.Message + 1
			continue
		}
		box, err := m.topic.Jobs.Box(&m.Mailbox, start.Box)
		if err != nil {
			return nil, err
		}
		m.topic.Jobs.RemoveStart(start)
		m.count(q, start.Box, box, 0, -start.Size)
	}
}
