package jobtable

import (
	"encoding/hex"
	"errors"
	"fmt"
	"maps"
	"math"
	"slices"
	"strings"
	"testing"

	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/test/kit"
)

// unhex decodes bytes that are written in groups.
func unhex(text string) []byte {
	bytes, err := hex.DecodeString(strings.ReplaceAll(text, " ", ""))
	if err != nil {
		panic(err)
	}
	return bytes
}

func wantBytes(t *testing.T, what string, got []byte, want string) {
	t.Helper()
	kit.Eq(t, what, hex.EncodeToString(got), hex.EncodeToString(unhex(want)))
}

// The stored bytes are those of docs/dev/format.md. The first job, and the first two owners, are as release 3 has them.
func TestStoredValues(t *testing.T) {
	for want, job := range map[string]Job{
		"064101 04 06 08 0a 0c 01 0e 02 69 72": {
			Offset: 3, State: Retrying, Attempts: 2, Crashes: 1, ID: "i", Key: 3, NotBefore: 4, Since: 5, ReadyBatch: 6,
			RetryAt: -1, Time: 7, Reason: "r", Flags: HasSlot | Unreadable,
		},
		"8d0000 04 00 0000000000000000":     {Offset: 1, Followers: 2, State: Fresh},
		"8e0000 00 04 0000000000000000":     {Offset: 3, State: Unclassified, Flags: Undated},
		"880000 00 80c007 0000000000000000": {Offset: 3, State: Dead, Flags: Superseded | Overdue | Interrupted | Extended},
	} {
		wantBytes(t, "job", job.appendTo(nil), want)
		kit.Eq(t, "decoded job", kit.Must(decodeJob(3, unhex(want)))(t), job)
	}

	at := Location{1, 2}
	for stored, owner := range map[string]Owner{
		"02 04":             {Location: at},
		"02 04 06 08":       {Location: at, List: AcceptedIDs, Time: 3, Attempts: 4},
		"02 04 06 08 16 0a": {Location: at, List: AcceptedIDs, Time: 3, Attempts: 4, Event: 5},
		"02 04 00 00 26 0a": {Location: at, List: FreedIDs, Event: 5},
	} {
		kit.Eq(t, "decoded owner", kit.Must(decodeOwner(unhex(stored)))(t), owner)
		if owner.IsOpen() || owner.Event != 0 {
			wantBytes(t, "owner", owner.encode(), stored)
		}
	}

	mark := Arrival{Epoch: 1, From: 2, To: 5, OpenTxns: []OpenTxn{{6, 7}}}
	wantBytes(t, "arrival", mark.encode(), "02 04 06 0c 0e")
	mark.End, mark.HeldBack = 10, 3
	wantBytes(t, "arrival with offsets that are held back", mark.encode(), "02 04 06 0c 0e 01 06")
	kit.Eq(t, "its end in the key", mark.Entry().Offset, 7)
	kit.Eq(t, "decoded", kit.Must(decodeArrival(mark.Entry(), mark.encode()))(t), mark)
	wantBytes(t, "key queue", (&KeyQueue{1, 2, 3}).encode(), "02 04 06")
}

func TestStoredKeysAndNumbers(t *testing.T) {
	wantBytes(t, "entry", []byte(Entry{-1, 3}.key(Retrying.Index())), "06 7fffffffffffffff 0000000000000003")
	wantBytes(t, "key queue", []byte(keyQueueKey(-2)), "6b fffffffffffffffe")
	wantBytes(t, "owner", []byte(ownerKey("a")), "69 61")
	wantBytes(t, "dead id", []byte(deadIDKey("a", Location{1, 2})), "64 01 61 00000001 0000000000000002")
	wantBytes(t, "delta", []byte(deltaKey(1)), "79 0000000000000001")

	for n, i := range []Index{
		Ready.Index(), Scheduled.Index(), Held.Index(), InWork.Index(), PoisonCandidate.Index(), Retrying.Index(),
		CopyPending.Index(), Dead.Index(), ByOffset, ByAge, AcceptedIDs, FreedSlots, Fresh.Index(), Unclassified.Index(),
		Uncommitted.Index(), Deferred.Index(), CopyFailed.Index(), ScheduledByKey, FreedIDs, Arrivals, UndatedByOffset,
		Reports, History, HistoryByAge, HistoryByOffset,
	} {
		kit.Eq(t, "number of an index", i, Index(n+1))
	}
	for bit, flag := range []Flags{
		HasSlot, Started, Waited, Alone, Draining, Cancelled, Unreadable, Snoozed, NeverRead, Undated, mixedAges, keyIndexed,
		HasNotes, IsChild, Suspended, Replaces, Replaced, Removed, Numbered, Woken, Superseded, Overdue, Interrupted, Extended,
	} {
		kit.Eq(t, "flag", flag, 1<<bit)
	}
}

