package jobtable

import (
	"bytes"
	"cmp"
	"encoding/binary"
	"math"

	"github.com/runnelmq/runnel/internal/kafka"
)

// The notes of a job are keys that begin with its offset and one of these bytes. The numbers are stored.
const (
	noteTotals = 0
	// HandlerNote is set by the job's handler.
	HandlerNote NoteKind = 1
	// SignalNote comes from outside.
	SignalNote NoteKind = 2
	// ChildNote holds a Child.
	ChildNote NoteKind = 3

	signalFactsNote NoteKind = 4
	childFactsNote  NoteKind = 5
	successorNote   NoteKind = 6
	overdueNote     NoteKind = 7

	// CallNote holds the Event of a handler's note, under the name of its call.
	CallNote NoteKind = 8
	// SlotNote holds any other Event.
	SlotNote NoteKind = 9
	// UndoNote holds an Undo, and UndoJobNote an UndoJob.
	UndoNote    NoteKind = 10
	UndoJobNote NoteKind = 11
	// IndirectNote lists an indirect descendant: one that is not a child, such as a child's next round. The note's name is that
	// job's place. See HandsOverUndos.
	IndirectNote NoteKind = 12

	verdictNote NoteKind = 13
	// Stored tables may have empty notes of the kind 14, which nothing reads.

	// roundNote holds a Round.
	roundNote NoteKind = 15
	// fatalMessageNote holds a FatalMessage.
	fatalMessageNote NoteKind = 22
	// laterSuccessNote holds the value of SetHasLaterSuccess.
	laterSuccessNote NoteKind = 23
	// AcceptedIDNote names the id of a job that has succeeded, and whose undos the job of the note has; see NewAcceptedIDNote.
	AcceptedIDNote NoteKind = 24

	// These kinds are stored under the offset tableNotes, as are successorNote and overdueNote.
	endingList      NoteKind = 16
	deadlineList    NoteKind = 17
	windowEndList   NoteKind = 18
	timelineAgeList NoteKind = 19
	windowNote      NoteKind = 20
	timelineNote    NoteKind = 21
)

// NoteKind says where a note comes from. Each kind has names of its own.
type NoteKind byte

// Note is a named value of a job.
type Note struct {
	Kind  NoteKind
	Name  string
	Value []byte
}

// NewAcceptedIDNote returns the note for an id whose job was accepted at a time of the wall clock, in ms.
func NewAcceptedIDNote(id string, accepted int64) Note {
	return Note{Kind: AcceptedIDNote, Name: id, Value: appendVarints(nil, accepted)}
}

func offsetKey(kind byte, offset int64) string {
	return string(binary.BigEndian.AppendUint64([]byte{kind}, uint64(offset)))
}

const offsetKeyLength = 9

func noteKey(offset int64, kind NoteKind, name string) string {
	return offsetKey(kindNote, offset) + string([]byte{byte(kind)}) + name
}

// Note returns a copy of a note's value.
func (t *Table) Note(offset int64, kind NoteKind, name string) (value []byte, found bool, err error) {
	if name, err = t.storedName(offset, kind, name); err != nil {
		return nil, false, err
	}
	found, err = t.readNote(offset, kind, name, func(stored []byte) error {
		value = bytes.Clone(stored)
		return nil
	})
	return value, found, err
}

// SetNote stores a note of the job at an offset, and keeps n.Value. For the kinds that belong to a round, use SetRoundNote.
func (t *Table) SetNote(offset int64, n Note) { t.writeNote(offset, n.Kind, n.Name, n.Value) }

// RemoveNote undoes SetNote.
func (t *Table) RemoveNote(offset int64, kind NoteKind, name string) {
	t.deleteNote(offset, kind, name)
}

