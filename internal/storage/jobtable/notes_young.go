package jobtable

import (
	"bytes"
	"cmp"
	"math"
	"slices"
	"sort"
	"strings"
)

// Most workflows end within moments, and their notes are then removed. So a job's first notes are young, as the job is: they stay in
// memory, and deltas make them durable. The notes of one job are either all young or all stored. They are stored by the next
// checkpoint, or as soon as they are too large.

// The limits of a job's young notes.
const (
	maxYoungNotes     = 256
	maxYoungNoteBytes = 4 << 10 // of a note's name and value
	maxReloadedBytes  = 1 << 10 // of all its notes; see ReloadNotes
)

// youngNotes has the notes of the jobs that have none in the store.
type youngNotes struct {
	byOffset map[int64]*jobNotes
	offsets  entrySet // the keys of byOffset
}

// jobNotes is the notes of one job, in the order of their keys.
type jobNotes struct{ notes []Note }

// find returns the position of a note, or where it belongs.
func (j *jobNotes) find(kind NoteKind, name string) (_ int, found bool) {
	return sort.Find(len(j.notes), func(n int) int {
		if other := j.notes[n].Kind; other != kind {
			return cmp.Compare(kind, other)
		}
		return strings.Compare(name, j.notes[n].Name)
	})
}

// isFirstNote reports whether a change gives a job the flag HasNotes, and the store is known to have no note of the job. A record
// that has never been read may have notes from before a repair.
func isFirstNote(old, job *Job) bool {
	wasRead := old.State != Finished && old.State != Unclassified && old.State != Uncommitted && !old.Is(NeverRead)
	return job.Is(HasNotes) && !old.Is(HasNotes) && job.Followers == 0 && wasRead
}

// youngNotesOf returns the young notes of a job, and begins them if it has none.
func (t *Table) youngNotesOf(offset int64) *jobNotes {
	y := &t.youngNotes
	if y.byOffset[offset] == nil {
		if y.byOffset == nil {
			y.byOffset = map[int64]*jobNotes{}
		}
		y.byOffset[offset] = &jobNotes{make([]Note, 0, 4)}
		y.offsets.add(Entry{Offset: offset})
		t.topic.youngNotes++
	}
	return y.byOffset[offset]
}

// readNote reads a note as Store.Get does. name is the one in its key.
func (t *Table) readNote(offset int64, kind NoteKind, name string, fn func(value []byte) error) (found bool, err error) {
	young := t.youngNotes.byOffset[offset]
	if young == nil {
		return t.buffered.get(noteKey(offset, kind, name), fn)
	}
	n, found := young.find(kind, name)
	if !found {
		return false, nil
	}
	return true, fn(young.notes[n].Value)
}

// scanNotes visits the notes of a job from a kind and a name on, up to the kind last. The names are those in their keys.
func (t *Table) scanNotes(offset int64, from Note, last NoteKind, visit func(kind NoteKind, name, value []byte) (more bool)) error {
	young := t.youngNotes.byOffset[offset]
	if young == nil {
		return t.buffered.scan(noteKey(offset, from.Kind, from.Name), noteKey(offset, last+1, ""), func(key, value []byte) bool {
			return visit(NoteKind(key[offsetKeyLength]), key[offsetKeyLength+1:], value)
		})
	}
	first, _ := young.find(from.Kind, from.Name)
	var name []byte
	for _, n := range young.notes[first:] {
		name = append(name[:0], n.Name...)
		if n.Kind > last || !visit(n.Kind, name, n.Value) {
			break
		}
	}
	return nil
}

// writeNote sets a note, and keeps value. name is the one in its key.
func (t *Table) writeNote(offset int64, kind NoteKind, name string, value []byte) {
	if young := t.youngNotes.byOffset[offset]; young != nil {
		// The transaction that enqueues an undo writes a note straight to the store, so a job with an undo has its notes there.
		if len(young.notes) < maxYoungNotes && len(name)+len(value) <= maxYoungNoteBytes && kind != UndoNote {
			t.setYoungNote(offset, young, Note{kind, name, value})
			return
		}
		t.storeYoungNotes(offset)
	}
	t.setKey(noteKey(offset, kind, name), value)
}

