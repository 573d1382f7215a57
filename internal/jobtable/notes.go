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

// RemoveNotes removes up to limit notes of a job. from is "" or the next of the last call, which is "" if none is left.
func (t *Table) RemoveNotes(offset int64, from string, limit int) (next string, err error) {
	var keys []string
	from = max(from, offsetKey(kindNote, offset))
	err = t.scanKeys(from, offsetKey(kindNote, offset+1), func(key, _ []byte) (more bool) {
		keys = append(keys, string(key))
		return len(keys) < limit
	})
	if err != nil {
		return from, err
	}
	for _, key := range keys {
		t.deleteKey(key)
	}
	if len(keys) < limit {
		return "", nil
	}
	return keys[limit-1] + "\x00", nil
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

// NoteTotals counts the notes of a job.
type NoteTotals struct {
	Notes, Bytes           int64 // of its handler and its signals
	Children, OpenChildren int64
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
	t.setKey(noteKey(offset, noteTotals, ""), appendVarints(nil, n.Notes, n.Bytes, n.Children, n.OpenChildren))
}

func decodeNoteTotals(v []byte) (NoteTotals, error) {
	r := reader{rest: v}
	totals := NoteTotals{r.number(), r.number(), r.number(), r.number()}
	if r.failed {
		return NoteTotals{}, corrupt("totals of notes", v)
	}
	return totals, nil
}

func checkNote(key, value []byte) (err error) {
	if _, err := decodeOffsetKey(key); err != nil || len(key) == offsetKeyLength {
		return corrupt("note of a job", key)
	}
	switch NoteKind(key[offsetKeyLength]) {
	case noteTotals:
		_, err = decodeNoteTotals(value)
	case ChildNote:
		_, err = DecodeChild(value)
	}
	return err
}
