package jobtable

import (
	"hash/crc32"
	"math"
)

// SendKey is the hash of a message's key, by which a repeated message is recognized.
type SendKey [16]byte

func (k SendKey) key() string { return string(kindSendKey) + string(k[:]) }

// Sent is what a topic remembers of the message with a key.
type Sent struct {
	Time int64 // at which it came, in ms of the wall clock; not negative

	// A stored value may end before these fields.
	Mailbox, Message int64 // their numbers
	HasHadStart      bool  // it, or an earlier message with the key, has come with a MessageStart
}

// Sent returns what is known of the message with a key.
func (t *Topic) Sent(k SendKey) (sent Sent, found bool, err error) {
	if hasAny, err := t.hasListed(sendKeyAgeList); !hasAny {
		return Sent{}, false, err
	}
	found, err = t.buffered.get(k.key(), func(value []byte) (err error) {
		sent, err = decodeSent(value)
		return err
	})
	return sent, found && err == nil, err
}

func decodeSent(v []byte) (Sent, error) {
	r := reader{rest: v}
	sent := Sent{Time: r.upTo(math.MaxInt64)}
	if len(r.rest) > 0 {
		sent.Mailbox = r.upTo(math.MaxInt64)
		sent.Message = r.upTo(maxOffset)
		sent.HasHadStart = r.upTo(1) == 1
	}
	if r.failed {
		return Sent{}, corrupt("key of a message", v)
	}
	return sent, nil
}

// SetSendKey remembers a send key. The topic must not have the key with another time.
func (t *Topic) SetSendKey(k SendKey, sent Sent) {
	t.buffered.set(k.key(), appendVarints(nil, sent.Time, sent.Mailbox, sent.Message, oneIf(sent.HasHadStart)))
	t.addToList(sendKeyAgeList, numberName(sent.Time)+string(k[:]), nil)
}

// RemoveSendKey undoes SetSendKey.
func (t *Topic) RemoveSendKey(k SendKey, time int64) {
	t.buffered.delete(k.key())
	t.removeFromList(sendKeyAgeList, numberName(time)+string(k[:]))
}

// OldestSendKey returns the send key with the earliest time.
func (t *Topic) OldestSendKey() (k SendKey, time int64, ok bool, _ error) {
	name, ok, err := t.firstListed(sendKeyAgeList)
	if !ok {
		return k, 0, false, err
	}
	if len(name) != 8+len(k) {
		return k, 0, false, corrupt("key of a message", []byte(name))
	}
	copy(k[:], name[8:])
	return k, numberAt(name, 0), true, nil
}

// WasDropped reports whether the message that sent describes was still unread in this box when its mailbox was closed.
func (t *Topic) WasDropped(sent Sent, box string) (bool, error) {
	isThere := func(key string) (bool, error) { return t.buffered.get(key, func([]byte) error { return nil }) }
	if isListed, err := t.HasDroppedMessage(DroppedMessage{sent.Message, sent.Mailbox}); isListed || err != nil {
		return isListed, err
	}
	if isClosed, err := isThere(string(kindClosedMailbox) + numberName(sent.Mailbox)); !isClosed {
		return false, err
	}
	return t.hasMessage(&Mailbox{Number: sent.Mailbox}, box, sent.Message)
}

// DroppedMessage stands for a message that RemoveClosedMail has removed. It has the numbers of the message and of its mailbox.
type DroppedMessage struct{ Message, Mailbox int64 }

func (d DroppedMessage) name() string { return numberName(d.Message, d.Mailbox) }

func decodeDroppedMessage(name string) (DroppedMessage, error) {
	if len(name) != len(DroppedMessage{}.name()) {
		return DroppedMessage{}, corrupt("dropped message of a job", []byte(name))
	}
	return DroppedMessage{numberAt(name, 0), numberAt(name, 1)}, nil
}

// OldestDroppedMessage returns the dropped message with the lowest number.
func (t *Topic) OldestDroppedMessage() (_ DroppedMessage, ok bool, _ error) {
	name, ok, err := t.firstListed(droppedMessageList)
	if !ok {
		return DroppedMessage{}, false, err
	}
	d, err := decodeDroppedMessage(name)
	return d, err == nil, err
}

// DroppedFatalMessage returns the entry for a message that has killed a job of this id, and was dropped with that job. A hash of the id takes
// the place of the mailbox, which such a message may have left long before.
func DroppedFatalMessage(id string, message int64) DroppedMessage {
	return DroppedMessage{Message: message, Mailbox: int64(crc32.ChecksumIEEE([]byte(id)))}
}

// AddDroppedMessage stores the entry of a dropped message.
func (t *Topic) AddDroppedMessage(d DroppedMessage) { t.addToList(droppedMessageList, d.name(), nil) }

// HasDroppedMessage reports whether the topic has the entry of a dropped message.
func (t *Topic) HasDroppedMessage(d DroppedMessage) (bool, error) {
	return t.buffered.get(string(kindDroppedMessage)+d.name(), func([]byte) error { return nil })
}

// ForgetDroppedMessage removes the entry of a dropped message.
func (t *Topic) ForgetDroppedMessage(d DroppedMessage) {
	t.removeFromList(droppedMessageList, d.name())
}
