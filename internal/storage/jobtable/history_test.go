package jobtable

import (
	"fmt"
	"maps"
	"math"
	"math/rand/v2"
	"slices"
	"testing"

	"github.com/runnelmq/runnel/internal/test/kit"
)

// sideModel is the history and the notes of one table, in plain slices and maps.
type sideModel struct {
	*testing.T
	r       *rand.Rand
	store   *fakeStore
	topic   *Topic
	table   *Table
	running *fakeBatch // staged, and not committed

	now     int64
	free    []int64 // offsets that have not ended
	history []Ended // single jobs, in the order of their ends
	notes   map[string]string
}

func (m *sideModel) open() {
	topic, tables, err := m.store.open(Limits{HeadLength: 2, YoungKeys: 20, DeltaBytes: 500, PageBytes: 40, PagedChanges: 2}, 1)
	kit.Check(m, err)
	m.topic, m.table = topic, tables[0]
}

func (m *sideModel) endCommit(succeeds bool) {
	if m.running == nil {
		return
	}
	if succeeds || m.r.IntN(2) == 0 {
		m.store.apply(m.running)
	}
	if succeeds {
		m.topic.Saved()
	} else {
		m.topic.Failed()
	}
	m.running = nil
}

func (m *sideModel) endJobs() {
	i := m.r.IntN(min(len(m.free), 8))
	e := Ended{Offset: m.free[i], Time: m.now, Attempts: 1, Outcome: Succeeded}
	for m.r.IntN(2) == 0 && m.free[i+int(e.Followers)+1] == e.Offset+e.Followers+1 {
		e.Followers++
	}
	if e.Followers == 0 {
		e.ID = []string{"", "a", "ab"}[m.r.IntN(3)]
		e.Value = fmt.Append(nil, e.Offset)
		e.Started = m.now - 2
	}
	m.free = slices.Delete(m.free, i, i+int(e.Followers)+1)
	m.table.AddToHistory(e)
	for n := range e.Followers + 1 {
		m.history = append(m.history, e.Job(e.Offset+n))
	}
}

// erase removes about a quarter of the history, and names a job that has not ended.
func (m *sideModel) erase() {
	offsets := []int64{m.free[0]}
	m.history = slices.DeleteFunc(m.history, func(e Ended) bool {
		if m.r.IntN(4) > 0 {
			return false
		}
		offsets = append(offsets, e.Offset)
		return true
	})
	slices.Sort(offsets)
	for i := range offsets {
		kit.Check(m, m.table.EraseFromHistory(offsets[i:]))
	}
}

// noteKindOf gives one of the model's three jobs the kind of note that ReloadNotes takes.
func noteKindOf(offset int64) NoteKind {
	if offset == 2 {
		return SlotNote
	}
	return HandlerNote
}

func (m *sideModel) act() {
	offset := m.r.Int64N(3)
	if m.r.IntN(4) == 0 {
		kit.Must(m.table.ReloadNotes(offset))(m)
	}
	switch n := m.r.IntN(20); {
	case n < 1:
		m.erase()
	case n < 7:
		m.endJobs()
	case n < 9:
		m.now++
	case n < 10 && len(m.history) > 0 && m.history[0].Time < m.now:
		oldest := m.history[0].Time
		for at := oldest; at == oldest; at, _, _ = m.table.OldestInHistory() {
			kit.Must(m.table.ForgetOldest())(m)
		}
		m.history = slices.DeleteFunc(m.history, func(e Ended) bool { return e.Time == oldest })
	case n < 13:
		note := Note{noteKindOf(offset), fmt.Sprint(m.r.IntN(6)), fmt.Append(nil, m.r.Int())}
		if m.r.IntN(20) == 0 {
			note.Value = make([]byte, maxYoungNoteBytes)
		}
		if first := kit.Must(m.table.FirstWithNotes(offset))(m); first != offset && m.r.IntN(4) > 0 {
			m.table.youngNotesOf(offset) // as for a job that gets the flag HasNotes
		}
		if m.r.IntN(5) == 0 {
			m.table.RemoveNote(offset, note.Kind, note.Name)
			delete(m.notes, fmt.Sprint(offset, "/", note.Name))
			break
		}
		m.table.SetNote(offset, note)
		m.notes[fmt.Sprint(offset, "/", note.Name)] = string(note.Value)
	case n < 14:
		for next, isFirst := "", true; isFirst || next != ""; isFirst = false {
			var err error
			next, _, err = m.table.RemoveNotes(offset, next, 2)
			kit.Check(m, err)
		}
		maps.DeleteFunc(m.notes, func(key, _ string) bool { return int64(key[0]-'0') == offset })
	case n < 18 && m.running == nil:
		m.running = stage(m.topic)
	case n < 18:
		m.endCommit(n > 14)
	case n < 19:
		m.endCommit(true)
		m.store.commit(m.topic)
		m.open()
	case m.r.IntN(8) == 0:
		m.table.Clear(0)
		m.history = nil
		clear(m.notes)
	case m.r.IntN(8) == 0:
		m.table.ClearButNotes(0)
		m.history = nil
	}
}

