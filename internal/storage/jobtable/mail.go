package jobtable

import (
	"cmp"
	"math"
)

// Mail belongs to an id and not to a job, so it is stored in the Topic. Names of boxes have at most MaxID bytes.

// Mailbox describes the unread messages of an id. It exists only while there are some.
type Mailbox struct {
	// Number is random, and is part of the keys of the mailbox's boxes and messages. So closing a mailbox changes only two keys,
	// however much it holds.
	Number      int64
	Messages    int64
	LastMessage int64 // the highest Message.Number so far

	// A stored mailbox may end before these fields.
	DeadUpTo   int64 // the messages up to this number were sent to a job that is dead now
	StartsFrom int64 // no message with a lower number has a MessageStart; a scan from there skips the tombstones
}

// HasMail reports whether any id may have a mailbox. Once it has returned true, it does so for the rest of the process, since
// finding out that no mailbox is left would scan all their tombstones.
func (t *Topic) HasMail() (bool, error) { return t.hasListed(mailboxList) }

// Mailbox returns the mailbox of an id.
func (t *Topic) Mailbox(id string) (_ Mailbox, found bool, err error) {
	if hasAny, err := t.HasMail(); !hasAny {
		return Mailbox{}, false, err
	}
	var m Mailbox
	found, err = t.buffered.get(string(kindMailbox)+id, func(value []byte) (err error) {
		m, err = decodeMailbox(value)
		return err
	})
	return m, found && err == nil, err
}

func decodeMailbox(v []byte) (Mailbox, error) {
	r := reader{rest: v}
	m := Mailbox{Number: r.upTo(math.MaxInt64), Messages: r.number(), LastMessage: r.upTo(maxOffset)}
	if len(r.rest) > 0 {
		m.DeadUpTo = r.upTo(maxOffset)
		m.StartsFrom = r.upTo(maxOffset)
	}
	if r.failed {
		return Mailbox{}, corrupt("mailbox of a job", v)
	}
	return m, nil
}

// SetMailbox stores the mailbox of an id, or removes it if it has no message.
func (t *Topic) SetMailbox(id string, m Mailbox) {
	if m.Messages <= 0 {
		t.buffered.delete(string(kindMailbox) + id)
		return
	}
	v := appendVarints(nil, m.Number, m.Messages, m.LastMessage)
	if m.DeadUpTo != 0 || m.StartsFrom != 0 {
		v = appendVarints(v, m.DeadUpTo, m.StartsFrom)
	}
	t.addToList(mailboxList, id, v)
}

// CloseMailbox detaches a mailbox from its id. Its contents stay until RemoveClosedMail removes them.
func (t *Topic) CloseMailbox(id string, m Mailbox) {
	t.SetMailbox(id, Mailbox{})
	t.addToList(closedMailboxList, numberName(m.Number), nil)
}

// RemoveClosedMail removes up to limit keys of closed mailboxes, and returns their number. Each message leaves a DroppedMessage.
func (t *Topic) RemoveClosedMail(limit int) (removed int, _ error) {
	name, ok, err := t.firstListed(closedMailboxList)
	if !ok {
		return 0, err
	}
	var keys []string
	for _, prefix := range [...]string{string(kindBox) + name, string(kindMessage) + name, string(kindStart) + name} {
		err := t.buffered.scan(prefix, prefixEnd(prefix), func(key, _ []byte) (more bool) {
			keys = append(keys, string(key))
			return len(keys) < limit
		})
		if err != nil {
			return 0, err
		}
	}
	for _, key := range keys {
		t.buffered.delete(key)
		if key[0] == kindMessage {
			t.addToList(droppedMessageList, key[len(key)-8:]+name, nil)
		}
	}
	if len(keys) < limit {
		t.removeFromList(closedMailboxList, name)
	}
	return len(keys) + 1, nil
}

// Box counts the messages of a mailbox that were sent under one name.
type Box struct {
	Messages, Bytes int64
	From            int64 // no message has a lower number; a scan from there skips the tombstones
}

func boxKey(m *Mailbox, name string) string { return string(kindBox) + numberName(m.Number) + name }

// Box returns the mailbox's box with this name, or the zero value if the box has no messages.
func (t *Topic) Box(m *Mailbox, name string) (b Box, err error) {
	_, err = t.buffered.get(boxKey(m, name), func(value []byte) (err error) {
		b, err = decodeBox(value)
		return err
	})
	return b, err
}

func decodeBox(v []byte) (Box, error) {
	r := reader{rest: v}
	b := Box{Messages: r.number(), Bytes: r.number(), From: r.upTo(maxOffset)}
	if r.failed {
		return Box{}, corrupt("mailbox of a job", v)
	}
	return b, nil
}

// SetBox stores a box, or removes it if it has no message.
func (t *Topic) SetBox(m *Mailbox, name string, b Box) {
	if b.Messages <= 0 {
		t.buffered.delete(boxKey(m, name))
	} else {
		t.buffered.set(boxKey(m, name), appendVarints(nil, b.Messages, b.Bytes, b.From))
	}
}

// Message is a value that has been sent to an id.
type Message struct {
	Box    string
	Number int64 // rises within a mailbox
	Time   int64 // at which it came, in ms of the wall clock
	Value  []byte
}

