package jobtable

import (
	"fmt"
	"math"
	"strings"
	"testing"

	"github.com/runnelmq/runnel/internal/test/kit"
)

// beginWorkflow gives the job at an offset its first note, "a", and adds the job if the table lacks it.
func beginWorkflow(t *testing.T, table *Table, offset int64) {
	if offset >= table.Next() {
		kit.Check(t, table.Append(Job{Offset: offset, State: InWork}))
	}
	old := kit.Must(table.Get(offset))(t)
	job := old
	job.Set(HasNotes)
	kit.Check(t, table.Put(old, job))
	table.SetNote(offset, Note{HandlerNote, "a", []byte("v")})
}

func (s *fakeStore) countNotes() int { return len(s.rowsOf(kindNote)) }

func noteOf(t *testing.T, table *Table, offset int64) string {
	value, _, err := table.Note(offset, HandlerNote, "a")
	kit.Check(t, err)
	return string(value)
}

// The stored bytes are those of docs/dev/format.md.
func TestStoredNotesOfADelta(t *testing.T) {
	store := newFakeStore()
	topic, table := openOne(t, store, DefaultLimits)
	beginWorkflow(t, table, 1)
	table.RemoveNote(1, HandlerNote, "a")
	_, _, err := table.RemoveNotes(1, "", 1)
	kit.Check(t, err)
	store.commit(topic)
	want := string(unhex("0e 00 02 02 0261 0276" + "10 00 02 02 0261" + "12 00 02"))
	kit.Eq(t, "the delta ends with the changes of notes", strings.HasSuffix(store.keys[firstDelta], want), true)
	kit.Eq(t, "the deltas have old notes", topic.HasOldNotes(), true)
}

func TestYoungNotesNeedNoKeyAndNoRead(t *testing.T) {
	store := newFakeStore()
	topic, table := openOne(t, store, DefaultLimits)
	beginWorkflow(t, table, 0)
	store.commit(topic)
	before := store.reads
	kit.Eq(t, "notes", len(kit.Must(table.Notes(0, HandlerNote, "", math.MaxInt))(t)), 1)
	kit.Eq(t, "reads and keys of notes", []int{store.reads - before, store.countNotes()}, []int{0, 0})

	topic, table = openOne(t, store, DefaultLimits)
	kit.Eq(t, "note after a restart", noteOf(t, table, 0), "v")
	store.commit(topic)
	kit.Eq(t, "keys of notes after a checkpoint", store.countNotes(), 1)
}

func TestNotesThatCannotStayYoungAreAllStored(t *testing.T) {
	for name, add := range map[string]func(*Table) (notes int){
		"a large one": func(table *Table) int {
			table.SetNote(0, Note{HandlerNote, "b", make([]byte, maxYoungNoteBytes)})
			return 1
		},
		"many": func(table *Table) int {
			for n := range maxYoungNotes {
				table.SetNote(0, Note{HandlerNote, fmt.Sprint(n), nil})
			}
			return maxYoungNotes
		},
		"an undo": func(table *Table) int {
			table.SetUndo(0, &Undo{Order: 1})
			return 1
		},
	} {
		store := newFakeStore()
		topic, table := openOne(t, store, DefaultLimits)
		beginWorkflow(t, table, 0)
		store.commit(topic)
		added := add(table)
		table.SetNote(0, Note{HandlerNote, "a", []byte("later")})
		store.commit(topic)
		kit.Eq(t, "keys of notes with "+name, store.countNotes(), 1+added)
		_, table = openOne(t, store, DefaultLimits)
		kit.Eq(t, "note after a restart with "+name, noteOf(t, table, 0), "later")
	}
}

// A repair drops a table, but its workflows keep their steps.
func TestLostTableKeepsItsYoungNotes(t *testing.T) {
	store := newFakeStore()
	topic, table := openOne(t, store, DefaultLimits)
	beginWorkflow(t, table, 0)
	beginWorkflow(t, table, 2)
	store.commit(topic)
	table.SetNote(2, Note{HandlerNote, "a", []byte("later")})
	store.commit(topic)
	table.SetNote(0, Note{HandlerNote, "a", []byte("after the gap")})
	store.commit(topic)
	// The damage has taken the second delta. Suppose that its commit has also stored the notes of one job.
	delete(store.keys, string(prefixOf(AllPartitions))+deltaKey(1))
	store.keys[string(prefixOf(0))+noteKey(2, HandlerNote, "a")] = "later"
	store.sorted = nil

	topic = NewTopic(store, prefixOf, DefaultLimits)
	table = topic.OpenLost(0, 0)
	kit.Check(t, topic.Replay(func(int32) (*Table, error) { return table, nil }))
	table.ClearButNotes(0)
	store.commit(topic)

	_, table = openOne(t, store, DefaultLimits)
	kit.Eq(t, "jobs", table.Count(ByOffset), 0)
	kit.Eq(t, "notes", []string{noteOf(t, table, 0), noteOf(t, table, 2)}, []string{"v", "later"})
}

func TestOnlyFewEventsBecomeYoungAgain(t *testing.T) {
	store := newFakeStore()
	topic, table := openOne(t, store, DefaultLimits)
	const retry, longError, workflow = 0, 2, 4
	beginWorkflow(t, table, workflow)
	table.SetEvent(retry, 0, &Event{Error: "down"})
	table.SetEvent(longError, 0, &Event{Error: strings.Repeat("x", maxReloadedBytes)})
	store.checkpoint(topic)

	for _, offset := range []int64{retry, longError, workflow} {
		kit.Eq(t, fmt.Sprint("job ", offset, " is reloaded"), kit.Must(table.ReloadNotes(offset))(t), offset == retry)
	}
	store.commit(topic)
	kit.Eq(t, "keys of notes", store.countNotes(), 2)
	_, table = openOne(t, store, DefaultLimits)
	kit.Eq(t, "events after a restart", len(kit.Must(table.Notes(retry, SlotNote, "", math.MaxInt))(t)), 1)
}

func TestRemoveNotesFromTakesYoungAndStoredOnes(t *testing.T) {
	store := newFakeStore()
	topic, table := openOne(t, store, DefaultLimits)
	beginWorkflow(t, table, 0)
	beginWorkflow(t, table, 2)
	store.checkpoint(topic)
	beginWorkflow(t, table, 4)
	kit.Check(t, table.RemoveNotesFrom(1))
	kit.Eq(t, "notes", []string{noteOf(t, table, 0), noteOf(t, table, 2), noteOf(t, table, 4)}, []string{"v", "", ""})
}