// storeWithADelta has a span of three jobs at its checkpoint, and one delta with each kind of change.
func storeWithADelta(t testing.TB) *fakeStore {
	store := newFakeStore()
	topic, tables, err := store.open(DefaultLimits, 1)
	kit.Check(t, err)
	table := tables[0]
	span := Job{Followers: 2, State: Fresh, Key: 1, Since: 4}
	kit.Check(t, table.Append(span))
	store.checkpoint(topic)

	job := Job{State: InWork, Flags: HasSlot, Key: 1, Since: 4, Attempts: 1, ID: "i", Reason: "r"}
	kit.Check(t, table.Put(span, job))
	kit.Check(t, table.Append(Job{Offset: 3, State: Held, Key: 1}))
	kit.Check(t, table.Put(job, Job{}))
	owner := Owner{List: AcceptedIDs, Event: 2, Time: 3, Attempts: 1}
	table.Remember("i", owner)
	kit.Check(t, table.Forget("i", owner))
	store.commit(topic)
	return store
}

var firstDelta = string(prefixOf(AllPartitions)) + deltaKey(0)

func TestStoredDeltaAndSummary(t *testing.T) {
	store := storeWithADelta(t)
	wantBytes(t, "delta", []byte(store.keys[firstDelta]), strings.Join([]string{
		"02 00 00 00 04 08 8618 02 02 0269 0272", // offset 0, with two jobs after it, is in work
		"02 00 06 00 01 06 20 02",                // offset 3 is new, and held
		"04 00 00 00 00 00",                      // offset 0 is finished, and its slot stays taken
		"06 00 18 02 02 00",                      // the entry of that slot
		"0a 00 16 00 04 06 02 0269",              // the owner of the id
		"06 00 16 06 00 0269",                    // its entry
		"08 00 16 06 00",                         // which is removed
		"0c 00 0269",                             // and the id is free
	}, ""))

	wantBytes(t, "summary", store.floors[0].summary, strings.Join([]string{
		"08 00 00 00 02 00 00",
		strings.Repeat("000000", 8), "020004", "000000", "000000", "000000", // the indexes 1 to 12
		"06 00 00",                         // its flags, its event, and until when ids were shared
		"12 04 02 00 04", "1a 04 02 00 04", // the indexes with followers
	}, ""))
}

