package jobtable

import (
	"cmp"
	"math"

	"github.com/runnelmq/runnel/internal/kafka"
)

// StartRecord is the record of the job that a message may start.
type StartRecord struct {
	Topic      string
	Partition  int32 // -1: the key decides
	Key, Value []byte
	Headers    []kafka.Header
}

// MessageStart lets an unread message start one job. It is removed together with the message.
type MessageStart struct {
	Mailbox, Message int64 // their numbers
	Box              string
	Size             int64 // the bytes that its box counts for it

	// IsSpent says that the record has been enqueued. The batch that commits the record sets this, and leaves out the other fields.
	IsSpent bool
	SendKey SendKey // of the message; zero if it has no key
	Record  StartRecord
}

func (s *MessageStart) name() string { return numberName(s.Mailbox, s.Message) }

// Key returns the start's key in the store, without the prefix of AllPartitions.
func (s *MessageStart) Key() string { return string(kindStart) + s.name() }

// Encode returns the value for Key.
func (s *MessageStart) Encode() []byte {
	v := appendText(appendVarints(nil, s.Size, oneIf(s.IsSpent)), s.Box)
	if s.IsSpent {
		return v
	}
	r := &s.Record
	v = appendText(appendVarints(appendText(v, string(s.SendKey[:])), int64(r.Partition)), r.Topic)
	v = appendBytes(appendBytes(v, r.Key), r.Value)
	for _, h := range r.Headers {
		v = appendBytes(appendText(v, h.Key), h.Value)
	}
	return v
}

// IsSpentStart reports whether a result of MessageStart.Encode has IsSpent set.
func IsSpentStart(v []byte) bool {
	r := reader{rest: v}
	r.number()
	return r.number() == 1
}

func decodeStart(key string, v []byte) (MessageStart, error) {
	r := reader{rest: v}
	s := MessageStart{Size: r.upTo(math.MaxInt32), IsSpent: r.upTo(1) == 1, Box: r.text(MaxID)}
	if !s.IsSpent {
		r.require(copy(s.SendKey[:], r.text(int64(len(s.SendKey)))) == len(s.SendKey))
		partition := r.number()
		r.require(-1 <= partition && partition <= math.MaxInt32)
		s.Record = StartRecord{Partition: int32(partition), Topic: r.text(math.MaxInt32), Key: r.bytes(), Value: r.bytes()}
		for len(r.rest) > 0 && !r.failed {
			s.Record.Headers = append(s.Record.Headers, kafka.Header{Key: r.text(math.MaxInt32), Value: r.bytes()})
		}
	}
	if r.failed || len(key) != len(s.Key()) {
		return MessageStart{}, corrupt("start of a message", v)
	}
	s.Mailbox = numberAt(key[1:], 0)
	s.Message = numberAt(key[1:], 1)
	return s, nil
}

// AddStart stores a start. The caller counts its Size.
func (t *Topic) AddStart(s *MessageStart) { t.addToList(startList, s.name(), s.Encode()) }

// RemoveStart undoes AddStart.
func (t *Topic) RemoveStart(s *MessageStart) { t.removeFromList(startList, s.name()) }

// StartOf returns the start of a message, or nil if it has none.
func (t *Topic) StartOf(m *Mailbox, message int64) (s *MessageStart, err error) {
	if hasAny, err := t.hasListed(startList); !hasAny {
		return nil, err
	}
	key := (&MessageStart{Mailbox: m.Number, Message: message}).Key()
	_, err = t.buffered.get(key, func(value []byte) error {
		decoded, err := decodeStart(key, value)
		if err == nil {
			s = &decoded
		}
		return err
	})
	return s, err
}

// StartFrom returns the mailbox's first start at or after a message number, or nil. It skips starts whose messages are gone.
func (t *Topic) StartFrom(m *Mailbox, message int64) (*MessageStart, error) {
	for end := prefixEnd(string(kindStart) + numberName(m.Number)); ; {
		s, err := t.firstStartIn((&MessageStart{Mailbox: m.Number, Message: message}).Key(), end)
		if s == nil {
			return nil, err
		}
		if hasMessage, err := t.hasMessage(m, s.Box, s.Message); hasMessage || err != nil {
			return s, err
		}
		message = s.Message + 1
	}
}

func (t *Topic) firstStartIn(from, to string) (s *MessageStart, err error) {
	if hasAny, err := t.hasListed(startList); !hasAny {
		return nil, err
	}
	var first MessageStart
	scanErr := t.buffered.scan(from, to, func(key, value []byte) (more bool) {
		first, err = decodeStart(string(key), value)
		s = &first
		return false
	})
	if err := cmp.Or(scanErr, err); err != nil {
		return nil, err
	}
	return s, nil
}

// RemoveStrayStarts checks the next start, and removes it if its message is gone. A stored table may have such
// starts. Repeated calls check each start once in a process, and isChecked is false when none is left.
func (t *Topic) RemoveStrayStarts() (isChecked, isRemoved bool, _ error) {
	end := prefixEnd(string(kindStart))
	if t.startsCheckedTo == end {
		return false, false, nil
	}
	s, err := t.firstStartIn(max(t.startsCheckedTo, string(kindStart)), end)
	if s == nil {
		if err == nil {
			t.startsCheckedTo = end
		}
		return false, false, err
	}
	hasMessage, err := t.hasMessage(&Mailbox{Number: s.Mailbox}, s.Box, s.Message)
	if err != nil {
		return false, false, err
	}
	if !hasMessage {
		t.RemoveStart(s)
	}
	t.startsCheckedTo = s.Key() + "\x00"
	return true, !hasMessage, nil
}

// DueStart says that an id has no open job, and that one of its messages has to start a job.
type DueStart struct {
	Time int64 // since when, in ms of the wall clock
	From int64 // messages below this number start no job
}

// SetDueStart stores the due start of an id.
func (t *Topic) SetDueStart(id string, d DueStart) {
	t.addToList(dueStartList, id, appendVarints(nil, d.Time, d.From))
}

// RemoveDueStart undoes SetDueStart.
func (t *Topic) RemoveDueStart(id string) { t.removeFromList(dueStartList, id) }

// DueStart returns the due start of an id.
func (t *Topic) DueStart(id string) (d DueStart, found bool, err error) {
	if hasAny, err := t.hasListed(dueStartList); !hasAny {
		return DueStart{}, false, err
	}
	found, err = t.buffered.get(string(kindDueStart)+id, func(value []byte) (err error) {
		d, err = decodeDueStart(value)
		return err
	})
	return d, found && err == nil, err
}

// IDsWithDueStarts returns all ids that have a due start.
func (t *Topic) IDsWithDueStarts() (ids []string, _ error) {
	first, hasAny, err := t.firstListed(dueStartList)
	if !hasAny {
		return nil, err
	}
	err = t.buffered.scan(string(kindDueStart)+first, prefixEnd(string(kindDueStart)), func(key, _ []byte) (more bool) {
		ids = append(ids, string(key[1:]))
		return true
	})
	return ids, err
}

func decodeDueStart(v []byte) (DueStart, error) {
	r := reader{rest: v}
	d := DueStart{Time: r.number(), From: r.upTo(maxOffset)}
	if r.failed {
		return DueStart{}, corrupt("due start of a job", v)
	}
	return d, nil
}