// ScanNotes visits the notes of a job in order, until visit returns false. It begins at the kind and the name of from, and ends
// after the notes of the kind last. Name and value are valid only during the visit, which must not change the table.
func (t *Table) ScanNotes(offset int64, from Note, last NoteKind, visit func(kind NoteKind, name, value []byte) (more bool)) error {
	var totals NoteTotals
	if from.Kind <= SignalNote || (from.Kind <= CallNote && CallNote <= last) {
		var err error
		if totals, err = t.NoteTotals(offset); err != nil {
			return err
		}
	}
	prefixLength := len(totals.roundPrefix(HandlerNote))
	from.Name = totals.roundPrefix(from.Kind) + from.Name
	return t.scanNotes(offset, from, last, func(kind NoteKind, name, value []byte) bool {
		if kind.belongsToRound() {
			name = name[min(prefixLength, len(name)):]
		}
		return visit(kind, name, value)
	})
}

// maxScanBytes limits the bytes that one call of Notes collects, since values may be large.
const maxScanBytes = 1 << 20

// Notes returns up to limit of a job's notes of one kind, ordered by name and beginning at from. It may return fewer than there
// are, but returns none only if there is none.
func (t *Table) Notes(offset int64, kind NoteKind, from string, limit int) (notes []Note, err error) {
	size := 0
	err = t.ScanNotes(offset, Note{Kind: kind, Name: from}, kind, func(_ NoteKind, name, value []byte) (more bool) {
		notes = append(notes, Note{kind, string(name), bytes.Clone(value)})
		size += len(value)
		return len(notes) < limit && size < maxScanBytes
	})
	return notes, err
}

// RemoveNotes removes up to limit stored notes of a job, or all its young ones. Pass "" as from at first, and then the next that the
// previous call returned. next is "" once no note is left. unread lists the removed signals that no handler has read.
func (t *Table) RemoveNotes(offset int64, from string, limit int) (next string, unread []SignalFacts, err error) {
	noteIfUnread := func(signal string, value []byte) {
		if facts, err := decodeSignalFacts(signal, value); err == nil && !facts.WasRead {
			unread = append(unread, facts)
		}
	}
	if t.youngNotes.byOffset[offset] != nil {
		for _, n := range t.takeYoungNotes(offset) {
			if n.Kind == signalFactsNote {
				noteIfUnread(n.Name, n.Value)
			}
		}
		return "", unread, nil
	}

	var keys []string
	from = max(from, offsetKey(kindNote, offset))
	err = t.buffered.scan(from, offsetKey(kindNote, offset+1), func(key, value []byte) (more bool) {
		keys = append(keys, string(key))
		if len(key) > offsetKeyLength && NoteKind(key[offsetKeyLength]) == signalFactsNote {
			noteIfUnread(string(key[offsetKeyLength+1:]), value)
		}
		return len(keys) < limit
	})
	if err != nil {
		return from, nil, err
	}

	for _, key := range keys {
		t.deleteKey(key)
	}
	if len(keys) < limit {
		return "", unread, nil
	}
	return keys[limit-1] + "\x00", unread, nil
}

// RemoveNotesFrom removes the notes of all jobs from an offset on, because the log has lost those records.
func (t *Table) RemoveNotesFrom(from int64) error {
	for {
		offset, err := t.FirstWithNotes(from)
		if offset >= NoRecord || err != nil {
			return err
		}
		if _, _, err := t.RemoveNotes(offset, "", math.MaxInt); err != nil {
			return err
		}
		from = offset + 1
	}
}

// FirstWithNotes returns the lowest offset at or after from that has notes, or math.MaxInt64 if there is none.
func (t *Table) FirstWithNotes(from int64) (int64, error) {
	stored, err := t.firstOffset(kindNote, from)
	return min(stored, t.firstWithYoungNotes(from)), err
}

// FirstJobWithNotes is like FirstWithNotes, but ignores the notes that belong to no job.
func (t *Table) FirstJobWithNotes(from int64) (offset int64, ok bool, err error) {
	offset, err = t.FirstWithNotes(from)
	return offset, offset < tableNotes && err == nil, err
}

func (t *Table) firstOffset(kind byte, from int64) (first int64, err error) {
	first = math.MaxInt64
	scanErr := t.buffered.scan(offsetKey(kind, from), string([]byte{kind + 1}), func(key, _ []byte) (more bool) {
		first, err = decodeOffsetKey(key)
		return false
	})
	return first, cmp.Or(scanErr, err)
}