// storeOfAnEnding has each key for timelines, undos, endings, deadlines, rates and mail.
func storeOfAnEnding(t testing.TB) *fakeStore {
	store := newFakeStore()
	topic, tables, err := store.open(DefaultLimits, 1)
	kit.Check(t, err)
	table := tables[0]
	place := Place{[16]byte{15: 1}, Location{2, 3}}
	call := Event{
		Order: 1, Time: 2, End: 3, Until: 4, Count: 5, Message: 6, Position: 7, IsInner: true, HasChildren: true,
		Outcome: "o", Worker: "w", Error: "e", Box: "b",
	}
	child := Event{Kind: "k", Name: "n", Place: place, Value: []byte("v")}
	undo := Undo{Order: 1, Name: "u", Topic: "t", Partition: -1, Value: []byte{}, Headers: []kafka.Header{{Key: "h", Value: []byte("v")}}}
	undoJob := UndoJob{"u", Child{place, End{Died, []byte("r")}}}
	ending := Ending{
		Offset: 1, ID: "i", Reason: "r", IsTree: true, Call: 2, Stage: RunUndos, Child: "c", End: End{WasCancelled, []byte("v")},
	}
	table.SetNoteTotals(1, NoteTotals{Order: 1, Events: 2, Undos: 3, Indirect: 4, Deadline: 5, HandedOrder: 6})
	table.SetNote(1, Note{CallNote, "a", call.Encode()})
	table.SetEvent(1, 2, &child)
	table.SetUndo(1, &undo)
	table.SetNote(1, Note{UndoJobNote, undo.NoteName(), undoJob.Encode()})
	table.SetNote(1, Note{IndirectNote, IndirectName(place), nil})
	table.SetEnding(&ending)
	table.AddDeadline(Timer{Time: 5, Of: 1})
	table.SetWindow(-1, Window{End: 2, Starts: 3})
	table.KeepTimeline(Timer{Time: 3, Of: 2}, []Event{call, child})

	mailbox := Mailbox{Number: 1, Messages: 2, LastMessage: 3}
	message := Message{Box: "b", Number: 3, Time: 4, Value: []byte("v")}
	topic.SetMailbox("i", mailbox)
	topic.SetBox(&mailbox, "b", Box{Messages: 1, Bytes: 2, From: 3})
	topic.AddMessage(&mailbox, &message)
	sent := Sent{Time: 2, Mailbox: 1, Message: 3, HasHadStart: true}
	topic.SetSendKey(SendKey{15: 1}, sent)
	start := MessageStart{Mailbox: 1, Message: 3, Box: "b", Size: 5, SendKey: SendKey{15: 1}, Record: StartRecord{
		Topic: "t", Partition: -1, Value: []byte("v"), Headers: []kafka.Header{{Key: "h"}},
	}}
	topic.AddStart(&start)
	topic.AddStart(&MessageStart{Mailbox: 1, Message: 4, Box: "b", Size: 5, IsSpent: true})
	topic.SetDueStart("i", DueStart{Time: 1, From: 3})
	topic.SetMailbox("k", Mailbox{Number: 3, Messages: 1, LastMessage: 2, DeadUpTo: 2, StartsFrom: 1})
	topic.AddMessage(&Mailbox{Number: 4}, &message)
	topic.CloseMailbox("l", Mailbox{Number: 4})
	kit.Must(topic.RemoveClosedMail(10))(t)
	fatal := FatalMessage{Message: message, IsMoved: true}
	table.SetNote(1, fatal.Note())
	topic.CloseMailbox("j", Mailbox{Number: 5})
	store.checkpoint(topic)

	gotUndo, _, undoErr := table.NewestUndo(1, "")
	gotEnding, _, endingErr := table.Ending(1)
	gotEvents, _, timelineErr := table.KeptTimeline(2)
	gotMessages, mailErr := topic.Messages(&mailbox, 2)
	kit.Check(t, errors.Join(undoErr, endingErr, timelineErr, mailErr))
	kit.Eq(t, "undo", gotUndo, undo)
	kit.Eq(t, "ending", gotEnding, ending)
	kit.Eq(t, "timeline", gotEvents, []Event{call, child})
	kit.Eq(t, "messages", gotMessages, []Message{message})
	kit.Eq(t, "start", kit.Must(topic.StartFrom(&mailbox, 0))(t), &start)
	kit.Eq(t, "start without a message", kit.Must(topic.StartFrom(&mailbox, 4))(t) == nil, true)
	kit.Eq(t, "fatal messages", kit.Must(table.FatalMessages(1))(t), []FatalMessage{fatal})
	return store
}

