package jobtable

import (
	"cmp"
	"encoding/binary"
)

// tableNotes is the offset under which a table has the notes that belong to no job. No log reaches it.
const tableNotes = maxOffset

// Successor is a record that will take an id, and that the queue has not read yet.
type Successor struct {
	Offset       int64
	ID           string
	IsNextRound  bool // the job that had the id has produced it
	IsSuperseded bool // a later record has taken its place already
}

func numberName(numbers ...int64) string {
	var name []byte
	for _, n := range numbers {
		name = binary.BigEndian.AppendUint64(name, uint64(n))
	}
	return string(name)
}

// numberAt returns one of the numbers of a numberName.
func numberAt(name string, i int) int64 {
	return int64(binary.BigEndian.Uint64([]byte(name[8*i : 8*i+8])))
}

// SetSuccessor stores a successor, or replaces the one at the same offset.
func (t *Table) SetSuccessor(s Successor) {
	value := appendText(appendVarints(nil, oneIf(s.IsNextRound), oneIf(s.IsSuperseded)), s.ID)
	t.setKey(noteKey(tableNotes, successorNote, numberName(s.Offset)), value)
}

// RemoveSuccessor undoes SetSuccessor.
func (t *Table) RemoveSuccessor(offset int64) {
	t.deleteKey(noteKey(tableNotes, successorNote, numberName(offset)))
}

// Successors returns all successors of the table, ordered by offset.
func (t *Table) Successors() (all []Successor, err error) {
	scanErr := t.buffered.scan(noteKey(tableNotes, successorNote, ""), noteKey(tableNotes, successorNote+1, ""), func(key, value []byte) bool {
		var s Successor
		s, err = decodeSuccessor(string(key[offsetKeyLength+1:]), value)
		all = append(all, s)
		return err == nil
	})
	if err := cmp.Or(scanErr, err); err != nil {
		return nil, err
	}
	return all, nil
}

func decodeSuccessor(name string, v []byte) (Successor, error) {
	r := reader{rest: v}
	s := Successor{IsNextRound: r.upTo(1) == 1, IsSuperseded: r.upTo(1) == 1, ID: r.text(MaxID)}
	if r.failed || len(name) != 8 {
		return Successor{}, corrupt("successor of a job", v)
	}
	s.Offset = int64(binary.BigEndian.Uint64([]byte(name)))
	return s, nil
}

// OverdueEntry lists a job that is Held and Overdue. Such a job's place in line depends on its time, but the index of held jobs
// is ordered by offset.
type OverdueEntry struct{ Key, NotBefore, Offset int64 }

func (e OverdueEntry) key() string {
	return noteKey(tableNotes, overdueNote, numberName(e.Key, e.NotBefore, e.Offset))
}

// AddOverdue lists a job.
func (t *Table) AddOverdue(e OverdueEntry) {
	t.setKey(e.key(), []byte{})
	t.lacksOverdue = false
}

// RemoveOverdue undoes AddOverdue.
func (t *Table) RemoveOverdue(e OverdueEntry) { t.deleteKey(e.key()) }

// FirstOverdue returns the key's entry with the earliest time. A stored entry may no longer match its job.
func (t *Table) FirstOverdue(key int64) (_ OverdueEntry, ok bool, err error) {
	if t.lacksOverdue {
		return OverdueEntry{}, false, nil
	}
	if _, hasAny, err := t.overdueFrom(""); !hasAny {
		t.lacksOverdue = err == nil
		return OverdueEntry{}, false, err
	}
	first, ok, err := t.overdueFrom(numberName(key))
	return first, ok && first.Key == key, err
}

func (t *Table) overdueFrom(name string) (_ OverdueEntry, ok bool, _ error) {
	notes, err := t.Notes(tableNotes, overdueNote, name, 1)
	if len(notes) == 0 {
		return OverdueEntry{}, false, err
	}
	e, err := decodeOverdue(notes[0].Name)
	return e, err == nil, err
}

func decodeOverdue(name string) (OverdueEntry, error) {
	if len(name) != len(numberName(0, 0, 0)) {
		return OverdueEntry{}, corrupt("overdue job", []byte(name))
	}
	return OverdueEntry{numberAt(name, 0), numberAt(name, 1), numberAt(name, 2)}, nil
}