func decodeOffsetKey(key []byte) (int64, error) {
	if len(key) < offsetKeyLength || binary.BigEndian.Uint64(key[1:]) > maxOffset {
		return 0, corrupt("note of a job", key)
	}
	return int64(binary.BigEndian.Uint64(key[1:])), nil
}

// NotesFrom returns the ranges of keys that must be deleted if a table's log loses the offsets from this one on. The keys lack
// the table's prefix.
func NotesFrom(offset int64) []KeyRange {
	return []KeyRange{
		{[]byte(offsetKey(kindNote, offset)), []byte(offsetKey(kindNote, NoRecord))},
		{[]byte(offsetKey(kindNote, tableNotes)), []byte(noteKey(tableNotes, firstTableList, ""))},
		{[]byte(noteKey(tableNotes, endingList, numberName(offset))), []byte(noteKey(tableNotes, endingList, numberName(NoRecord)))},
		{[]byte(timelineKey(offset)), []byte(timelineKey(NoRecord))},
	}
}

// NoteTotals counts the notes of a job, and has the few other numbers that only a job with notes needs.
type NoteTotals struct {
	Notes, Bytes           int64 // of its handler and its signals
	Children, OpenChildren int64
	Continued              int64 // how often it has begun a further round; see RoundUnit

	// Stored totals may end before these fields.
	Reached   int64 // the most calls that its handler had begun when it saved one
	RevivedAt int64 // when it was last brought back from the dead
	HurriedAt int64 // when its wait for a retry was last cut short, or it was brought back; each time is later than the last

	// They may also end before these; see recount.
	Order       int64 // of its last Event or Undo
	Events      int64 // that have been given a slot
	Undos       int64
	Indirect    int64 // the indirect descendants that it has ever had
	Deadline    int64 // see AddDeadline; 0: none
	HandedOrder int64 // the Order that its next undo gets in its parent; 0: it has handed over none

	// And before these.
	Build   int64         // of the program that has saved its last call; 0: not known
	Waivers kafka.Waivers // that an operator has given it
}

// HasUndosOrDescendants reports whether the job has undos, or has ever had a descendant.
func (n *NoteTotals) HasUndosOrDescendants() bool { return n.Undos+n.Children+n.Indirect > 0 }

// NoteTotals returns the totals of the job at an offset, or the zero value for a job without notes.
func (t *Table) NoteTotals(offset int64) (NoteTotals, error) {
	totals, _, err := t.FindNoteTotals(offset)
	return totals, err
}

// FindNoteTotals is like NoteTotals, but also reports whether totals are stored. They are the first note that RemoveNotes removes.
func (t *Table) FindNoteTotals(offset int64) (_ NoteTotals, found bool, _ error) {
	if totals, ok := t.totalsInWork[offset]; ok {
		return totals, true, nil
	}
	return t.readNoteTotals(offset)
}

func (t *Table) readNoteTotals(offset int64) (totals NoteTotals, found bool, err error) {
	found, err = t.readNote(offset, noteTotals, "", func(value []byte) (err error) {
		totals, err = decodeNoteTotals(value)
		return err
	})
	if found && err == nil && totals.Order == 0 && totals.Indirect == 0 && totals.Deadline == 0 {
		err = t.recount(offset, &totals)
	}
	return totals, found && err == nil, err
}

// recount restores Events, Undos and Indirect by counting the job's notes, for stored totals that end before those
// fields. Without them, a cancel would lose undos.
func (t *Table) recount(offset int64, totals *NoteTotals) error {
	counts := map[NoteKind]*int64{SlotNote: &totals.Events, UndoNote: &totals.Undos, IndirectNote: &totals.Indirect}
	return t.ScanNotes(offset, Note{Kind: SlotNote}, IndirectNote, func(kind NoteKind, _, _ []byte) (more bool) {
		if count := counts[kind]; count != nil {
			*count++
		}
		return true
	})
}

