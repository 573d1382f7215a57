package jobtable

import (
	"bytes"
	"cmp"
	"encoding/binary"
	"math"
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

	// 9c9eeab6 lacks the others. It passes over them, and removes those of a job together with the rest.
	signalFactsNote NoteKind = 4
	childFactsNote  NoteKind = 5
	successorNote   NoteKind = 6
	overdueNote     NoteKind = 7
)

// NoteKind says where a note comes from. Each kind has names of its own.
type NoteKind byte

// Note is a named value of a job.
type Note struct {
	Kind  NoteKind
	Name  string
	Value []byte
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
	found, err = t.getKey(noteKey(offset, kind, name), func(stored []byte) error {
		value = bytes.Clone(stored)
		return nil
	})
	return value, found, err
}

// SetNote keeps the note's value.
func (t *Table) SetNote(offset int64, n Note) { t.setKey(noteKey(offset, n.Kind, n.Name), n.Value) }

// maxScanBytes ends a scan of notes, whose values may be large.
const maxScanBytes = 1 << 20

// Notes returns some of a job's notes of one kind, by name from that one on. It returns up to limit, and none only if
// there is none.
func (t *Table) Notes(offset int64, kind NoteKind, from string, limit int) (notes []Note, err error) {
	size := 0
	err = t.scanKeys(noteKey(offset, kind, from), noteKey(offset, kind+1, ""), func(key, value []byte) (more bool) {
		notes = append(notes, Note{kind, string(key[offsetKeyLength+1:]), bytes.Clone(value)})
		size += len(value)
		return len(notes) < limit && size < maxScanBytes
	})
	return notes, err
}

// RemoveNotes removes up to limit notes of a job. from is "" or the next of the last call, which is "" if none is left. It also
// returns the signals among them that no handler has read.
func (t *Table) RemoveNotes(offset int64, from string, limit int) (next string, unread []SignalFacts, err error) {
	var keys []string
	from = max(from, offsetKey(kindNote, offset))
	err = t.scanKeys(from, offsetKey(kindNote, offset+1), func(key, value []byte) (more bool) {
		keys = append(keys, string(key))
		if len(key) > offsetKeyLength && NoteKind(key[offsetKeyLength]) == signalFactsNote {
			if facts, err := decodeSignalFacts(string(key[offsetKeyLength+1:]), value); err == nil && !facts.WasRead {
				unread = append(unread, facts)
			}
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

// FirstWithNotes returns the lowest offset from this one on that has notes, or math.MaxInt64.
func (t *Table) FirstWithNotes(from int64) (int64, error) { return t.firstOffset(kindNote, from) }

func (t *Table) firstOffset(kind byte, from int64) (first int64, err error) {
	first = math.MaxInt64
	scanErr := t.scanKeys(offsetKey(kind, from), string([]byte{kind + 1}), func(key, _ []byte) (more bool) {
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

// NotesFrom returns the range of a table's keys, without the prefix, that has the notes of all offsets from this one on.
func NotesFrom(offset int64) (from, to string) {
	return offsetKey(kindNote, offset), string([]byte{kindNote + 1})
}

// NoteTotals counts the notes of a job, and has the few other numbers that only a job with notes needs.
type NoteTotals struct {
	Notes, Bytes           int64 // of its handler and its signals
	Children, OpenChildren int64

	// A keeper of 9c9eeab6 sets these back to 0.
	Reached   int64 // the most calls that its handler had begun when it saved one
	RevivedAt int64 // when it was last brought back from the dead
	HurriedAt int64 // when its wait for a retry was last cut short, or it was brought back; each time is later than the last
}

// NoteTotals returns zeros for a job without notes.
func (t *Table) NoteTotals(offset int64) (totals NoteTotals, err error) {
	_, err = t.getKey(noteKey(offset, noteTotals, ""), func(value []byte) (err error) {
		totals, err = decodeNoteTotals(value)
		return err
	})
	return totals, err
}

// SetNoteTotals stores the totals.
func (t *Table) SetNoteTotals(offset int64, n NoteTotals) {
	v := appendVarints(nil, n.Notes, n.Bytes, n.Children, n.OpenChildren)
	if n.Reached != 0 || n.HurriedAt != 0 {
		v = appendVarints(v, n.Reached, n.RevivedAt, n.HurriedAt)
	}
	t.setKey(noteKey(offset, noteTotals, ""), v)
}

func decodeNoteTotals(v []byte) (NoteTotals, error) {
	r := reader{rest: v}
	totals := NoteTotals{Notes: r.number(), Bytes: r.number(), Children: r.number(), OpenChildren: r.number()}
	if len(r.rest) > 0 {
		totals.Reached = r.number()
		totals.RevivedAt = r.number()
		totals.HurriedAt = r.number()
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
	}
	return err
}