func messagePrefix(m *Mailbox, box string) string {
	return string(kindMessage) + numberName(m.Number) + string([]byte{byte(len(box))}) + box
}

func messageKey(m *Mailbox, box string, number int64) string {
	return messagePrefix(m, box) + numberName(number)
}

// hasMessage reports whether a mailbox, which may be closed, has a message.
func (t *Topic) hasMessage(m *Mailbox, box string, number int64) (bool, error) {
	return t.buffered.get(messageKey(m, box, number), func([]byte) error { return nil })
}

// AddMessage stores a message. The caller updates the counts of the Box and the Mailbox.
func (t *Topic) AddMessage(m *Mailbox, message *Message) {
	t.buffered.set(messageKey(m, message.Box, message.Number), append(appendVarints(nil, message.Time), message.Value...))
}

// RemoveMessage undoes AddMessage.
func (t *Topic) RemoveMessage(m *Mailbox, message *Message) {
	t.buffered.delete(messageKey(m, message.Box, message.Number))
}

// MessageFrom returns the first message of a box from a number on.
func (t *Topic) MessageFrom(m *Mailbox, box string, number int64) (_ Message, ok bool, _ error) {
	prefix := messagePrefix(m, box)
	messages, err := t.messagesIn(prefix+numberName(number), prefixEnd(prefix), 1)
	if len(messages) == 0 {
		return Message{}, false, err
	}
	return messages[0], true, nil
}

// Messages returns up to limit messages, box by box.
func (t *Topic) Messages(m *Mailbox, limit int) ([]Message, error) {
	prefix := string(kindMessage) + numberName(m.Number)
	return t.messagesIn(prefix, prefixEnd(prefix), limit)
}

func (t *Topic) messagesIn(from, to string, limit int) (messages []Message, err error) {
	scanErr := t.buffered.scan(from, to, func(key, value []byte) (more bool) {
		var message Message
		message, err = decodeMessage(string(key), value)
		messages = append(messages, message)
		return err == nil && len(messages) < limit
	})
	if err := cmp.Or(scanErr, err); err != nil {
		return nil, err
	}
	return messages, nil
}

func decodeMessage(key string, v []byte) (Message, error) {
	const boxAt = 1 + 8 + 1
	r := reader{rest: v}
	message := Message{Time: r.number(), Value: append([]byte{}, r.rest...)}
	if r.failed || len(key) < boxAt || len(key) != boxAt+int(key[boxAt-1])+8 {
		return Message{}, corrupt("message of a job", v)
	}
	message.Box = key[boxAt : len(key)-8]
	message.Number = numberAt(key[len(key)-8:], 0)
	return message, nil
}

// FatalMessage is a message that has caused a job to die. It stays in the id's box until another job takes the id. From then on,
// only the dead job's note has it.
type FatalMessage struct {
	Message      // without IsMoved, only its Box and its Number
	IsMoved bool // it has left its box
}

func (m *FatalMessage) noteName() string { return numberName(m.Number) + m.Box }

// Note returns the note in which a job keeps the message.
func (m *FatalMessage) Note() Note {
	n := Note{Kind: fatalMessageNote, Name: m.noteName()}
	if m.IsMoved {
		n.Value = append(appendVarints(nil, m.Time), m.Value...)
	}
	return n
}

// FatalMessages returns the fatal messages of a job, the oldest first. There is at most one for each death and box.
func (t *Table) FatalMessages(offset int64) (messages []FatalMessage, err error) {
	scanErr := t.ScanNotes(offset, Note{Kind: fatalMessageNote}, fatalMessageNote, func(_ NoteKind, name, value []byte) (more bool) {
		var m FatalMessage
		m, err = decodeFatalMessage(string(name), value)
		messages = append(messages, m)
		return err == nil
	})
	if err := cmp.Or(scanErr, err); err != nil {
		return nil, err
	}
	return messages, nil
}

// RemoveFatalMessage removes the note in which a job keeps a fatal message.
func (t *Table) RemoveFatalMessage(offset int64, m *FatalMessage) {
	t.RemoveNote(offset, fatalMessageNote, m.noteName())
}

func decodeFatalMessage(name string, v []byte) (FatalMessage, error) {
	const boxAt = 8
	r := reader{rest: v}
	m := FatalMessage{IsMoved: len(v) > 0}
	if m.IsMoved {
		m.Time = r.number()
		m.Value = append([]byte{}, r.rest...)
	}
	if r.failed || len(name) <= boxAt {
		return FatalMessage{}, corrupt("message of a dead job", v)
	}
	m.Number = numberAt(name, 0)
	m.Box = name[boxAt:]
	return m, nil
}

// checkMailKey returns kafka.ErrCorrupt if a key of one of the mail's kinds does not decode. It accepts keys of all other kinds.
func checkMailKey(key, value []byte) (err error) {
	switch key[0] {
	case kindMailbox:
		_, err = decodeMailbox(value)
	case kindBox:
		_, err = decodeBox(value)
	case kindMessage:
		_, err = decodeMessage(string(key), value)
	case kindSendKey:
		_, err = decodeSent(value)
	case kindStart:
		_, err = decodeStart(string(key), value)
	case kindDueStart:
		_, err = decodeDueStart(value)
	case kindDroppedMessage:
		_, err = decodeDroppedMessage(string(key[1:]))
	}
	return err
}