func describeEnded(jobs ...Ended) (texts []string) {
	for _, e := range jobs {
		e.Position = Entry{}
		texts = append(texts, fmt.Sprint(e))
	}
	return texts
}

func (m *sideModel) check() {
	var listed []Ended
	for from := Start; ; from = listed[len(listed)-1].Position.Next() {
		more := kit.Must(m.table.HistoryFrom(from, 1+m.r.IntN(4)))(m)
		if len(more) == 0 {
			break
		}
		listed = append(listed, more...)
	}
	slices.Reverse(listed)
	kit.Eq(m, "history", describeEnded(listed...), describeEnded(m.history...))

	var offsets, want []int64
	for _, run := range kit.Must(m.table.HistoryRuns(0, math.MaxInt))(m) {
		for offset := run.Offset; offset < run.End; offset++ {
			offsets = append(offsets, offset)
		}
	}
	withID := 0
	for _, e := range m.history {
		want = append(want, e.Offset)
		found, _, err := m.table.InHistory(e.Offset)
		kit.Check(m, err)
		kit.Eq(m, "job", describeEnded(found), describeEnded(e))
		if e.ID == "a" {
			withID++
		}
	}
	kit.Eq(m, "offsets", offsets, slices.Sorted(slices.Values(want)))
	_, isListed, _ := m.table.InHistory(m.free[0])
	kit.Eq(m, "an open job is listed", isListed, false)

	for last := (*Ended)(nil); ; withID-- {
		e, ok, err := m.table.HistoryOfID("a", last)
		kit.Check(m, err)
		if !ok {
			break
		}
		kit.Eq(m, "it is no newer than the last", last == nil || e.Time <= last.Time, true)
		last = &e
	}
	kit.Eq(m, "jobs with the id that are missing", withID, 0)

	notes := map[string]string{}
	for offset := range int64(3) {
		for _, n := range kit.Must(m.table.Notes(offset, noteKindOf(offset), "", math.MaxInt))(m) {
			value, _, _ := m.table.Note(offset, n.Kind, n.Name)
			kit.Eq(m, "note", value, n.Value)
			notes[fmt.Sprint(offset, "/", n.Name)] = string(n.Value)
		}
	}
	kit.Eq(m, "notes", notes, m.notes)
	first := int64(math.MaxInt64)
	for key := range m.notes {
		first = min(first, int64(key[0]-'0'))
	}
	kit.Eq(m, "first offset with notes", kit.Must(m.table.FirstWithNotes(0))(m), first)
}

// The history and the notes agree with a model through commits that overlap changes or fail, restarts and Clear.
func TestHistoryAndNotesAsAModel(t *testing.T) {
	seed := kit.Seed(t)
	for round := range uint64(kit.Rounds(20, 500)) {
		m := &sideModel{T: t, r: rand.New(rand.NewPCG(seed, round)), store: newFakeStore(), now: 10, notes: map[string]string{}}
		for offset := range int64(2000) {
			m.free = append(m.free, offset)
		}
		m.open()
		for range 200 {
			m.act()
			if m.r.IntN(5) == 0 {
				m.check()
			}
		}

		m.endCommit(true)
		kit.Check(t, m.table.ForgetFrom(0))
		for offset := range int64(3) {
			_, _, err := m.table.RemoveNotes(offset, "", math.MaxInt)
			kit.Check(t, err)
		}
		m.store.checkpoint(m.topic)
		kit.Eq(t, "keys that are left", m.store.keys, map[string]string{})
		kit.Eq(t, "buffered bytes", m.topic.bufferedBytes, 0)
	}
}