// The count of the notes has the rounds too.
func TestStoredKeysOfARound(t *testing.T) {
	_, tables, err := newFakeStore().open(DefaultLimits, 1)
	kit.Check(t, err)
	table := tables[0]
	totals := NoteTotals{Notes: 3, Bytes: 4, Continued: 2}
	round := Round{Value: []byte("v"), Token: "T"}
	table.SetNoteTotals(1, totals)
	table.SetRound(1, round)

	stored := func(kind NoteKind) string {
		value, _, err := table.Note(1, kind, "")
		kit.Check(t, err)
		return fmt.Sprintf("%x", value)
	}
	kit.Eq(t, "bytes", []string{stored(noteTotals), stored(15)}, []string{"86808002" + "080000", "0254" + "020276"})
	kit.Eq(t, "totals", kit.Must(table.NoteTotals(1))(t), totals)
	got, _, err := table.Round(1)
	kit.Check(t, err)
	kit.Eq(t, "round", got, round)

	table.SetRoundNote(1, &totals, Note{HandlerNote, "a", []byte("v")})
	found, err := table.buffered.get(noteKey(1, HandlerNote, "\x00\x00\x00\x00\x00\x00\x00\x02a"), func([]byte) error { return nil })
	kit.Eq(t, "key with the round", fmt.Sprint(found, err), "true <nil>")
	kit.Eq(t, "notes", kit.Must(table.Notes(1, HandlerNote, "", 9))(t), []Note{{HandlerNote, "a", []byte("v")}})
}

func TestStoredKeysOfAnEnding(t *testing.T) {
	const (
		place   = "00000000000000000000000000000001 04 06"
		call    = "06 02 04 06 08 0a 0c 0e 00 00 026f 0277 0265 0262"
		child   = "18 00 00 00 00 00 00 00 026b 026e 00 00 00 00" + place + "0276"
		sendKey = "00000000000000000000000000000001"
	)
	want := map[int32]map[string]string{
		0: {
			"6e 0000000000000001 00":                  "00 00 00 00 00 00 00 02 04 06 08 0a 0c",
			"6e 0000000000000001 08 61":               call,
			"6e 0000000000000001 09 0000000000000002": child,
			"6e 0000000000000001 0a 7ffffffffffffffe": "01 0275 0274 00 0200 0268 020276",
			"6e 0000000000000001 0b 7ffffffffffffffe": "0275" + place + "08 72",
			"6e 0000000000000001 0c" + place:          "",

			"6e 0000000000000001 16 0000000000000003 62": "08 76",

			"6e 2000000000000000 10 0000000000000001":                  "02 00 04 08 0269 0272 0263 04 76",
			"6e 2000000000000000 11 0000000000000005 0000000000000001": "",
			"6e 2000000000000000 12 0000000000000002 ffffffffffffffff": "",
			"6e 2000000000000000 13 0000000000000003 0000000000000002": "",
			"6e 2000000000000000 14 ffffffffffffffff":                  "04 06",
			"6e 2000000000000000 15 0000000000000002":                  call + child,
		},
		AllPartitions: {
			"62 69":                                "02 04 06",
			"63 0000000000000001 62":               "02 04 06",
			"62 6b":                                "06 02 04 04 02",
			"65 0000000000000005":                  "",
			"6b" + sendKey:                         "04 02 06 02",
			"70 69":                                "02 06",
			"73 0000000000000001 0000000000000003": "0a 00 0262 20" + sendKey + "01 0274 00 020276 0268 00",
			"73 0000000000000001 0000000000000004": "0a 02 0262",
			"7a 0000000000000003 0000000000000004": "",
			"6d 0000000000000001 01 62 0000000000000003": "08 76",
			"74 0000000000000002" + sendKey:              "",
			"75":                                         "",
			"77 01 69 00000000 0000000000000001":         "",
		},
	}
	store := storeOfAnEnding(t)
	kit.Eq(t, "keys", len(store.keys), len(want[0])+len(want[AllPartitions]))
	for partition, keys := range want {
		for key, value := range keys {
			stored, found := store.keys[string(prefixOf(partition))+string(unhex(key))]
			kit.Eq(t, "it has "+key, found, true)
			wantBytes(t, key, []byte(stored), value)
			kit.Check(t, CheckKey(partition, unhex(key), []byte(stored)))
		}
	}
	kit.Eq(t, "stages", []EndingStage{CancelChildren, CancelIndirect, AwaitChildren, AwaitIndirect, RunUndos}, []EndingStage{0, 1, 2, 3, 4})
}