// CacheNoteTotals keeps the totals of a job in memory, which saves reading them. The job must be in work and have notes. The
// totals are dropped from memory when it is no longer in work.
func (t *Table) CacheNoteTotals(offset int64, totals NoteTotals) {
	if t.totalsInWork == nil {
		t.totalsInWork = map[int64]NoteTotals{}
	}
	t.totalsInWork[offset] = totals
}

// SetNoteTotals stores the totals.
func (t *Table) SetNoteTotals(offset int64, n NoteTotals) {
	if _, ok := t.totalsInWork[offset]; ok {
		t.totalsInWork[offset] = n
	}
	v := appendVarints(make([]byte, 0, 48), n.Notes+n.Continued*RoundUnit, n.Bytes, n.Children, n.OpenChildren)
	hasBuild := n.Build != 0 || n.Waivers != 0
	hasOrder := hasBuild || n.Order != 0 || n.Indirect != 0 || n.Deadline != 0
	if hasOrder || n.Reached != 0 || n.HurriedAt != 0 {
		v = appendVarints(v, n.Reached, n.RevivedAt, n.HurriedAt)
	}
	if hasOrder {
		v = appendVarints(v, n.Order, n.Events, n.Undos, n.Indirect, n.Deadline, n.HandedOrder)
	}
	if hasBuild {
		v = appendVarints(v, n.Build, int64(n.Waivers))
	}
	t.writeNote(offset, noteTotals, "", v)
}

func decodeNoteTotals(v []byte) (NoteTotals, error) {
	r := reader{rest: v}
	totals := NoteTotals{Notes: r.number(), Bytes: r.number(), Children: r.number(), OpenChildren: r.number()}
	totals.Continued = totals.Notes / RoundUnit
	totals.Notes %= RoundUnit
	if len(r.rest) > 0 {
		totals.Reached = r.number()
		totals.RevivedAt = r.number()
		totals.HurriedAt = r.number()
	}
	if len(r.rest) > 0 {
		for _, field := range [...]*int64{&totals.Order, &totals.Events, &totals.Undos, &totals.Indirect, &totals.Deadline, &totals.HandedOrder} {
			*field = r.upTo(math.MaxInt64 - 1)
		}
	}
	if len(r.rest) > 0 {
		totals.Build = r.number()
		totals.Waivers = kafka.Waivers(r.number())
	}
	if r.failed {
		return NoteTotals{}, corrupt("totals of notes", v)
	}
	return totals, nil
}

func checkNote(key, value []byte) (err error) {
	if _, err := decodeOffsetKey(key); err != nil || len(key) == offsetKeyLength {
		return corrupt("note of a job", key)
	}
	name := string(key[offsetKeyLength+1:])
	switch NoteKind(key[offsetKeyLength]) {
	case noteTotals:
		_, err = decodeNoteTotals(value)
	case ChildNote:
		_, err = DecodeChild(value)
	case signalFactsNote:
		_, err = decodeSignalFacts(name, value)
	case childFactsNote:
		_, err = decodeChildFacts(value)
	case successorNote:
		_, err = decodeSuccessor(name, value)
	case overdueNote:
		_, err = decodeOverdue(name)
	case CallNote, SlotNote:
		_, err = DecodeEvent(value)
	case UndoNote:
		_, err = DecodeUndo(Note{Name: name, Value: value})
	case UndoJobNote:
		_, err = DecodeUndoJob(value)
	case IndirectNote:
		_, err = DecodeIndirect(name)
	case verdictNote:
		_, err = decodeVerdict(value)
	case roundNote:
		_, err = decodeRound(value)
	case fatalMessageNote:
		_, err = decodeFatalMessage(name, value)
	case endingList:
		_, err = decodeEnding(name, value)
	case deadlineList, windowEndList, timelineAgeList:
		_, err = decodeTimer(name)
	case windowNote:
		_, err = decodeWindow(value)
	case timelineNote:
		_, err = decodeTimeline(value)
		if len(name) != len(numberName(0)) {
			err = corrupt("timeline of a job", key)
		}
	}
	return err
}