// A note outlives ClearButNotes while the commit runs that stores both an earlier Clear and the note.
func TestNoteBetweenTwoClears(t *testing.T) {
	for _, succeeds := range []bool{true, false} {
		m := &sideModel{T: t, r: rand.New(rand.NewPCG(1, 1)), store: newFakeStore()}
		m.open()
		m.table.SetNote(1, Note{HandlerNote, "old", []byte("v")})
		m.store.commit(m.topic)
		m.table.Clear(0)
		want := Note{HandlerNote, "new", []byte("v")}
		m.table.SetNote(1, want)
		m.running = stage(m.topic)
		m.table.ClearButNotes(0)
		m.endCommit(succeeds)
		m.store.commit(m.topic)
		m.open()
		kit.Eq(t, "notes", kit.Must(m.table.Notes(1, HandlerNote, "", math.MaxInt))(t), []Note{want})
	}
}

func TestSpanLargerThanAChunk(t *testing.T) {
	_, tables, err := newFakeStore().open(DefaultLimits, 1)
	kit.Check(t, err)
	const last = 2*maxChunkJobs + 5
	tables[0].AddToHistory(Ended{Followers: last, Time: 1, Outcome: WasCancelled})
	next := int64(last)
	for from := Start; next >= 0; {
		for _, e := range kit.Must(tables[0].HistoryFrom(from, 50_000))(t) {
			if e.Offset != next {
				t.Fatalf("got offset %d, want %d", e.Offset, next)
			}
			next--
			from = e.Position.Next()
		}
	}
}

// storeOfAWorkflow has a key of each kind that notes, children, successors, vouchers and the history use.
func storeOfAWorkflow(t testing.TB) *fakeStore {
	store := newFakeStore()
	topic, tables, err := store.open(DefaultLimits, 1)
	kit.Check(t, err)
	table := tables[0]
	place := Place{[16]byte{15: 1}, Location{2, 3}}
	table.SetNoteTotals(1, NoteTotals{Notes: 1, Bytes: 2, Children: 3, OpenChildren: 4})
	table.SetNote(1, Note{HandlerNote, "a", []byte("v")})
	table.SetNote(1, Note{SignalNote, "b", nil})
	table.SetNote(1, Note{ChildNote, "c", (&Child{place, End{Died, []byte("r")}}).Encode()})
	table.SetSignalFacts(1, SignalFacts{Name: "b", Time: 2, WasRead: true, JobID: "i"})
	table.SetChildFacts(1, "c", ChildFacts{2, End{Succeeded, []byte("v")}})
	table.SetNoteTotals(2, NoteTotals{Notes: 1, Bytes: 2, Reached: 5, RevivedAt: 6, HurriedAt: 7})
	table.SetSuccessor(Successor{Offset: 4, ID: "i", IsNextRound: true})
	table.SetSuccessor(Successor{Offset: 5, ID: "i", IsSuperseded: true})
	table.AddOverdue(OverdueEntry{Key: -1, NotBefore: 2, Offset: 3})
	table.SetLink(2, Link{place, "c"})
	table.AddReport(2, End{Succeeded, []byte("v")})
	table.AddToHistory(Ended{
		Offset: 3, End: End{Succeeded, []byte("v")}, ID: "i", Attempts: 2, Reason: "r", Started: 4, Time: 5, RecordTime: 3,
	})
	store.checkpoint(topic)
	vouchers := []Voucher{
		{Offset: 1, Serial: 2, Time: 3, Name: "a", Value: []byte("v"), Children: []NamedChild{{"c", place}}},
		{Offset: 1, Serial: 3, Time: 3, Finishes: true, Value: []byte("v"), Children: []NamedChild{{Place: place}}},
	}
	for _, voucher := range vouchers {
		store.keys[string(prefixOf(0))+voucher.Key()] = string(voucher.Encode())
	}
	kit.Eq(t, "vouchers", kit.Must(table.Vouchers())(t), vouchers)
	return store
}