func (t *Table) deleteNote(offset int64, kind NoteKind, name string) {
	young := t.youngNotes.byOffset[offset]
	if young == nil {
		t.deleteKey(noteKey(offset, kind, name))
	} else if n, found := young.find(kind, name); found {
		t.topic.delta.removeNote(t.partition, offset, kind, name)
		t.touchYoung()
		young.notes = slices.Delete(young.notes, n, n+1)
		t.topic.youngKeys--
	}
}

func (t *Table) setYoungNote(offset int64, young *jobNotes, note Note) {
	t.topic.delta.setNote(t.partition, offset, &note)
	t.touchYoung()
	if n, found := young.find(note.Kind, note.Name); found {
		young.notes[n] = note
	} else {
		young.notes = slices.Insert(young.notes, n, note)
		t.topic.youngKeys++
	}
}

// ReloadNotes makes the stored notes of a job young if they are only a few events and their totals, and reports whether it has. Call it
// before an attempt: a retry would otherwise read the store for them four times. Steps and signals stay where they are, since damage to
// any delta would lose them.
func (t *Table) ReloadNotes(offset int64) (isReloaded bool, _ error) {
	if t.youngNotes.byOffset[offset] != nil || !t.topic.store.HasRaisedFormat() || t.topic.IsFull() {
		return false, nil
	}
	var notes []Note
	size := 0
	mayReload := false
	err := t.scanNotes(offset, Note{}, math.MaxUint8-1, func(kind NoteKind, name, value []byte) (more bool) {
		notes = append(notes, Note{kind, string(name), bytes.Clone(value)})
		size += len(name) + len(value)
		mayReload = (kind == noteTotals || kind == SlotNote) && size <= maxReloadedBytes
		return mayReload
	})
	if err != nil || !mayReload {
		return false, err
	}
	for _, n := range notes {
		t.deleteKey(noteKey(offset, n.Kind, n.Name))
		t.setYoungNote(offset, t.youngNotesOf(offset), n)
	}
	return true, nil
}

// takeYoungNotes removes the young notes of a job, and returns them.
func (t *Table) takeYoungNotes(offset int64) []Note {
	y := &t.youngNotes
	young := y.byOffset[offset]
	if young == nil {
		return nil
	}
	t.topic.delta.dropNotes(t.partition, offset)
	t.touchYoung()
	t.topic.youngKeys -= len(young.notes)
	t.topic.youngNotes--
	t.topic.hasOldNotes = true
	delete(y.byOffset, offset)
	y.offsets.remove(Entry{Offset: offset})
	return young.notes
}

// storeYoungNotes has the next commit write the young notes of a job as keys.
func (t *Table) storeYoungNotes(offset int64) {
	for _, n := range t.takeYoungNotes(offset) {
		t.setKey(noteKey(offset, n.Kind, n.Name), n.Value)
	}
}

func (t *Table) storeAllYoungNotes() {
	for offset := range t.youngNotes.byOffset {
		t.storeYoungNotes(offset)
	}
	t.youngNotes = youngNotes{}
}

// ReplayedWithNotes returns the tables to which Replay has given young notes, until the next checkpoint stores those.
func (t *Topic) ReplayedWithNotes() []*Table { return t.replayedWithNotes }

// DropYoungNotesFrom forgets the young notes from an offset on, because the log has lost those records. The store deletes the
// stored ones itself; see NotesFrom.
func (t *Table) DropYoungNotesFrom(from int64) {
	for offset := range t.youngNotes.byOffset {
		if offset >= from {
			t.takeYoungNotes(offset)
		}
	}
}

// firstWithYoungNotes returns the lowest offset at or after from that has young notes, or math.MaxInt64.
func (t *Table) firstWithYoungNotes(from int64) int64 {
	first := int64(math.MaxInt64)
	t.youngNotes.offsets.eachIn(Entry{Offset: from}, end, func(e Entry) (more bool) {
		if len(t.youngNotes.byOffset[e.Offset].notes) == 0 {
			return true
		}
		first = e.Offset
		return false
	})
	return first
}

// dropOutdatedNotes forgets the young notes of the jobs that have notes in the store too. That happens if damage has taken the last
// deltas, and the stored notes are then the newer ones.
func (t *Table) dropOutdatedNotes() error {
	for offset := range t.youngNotes.byOffset {
		first, err := t.firstOffset(kindNote, offset)
		if err != nil {
			return err
		}
		if first == offset {
			t.takeYoungNotes(offset)
		}
	}
	return nil
}