// earlierStore is a table as release 3 has stored it. The offsets 0 to 2 are scheduled, the outer ones with key 1. Offset 3
// has the slot of that key, and offset 4 is held. Offset 5 was accepted with the id "a", which offset 3 has taken since.
func earlierStore() *fakeStore {
	store := newFakeStore()
	set := func(partition int32, key, value string) {
		store.keys[string(prefixOf(partition))+string(unhex(key))] = string(unhex(value))
	}
	entry := func(index, at, offset int, value string) {
		set(0, fmt.Sprintf("%02x 80%014x %016x", index, at, offset), value)
	}
	for offset, job := range []string{
		"020400 00 02 12 12 000000 00", "020400 00 00 12 12 000000 00", "020400 00 02 12 12 000000 00",
		"010100 00 02 00 00 020000 02 61", "030000 00 02 00 00 000000 00",
	} {
		entry(9, 0, offset, job)
	}
	for offset := range 3 {
		entry(2, 9, offset, "")
	}
	entry(1, 1, 3, "")
	entry(3, 1, 4, "")
	entry(10, 0, 3, "")
	entry(10, 0, 4, "")
	entry(11, 7, 5, "61")
	set(0, "6b 0000000000000001", "02 02 08")
	set(AllPartitions, "69 61", "00 06")
	store.floors[0] = storedFloor{summary: unhex(
		"0c 02 14 16 02 00 02" + "020206 061200 020208" + strings.Repeat("000000", 5) + "0a0000 040006 020e0a 000000")}
	return store
}

func TestTableOfAnEarlierReleaseGetsItsKeyIndex(t *testing.T) {
	store := earlierStore()
	summary, _ := DecodeSummary(store.floors[0].summary)
	kit.Eq(t, "summary", []int64{summary.Next, summary.PerKey, summary.Steady, summary.Wall}, []int64{6, 1, 10, 11})

	// Each step is followed by a restart, which must neither lose it nor take the index for complete.
	var table *Table
	for limit := 1; limit <= 4; limit++ {
		topic, tables, err := store.open(DefaultLimits, 1)
		kit.Check(t, err)
		table = tables[0]
		kit.Eq(t, "jobs", len(kit.Must(table.Check())(t)), 5)
		kit.Eq(t, "it has its key index", table.HasKeyIndex(), false)
		if limit == 4 {
			kit.Check(t, table.IndexKeys(limit))
		}
		kit.Check(t, table.IndexKeys(limit))
		store.commit(topic)
	}
	kit.Eq(t, "it has its key index at the end", table.HasKeyIndex(), true)

	_, tables, err := store.open(DefaultLimits, 1)
	kit.Check(t, err)
	table = tables[0]
	kit.Must(table.Check())(t)
	kit.Eq(t, "it has its key index after a restart", table.HasKeyIndex(), true)
	scheduled := kit.Must(table.ScheduledBefore(1, 6, 10))(t)
	kit.Eq(t, "scheduled jobs of the key", []int64{scheduled[0].Offset, scheduled[1].Offset}, []int64{0, 2})
	held, _, _ := table.FirstHeld(1)
	kit.Eq(t, "held job", held, Job{Offset: 4, State: Held, Key: 1})
}

// An earlier version left the entry of an accepted id when a later job took the id.
func TestStaleEntryDoesNotFreeAnID(t *testing.T) {
	topic, tables, err := earlierStore().open(DefaultLimits, 1)
	kit.Check(t, err)
	_, ownsID, _ := tables[0].AcceptedAt(Entry{7, 5})
	kit.Eq(t, "the accepted job owns its id", ownsID, false)

	kit.Check(t, tables[0].ForgetEntry(AcceptedIDs, Entry{7, 5}))
	owner, _, _ := topic.Owner("a")
	kit.Eq(t, "owner", owner, Owner{Location: Location{0, 3}})
	kit.Eq(t, "accepted ids", tables[0].Count(AcceptedIDs), 0)
}

