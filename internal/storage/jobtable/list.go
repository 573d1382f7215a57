package jobtable

import "strings"

// list caches the first of the keys with one prefix, because the queue asks for that key in each round. The cache saves a read,
// and lets a later scan start after the tombstones of removed keys.
type list struct {
	first   string // without the prefix; no name is lower
	isExact bool   // first is the name of an existing key, unless the list is empty
	isEmpty bool
}

// peek returns the name of the first key. It calls prefix only if it has to read the store.
func (l *list) peek(b *buffer, prefix func() string) (name string, ok bool, err error) {
	if !l.isExact {
		from := prefix()
		found := list{first: l.first, isExact: true, isEmpty: true}
		err = b.scan(from+l.first, prefixEnd(from), func(key, _ []byte) (more bool) {
			found = list{first: string(key[len(from):]), isExact: true}
			return false
		})
		if err != nil {
			return "", false, err
		}
		*l = found
	}
	return l.first, !l.isEmpty, nil
}

func (l *list) noteAdded(name string) {
	if l.isEmpty || name <= l.first {
		*l = list{first: name, isExact: true}
	}
}

func (l *list) noteRemoved(name string) {
	if name == l.first && !l.isEmpty {
		l.isExact = false
	}
}

// prefixEnd returns the first key after all keys that begin with prefix. The prefix must have a byte below 0xff.
func prefixEnd(prefix string) string {
	for strings.HasSuffix(prefix, "\xff") {
		prefix = prefix[:len(prefix)-1]
	}
	last := len(prefix) - 1
	return prefix[:last] + string([]byte{prefix[last] + 1})
}

// The lists of a table are notes under tableNotes, of the kinds from firstTableList on.
const (
	firstTableList = endingList
	tableLists     = timelineAgeList - firstTableList + 1
)

// firstListed returns the name of the first note of a list. In most tables all lists are empty, so the first call checks them all
// with one read.
func (t *Table) firstListed(kind NoteKind) (name string, ok bool, err error) {
	if !t.hasSeenLists {
		hasAny := false
		from, to := noteKey(tableNotes, firstTableList, ""), noteKey(tableNotes, firstTableList+tableLists, "")
		err := t.buffered.scan(from, to, func(_, _ []byte) (more bool) {
			hasAny = true
			return false
		})
		if err != nil {
			return "", false, err
		}
		t.hasSeenLists = true
		for i := range t.lists {
			t.lists[i] = list{isExact: !hasAny, isEmpty: !hasAny}
		}
	}
	return t.lists[kind-firstTableList].peek(&t.buffered, func() string { return noteKey(tableNotes, kind, "") })
}

// addToList adds a note to one of the table's lists. It keeps value, so the caller must not change it.
func (t *Table) addToList(kind NoteKind, name string, value []byte) {
	t.setKey(noteKey(tableNotes, kind, name), value)
	t.lists[kind-firstTableList].noteAdded(name)
}

func (t *Table) removeFromList(kind NoteKind, name string) {
	t.deleteKey(noteKey(tableNotes, kind, name))
	t.lists[kind-firstTableList].noteRemoved(name)
}

// Timer is an entry of a list that is ordered by time.
type Timer struct {
	Time int64 // in ms of the wall clock; not negative
	Of   int64 // an offset, or the hash of a key
}

func (e Timer) name() string { return numberName(e.Time, e.Of) }

func decodeTimer(name string) (Timer, error) {
	if len(name) != len(Timer{}.name()) {
		return Timer{}, corrupt("timer of a job", []byte(name))
	}
	return Timer{numberAt(name, 0), numberAt(name, 1)}, nil
}

func (t *Table) firstTimer(kind NoteKind) (_ Timer, ok bool, _ error) {
	name, ok, err := t.firstListed(kind)
	if !ok {
		return Timer{}, false, err
	}
	first, err := decodeTimer(name)
	return first, err == nil, err
}

// AddDeadline lists a job's deadline. d.Of is the job's offset.
func (t *Table) AddDeadline(d Timer) { t.addToList(deadlineList, d.name(), nil) }

// RemoveDeadline undoes AddDeadline.
func (t *Table) RemoveDeadline(d Timer) { t.removeFromList(deadlineList, d.name()) }

// FirstDeadline returns the earliest deadline. Its job may have ended.
func (t *Table) FirstDeadline() (_ Timer, ok bool, _ error) { return t.firstTimer(deadlineList) }

// The lists of a topic are keys under AllPartitions.
const (
	mailboxList = iota
	closedMailboxList
	sendKeyAgeList
	undoMarkList
	endingIDList
	startList
	dueStartList
	droppedMessageList
	deadFactsList
	acceptedKindsList
	topicLists
)

var topicListKinds = [topicLists]string{
	mailboxList: string(kindMailbox), closedMailboxList: string(kindClosedMailbox), sendKeyAgeList: string(kindSendKeyAge),
	undoMarkList: string(kindUndoMark), endingIDList: string(kindEndingID), startList: string(kindStart),
	dueStartList: string(kindDueStart), droppedMessageList: string(kindDroppedMessage), deadFactsList: string(kindDeadFacts),
	acceptedKindsList: string(kindAcceptedKinds),
}

func (t *Topic) firstListed(i int) (name string, ok bool, err error) {
	return t.lists[i].peek(&t.buffered, func() string { return topicListKinds[i] })
}

func (t *Topic) hasListed(i int) (bool, error) {
	_, ok, err := t.firstListed(i)
	return ok, err
}

// addToList adds a key to one of the topic's lists. It keeps value, so the caller must not change it.
func (t *Topic) addToList(i int, name string, value []byte) {
	t.buffered.set(topicListKinds[i]+name, value)
	t.lists[i].noteAdded(name)
}

func (t *Topic) removeFromList(i int, name string) {
	t.buffered.delete(topicListKinds[i] + name)
	t.lists[i].noteRemoved(name)
}

// getListed calls fn with the value of a key in one of the topic's lists, if there is such a key. An empty list costs no read.
func (t *Topic) getListed(i int, name string, fn func(value []byte) error) error {
	hasAny, err := t.hasListed(i)
	if hasAny {
		_, err = t.buffered.get(topicListKinds[i]+name, fn)
	}
	return err
}