func TestRecordTimesOfAChunk(t *testing.T) {
	for value, want := range map[string][2]int64{"00 06 01": {3, 2}, "00 06 05": {3, 0}, "00": {0, 0}} {
		spans := make([]Ended, 2)
		kit.Check(t, decodeRecordTimes(unhex(value), spans))
		kit.Eq(t, value, [2]int64{spans[0].RecordTime, spans[1].RecordTime}, want)
	}
	wantCorrupt(t, "a missing time", decodeRecordTimes(unhex("00 06"), make([]Ended, 2)))
}

// The stored bytes are those of docs/dev/format.md.
func TestStoredKeysOfAWorkflow(t *testing.T) {
	const place = "00000000000000000000000000000001 04 06"
	want := map[string]string{
		"16 8000000000000001 0000000000000002":       "02 76",
		"17 7ffffffffffffffb 1ffffffffffe0000":       "06 00 02 04 04 0269 0272 0276",
		"18 8000000000000005 1ffffffffffe0000":       "00 06",
		"19 8000000000000000 0000000000000003":       "02 0a 8080f0ffffffffff3f",
		"68 01 69 7ffffffffffffffb 1ffffffffffffffd": "",
		"6e 0000000000000001 00":                     "02 04 06 08",
		"6e 0000000000000001 01 61":                  "76",
		"6e 0000000000000001 02 62":                  "",
		"6e 0000000000000001 03 63":                  place + "08 72",
		"6e 0000000000000001 04 62":                  "04 02 0269",
		"6e 0000000000000001 05 63":                  "04 02 76",
		"6e 0000000000000002 00":                     "02 04 00 00 0a 0c 0e",
		"6f 0000000000000002":                        place + "63",
		"72 0000000000000001 0000000000000002":       "00 06 0261 0276" + place + "0263",
		"72 0000000000000001 0000000000000003":       "02 06 00 0276" + place + "00",

		// The notes of no job.
		"6e 2000000000000000 06 0000000000000004":                                   "02 00 0269",
		"6e 2000000000000000 06 0000000000000005":                                   "00 02 0269",
		"6e 2000000000000000 07 ffffffffffffffff 0000000000000002 0000000000000003": "",
	}
	store := storeOfAWorkflow(t)
	kit.Eq(t, "keys", len(store.keys), len(want))
	for key, value := range want {
		stored, found := store.keys[string(prefixOf(0))+string(unhex(key))]
		kit.Eq(t, "it has "+key, found, true)
		wantBytes(t, key, []byte(stored), value)
		kit.Check(t, CheckKey(0, unhex(key), []byte(stored)))
		if key[:2] != "6e" && key[:2] != "18" && value != "" {
			wantCorrupt(t, key, CheckKey(0, unhex(key), nil))
		}
	}
}

// What storeOfAWorkflow has stored comes back after a restart.
func TestFactsAndSuccessorsAreReadBack(t *testing.T) {
	_, tables, err := storeOfAWorkflow(t).open(DefaultLimits, 1)
	kit.Check(t, err)
	table := tables[0]
	signal, _, err := table.SignalFacts(1, "b")
	kit.Check(t, err)
	overdue, _, err := table.FirstOverdue(-1)
	kit.Check(t, err)

	kit.Eq(t, "signal", signal, SignalFacts{Name: "b", Time: 2, WasRead: true, JobID: "i"})
	kit.Eq(t, "overdue job", overdue, OverdueEntry{Key: -1, NotBefore: 2, Offset: 3})
	kit.Eq(t, "child", kit.Must(table.ChildFacts(1, "c"))(t), ChildFacts{2, End{Succeeded, []byte("v")}})
	kit.Eq(t, "totals", kit.Must(table.NoteTotals(2))(t), NoteTotals{Notes: 1, Bytes: 2, Reached: 5, RevivedAt: 6, HurriedAt: 7})
	kit.Eq(t, "successors", kit.Must(table.Successors())(t),
		[]Successor{{Offset: 4, ID: "i", IsNextRound: true}, {Offset: 5, ID: "i", IsSuperseded: true}})
}