func wantCorrupt(t *testing.T, what string, err error) {
	t.Helper()
	if !errors.Is(err, kafka.ErrCorrupt) {
		t.Errorf("%s: got error %v, want ErrCorrupt", what, err)
	}
}

func TestCheckKeyRefusesDamage(t *testing.T) {
	job := Entry{Offset: 3}.key(ByOffset)
	for name, c := range map[string]struct {
		partition  int32
		key, value string
	}{
		"short entry":                {0, job[:16], ""},
		"short job":                  {0, job, "010000 00000000000000"},
		"finished job":               {0, job, "000000 0000000000000000"},
		"accepted job":               {0, job, "0b0000 0000000000000000"},
		"span that begins below 0":   {0, job, "810000 08 00 0000000000000000"},
		"negative attempts":          {0, job, "010000 0100000000000000"},
		"id beyond the value":        {0, job, "010000 0000000000000004 61"},
		"short key queue":            {0, keyQueueKey(1), "0202"},
		"half a transaction":         {0, Entry{}.key(Arrivals), "000000 02"},
		"half of the later totals":   {0, noteKey(1, noteTotals, ""), "02040608 0a0c"},
		"signal that is read twice":  {0, noteKey(1, signalFactsNote, "a"), "02 04 00"},
		"child without an end":       {0, noteKey(1, childFactsNote, "a"), "02"},
		"successor without an id":    {0, noteKey(tableNotes, successorNote, numberName(1)), "00 00"},
		"short successor":            {0, noteKey(tableNotes, successorNote, "a"), "00 00 0269"},
		"short overdue job":          {0, noteKey(tableNotes, overdueNote, numberName(1, 2)), ""},
		"half of the last totals":    {0, noteKey(1, noteTotals, ""), "02040608 0a0c0e 0204"},
		"event with a new flag":      {0, noteKey(1, SlotNote, numberName(0)), "20 00000000000000 000000000000"},
		"event without its place":    {0, noteKey(1, CallNote, "a"), "08 00000000000000 000000000000"},
		"undo without an order":      {0, noteKey(1, UndoNote, "a"), "01 00 00 00 00"},
		"undo with half a header":    {0, noteKey(1, UndoNote, numberName(1)), "01 00 00 00 00 0268"},
		"undo job without a place":   {0, noteKey(1, UndoJobNote, numberName(1)), "0261"},
		"round without a value":      {0, noteKey(1, roundNote, ""), "0254"},
		"descendant without a place": {0, noteKey(1, IndirectNote, "a"), ""},
		"ending in no stage":         {0, noteKey(tableNotes, endingList, numberName(1)), "00 00 00 0a 00 00 00 00"},
		"short deadline":             {0, noteKey(tableNotes, deadlineList, numberName(1)), ""},
		"window that ends before 0":  {0, noteKey(tableNotes, windowNote, numberName(1)), "01 02"},
		"half a timeline":            {0, timelineKey(1), "00 0000"},
		"short mailbox":              {AllPartitions, string(kindMailbox) + "a", "02 02"},
		"short box":                  {AllPartitions, boxKey(&Mailbox{}, "a"), "02 02"},
		"message without a number":   {AllPartitions, messagePrefix(&Mailbox{}, "a"), "02"},
		"short start":                {AllPartitions, new(MessageStart).Key(), "02 00 0262"},
		"short due start":            {AllPartitions, string(kindDueStart) + "a", "02"},
		"short dropped message":      {AllPartitions, string(kindDroppedMessage) + "a", ""},
		"key without a time":         {AllPartitions, SendKey{}.key(), ""},
		"owner in no list":           {AllPartitions, ownerKey("a"), "0000 0000 0200"},
		"unknown change":             {AllPartitions, deltaKey(0), "0000"},
		"entry of a job's index":     {AllPartitions, deltaKey(0), "08 00 12 00 00"},
		"change to no state":         {AllPartitions, deltaKey(0), "02 00 00 00 01 12 00"},
	} {
		wantCorrupt(t, name, CheckKey(c.partition, []byte(c.key), unhex(c.value)))
	}
}

// A lost key must not pass for a finished job or an empty index.
func TestLostKeysAreReported(t *testing.T) {
	for name, c := range map[string]struct {
		key  string
		read func(*Table) (Job, bool, error)
	}{
		"job":        {Entry{0, 3}.key(ByOffset), func(table *Table) (Job, bool, error) { return table.First(Ready.Index()) }},
		"entry":      {Entry{1, 3}.key(Ready.Index()), func(table *Table) (Job, bool, error) { return table.First(Ready.Index()) }},
		"held entry": {Entry{1, 4}.key(Held.Index()), func(table *Table) (Job, bool, error) { return table.FirstHeld(1) }},
	} {
		store := earlierStore()
		delete(store.keys, string(prefixOf(0))+c.key)
		_, tables, err := store.open(DefaultLimits, 1)
		kit.Check(t, err)
		_, _, err = c.read(tables[0])
		wantCorrupt(t, name, err)
	}

	store := storeWithADelta(t)
	store.keys[string(prefixOf(AllPartitions))+deltaKey(1)] = store.keys[firstDelta]
	delete(store.keys, firstDelta)
	_, _, err := store.open(DefaultLimits, 1)
	wantCorrupt(t, "delta", err)

	store = storeWithADelta(t)
	delete(store.keys, string(prefixOf(0))+Entry{0, 2}.key(ByOffset))
	_, _, err = store.open(DefaultLimits, 1)
	wantCorrupt(t, "job that a delta changes", err)
}

func FuzzCheckKey(f *testing.F) {
	for _, store := range []*fakeStore{earlierStore(), storeWithADelta(f), storeOfAWorkflow(f), storeOfAnEnding(f)} {
		for _, key := range slices.Sorted(maps.Keys(store.keys)) {
			partition, suffix, _ := strings.Cut(key, "/")
			f.Add(partition != "0", []byte(suffix), []byte(store.keys[key]))
		}
	}
	f.Add(true, []byte("fa"), unhex("12 02 0e"))
	f.Add(true, []byte("ja"), unhex("12 02 6b"))
	f.Add(false, []byte(Entry{}.key(Arrivals)), unhex("02 04 06 0c 0e"))
	f.Fuzz(func(t *testing.T, isOfTopic bool, key, value []byte) {
		var partition int32
		if isOfTopic {
			partition = AllPartitions
		}
		if len(key) > 0 {
			if err := CheckKey(partition, key, value); err != nil {
				wantCorrupt(t, "key", err)
			}
		}
		if job, err := decodeJob(100, value); err == nil {
			kit.Eq(t, "job", kit.Must(decodeJob(100, job.appendTo(nil)))(t), job)
		}
		if owner, err := decodeOwner(value); err == nil {
			kit.Eq(t, "owner", kit.Must(decodeOwner(owner.encode()))(t), owner)
		}
		if mark, err := decodeArrival(Entry{}, value); err == nil {
			kit.Eq(t, "arrival", kit.Must(decodeArrival(Entry{}, mark.encode()))(t), mark)
		}
		if event, err := DecodeEvent(value); err == nil {
			kit.Eq(t, "event", kit.Must(DecodeEvent(event.Encode()))(t), event)
		}
		if job, err := DecodeUndoJob(value); err == nil {
			kit.Eq(t, "undo job", kit.Must(DecodeUndoJob(job.Encode()))(t), job)
		}
	})
}

// useDamaged opens a store that may be damaged, and reads and stores its table. The only error is kafka.ErrCorrupt.
func useDamaged(t *testing.T, store *fakeStore) {
	check := func(err error) {
		if err != nil {
			wantCorrupt(t, "damaged table", err)
		}
	}
	topic, tables, err := store.open(DefaultLimits, 1)
	if err != nil {
		check(err)
		return
	}
	for range 2 {
		for i := Index(1); i < indexCount; i++ {
			_, _, err := tables[0].FirstEntry(i)
			check(err)
			if slices.Contains(withoutJobs[:], i) {
				continue
			}
			_, _, err = tables[0].First(i)
			check(err)
			_, err = tables[0].Scan(i, Start, math.MaxInt)
			check(err)
		}
		_, _, err = tables[0].FirstHeld(1)
		check(err)
		_, _, err = tables[0].ArrivalFrom(Start)
		check(err)
		_, _, err = tables[0].FirstReport()
		check(err)
		_, err = tables[0].HistoryFrom(Start, 10)
		check(err)
		_, _, err = tables[0].InHistory(0)
		check(err)
		store.checkpoint(topic)
	}
}

func FuzzDecodeSummary(f *testing.F) {
	f.Add(earlierStore().floors[0].summary)
	f.Add(storeWithADelta(f).floors[0].summary)
	f.Fuzz(func(t *testing.T, value []byte) {
		summary, ok := DecodeSummary(value)
		if !ok {
			return
		}
		again, _ := DecodeSummary(summary.AppendTo(nil))
		kit.Eq(t, "summary", again, summary)

		store := earlierStore()
		store.floors[0] = storedFloor{summary: value}
		useDamaged(t, store)
	})
}

func FuzzReplay(f *testing.F) {
	f.Add([]byte(storeWithADelta(f).keys[firstDelta]))
	// This delta leaves an entry of an index without its job.
	f.Add([]byte("\x02\x00\x00\x00\x04\b\x86\x18\x02\x02\x02i\x02r\x02\x00\x00\x00\x01\x06 \x02\x04\x00\x00\x00\x00\x00"))
	f.Fuzz(func(t *testing.T, delta []byte) {
		store := storeWithADelta(t)
		store.keys[firstDelta] = string(delta)
		useDamaged(t, store)
	})
}

// Release 5 stores a key with only its time, and leaves the start of a message that it removes.
func TestMailOfAnEarlierKeeper(t *testing.T) {
	kit.Eq(t, "key", kit.Must(decodeSent(unhex("04")))(t), Sent{Time: 2})

	topic, _, err := newFakeStore().open(DefaultLimits, 1)
	kit.Check(t, err)
	mailbox := Mailbox{Number: 1}
	topic.AddMessage(&mailbox, &Message{Box: "b", Number: 2})
	for number := range int64(4) {
		topic.AddStart(&MessageStart{Mailbox: 1, Message: number, Box: "b"})
	}
	for isChecked := true; isChecked; {
		isChecked, _, err = topic.RemoveStrayStarts()
		kit.Check(t, err)
	}
	for number := range int64(4) {
		kit.Eq(t, "the start is left", kit.Must(topic.StartOf(&mailbox, number))(t) != nil, number == 2)
	}
}

// Each pass of maintenance may ask this of the oldest timeline.
func TestUnlistedIDDecodesOnlyTheFirstEvent(t *testing.T) {
	_, tables, err := newFakeStore().open(DefaultLimits, 1)
	kit.Check(t, err)
	table := tables[0]
	events := slices.Repeat([]Event{{Kind: EventUndoJob, Name: "release"}}, 500)
	table.KeepTimeline(Timer{Of: 1}, events)
	table.KeepTimeline(Timer{Of: 2}, Unlisted("a", events))
	kit.Eq(t, "a listed job", fmt.Sprintln(table.UnlistedID(1)), " false <nil>\n")
	kit.Eq(t, "an unlisted job", fmt.Sprintln(table.UnlistedID(2)), "a true <nil>\n")
	kept, _, err := table.KeptTimeline(2)
	kit.Check(t, err)
	kit.Eq(t, "events", kept, events)
	kit.Eq(t, "few allocations", testing.AllocsPerRun(1, func() { _, _, _ = table.UnlistedID(2) }) < 50, true)
}

func TestDroppedFatalMessageKeepsItsBytes(t *testing.T) {
	kit.Eq(t, "name", DroppedFatalMessage("123456789", 7).name(), "\x00\x00\x00\x00\x00\x00\x00\x07\x00\x00\x00\x00\xcb\xf4\x39\x26")
}
