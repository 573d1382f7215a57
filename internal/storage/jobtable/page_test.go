package jobtable

import (
	"fmt"
	"math"
	"strings"
	"testing"

	"github.com/runnelmq/runnel/internal/test/kit"
)

// eagerLimits form pages from any two entries.
var eagerLimits = Limits{HeadLength: 4, YoungKeys: 1 << 20, DeltaBytes: 1 << 20, CacheBytes: 1 << 20, PageBytes: 512, PagedChanges: 2}

// rowsOf returns the stored rows of an index in partition 0, by their keys without the prefix.
func (s *fakeStore) rowsOf(i Index) map[string]string {
	rows := map[string]string{}
	for key, value := range s.keys {
		if rest, ok := strings.CutPrefix(key, string(prefixOf(0))); ok && Index(rest[0]) == i {
			rows[rest] = value
		}
	}
	return rows
}

// storeWithPages has three held jobs of one key.
func storeWithPages(t testing.TB) *fakeStore {
	store := newFakeStore()
	topic, tables, err := store.open(eagerLimits, 1)
	kit.Check(t, err)
	for _, offset := range []int64{1, 3, 6} {
		kit.Check(t, tables[0].Append(Job{Offset: offset, State: Held, Key: 1, Since: offset}))
	}
	store.checkpoint(topic)
	return store
}

// The stored bytes are those of docs/dev/format.md.
func TestStoredPage(t *testing.T) {
	store := storeWithPages(t)
	kit.Eq(t, "rows", store.rowsOf(ByAge), map[string]string{
		string(unhex("0a 8000000000000006 0000000000000006 00")): string(unhex("09 09 00" + "04 04 00" + "06 06 00")),
	})
	wantBytes(t, "summary", store.floors[0].summary, strings.Join([]string{
		"0e 00 00 00 00 00 02",
		"000000 000000 060202", strings.Repeat("000000", 5), "060002 060202 000000 000000", // the indexes 1 to 12
		"0c 00 00",                // its flags, its event, and until when ids were shared
		"06 06020c 12000c 140c0c", // the last pages of three indexes
	}, ""))
}

func TestCheckKeyRefusesDamagedPages(t *testing.T) {
	key := Entry{6, 300}.key(ByAge) + "\x00"
	kit.Check(t, CheckKey(0, []byte(key), unhex("09 09 00 0a 0a 00")))
	for what, value := range map[string]string{
		"no entry":                 "",
		"another last entry":       "09 09 00",
		"out of order":             "02 00 00 01 00 00",
		"an entry twice":           "00 00 00 00 00 00",
		"a value that is cut":      "00 00 04 00",
		"an entry of another cell": "0d 00 00 0e 00 00",
	} {
		wantCorrupt(t, what, CheckKey(0, []byte(key), unhex(value)))
	}
	wantCorrupt(t, "an index without pages", CheckKey(0, []byte(Entry{}.key(Scheduled.Index())+"\x00"), unhex("00 00 00")))
	wantCorrupt(t, "a damaged job", CheckKey(0, []byte(Entry{}.key(ByOffset)+"\x00"), unhex("00 00 02 ff")))
}

// A backlog with ids and keys takes few rows besides those of its ids. Working through it reads few rows, although each job
// waits in the line of another key than its neighbours.
func TestBacklogSharesItsRows(t *testing.T) {
	const jobs, keys = 8000, 100
	store := newFakeStore()
	topic, table := openOne(t, store, DefaultLimits)
	for offset := range int64(jobs) {
		kit.Check(t, table.Append(Job{Offset: offset, State: Held, Key: 1 + offset%keys, Since: offset / 40, ID: fmt.Sprint(offset)}))
	}
	store.checkpoint(topic)
	if rows := len(store.keys) - jobs; rows > jobs/10 {
		t.Fatalf("%d jobs have %d rows besides their ids", jobs, rows)
	}

	topic, table = openOne(t, store, DefaultLimits)
	before := store.reads
	for offset := range int64(jobs) {
		job, _, err := table.FirstHeld(1 + offset%keys)
		kit.Check(t, err)
		kit.Eq(t, "first held job", job.Offset, offset)
		kit.Check(t, table.Put(job, Job{Offset: offset}))
		if offset%(jobs/8) == 0 {
			store.checkpoint(topic)
		}
	}
	store.checkpoint(topic)
	if reads := store.reads - before; reads > jobs/2 {
		t.Fatalf("%d rows were read for %d jobs", reads, jobs)
	}
	kit.Eq(t, "keys that are left", store.keys, map[string]string{})
}

// Each commit of a quiet queue is a checkpoint, so reading pages would make every job slower.
func TestCheckpointOfFewNewEntriesReadsNothing(t *testing.T) {
	store := storeWithPages(t)
	topic, table := openOne(t, store, DefaultLimits)
	kit.Must(table.Floor())(t)
	kit.Check(t, table.Append(Job{Offset: 100, State: Ready, Since: 100}))
	topic.RequestCheckpoint()
	before := store.reads
	kit.Must(topic.Stage(&fakeBatch{store: store}))(t)
	kit.Eq(t, "reads", store.reads-before, 0)
}

func TestStoreThatKeepsItsFormatGetsNoNewForm(t *testing.T) {
	store := newFakeStore()
	store.keepsFormat = true
	topic, table := openOne(t, store, eagerLimits)
	const jobs = 10
	for offset := range int64(jobs) {
		kit.Check(t, table.Append(Job{Offset: offset, State: Fresh, ID: fmt.Sprint(offset)}))
	}
	beginWorkflow(t, table, 0)
	store.commit(topic)
	kit.Eq(t, "the note has a key", store.keys[string(prefixOf(0))+noteKey(0, HandlerNote, "a")], "v")
	store.checkpoint(topic)
	kit.Eq(t, "rows of jobs", len(store.rowsOf(ByOffset)), jobs)
	kit.Eq(t, "it wants another format", topic.WantsRaisedFormat(), true)
}

// A keeper on Kafka adds to the history before it has read the older history. Its rows must not lie inside an older page.
func TestHistoryThatArrivesLateOverlapsNoPage(t *testing.T) {
	store := newFakeStore()
	topic, table := openOne(t, store, eagerLimits)
	end := func(offsets ...int64) {
		for _, offset := range offsets {
			table.AddToHistory(Ended{Offset: offset, Time: 100 + offset})
		}
		store.checkpoint(topic)
	}
	end(0, 1, 4, 5, 7, 8)
	older := store.rowsOf(HistoryByOffset)
	kit.Eq(t, "pages", len(older), 3)
	for key := range older {
		delete(store.keys, string(prefixOf(0))+key)
	}
	store.sorted = nil

	topic, table = openOne(t, store, eagerLimits)
	end(2, 3, 6, 9)
	for key, value := range older {
		store.keys[string(prefixOf(0))+key] = value
	}
	store.sorted = nil
	kit.Eq(t, "runs", len(kit.Must(table.HistoryRuns(0, math.MaxInt))(t)), 10)
	for offset := range int64(10) {
		ended, _, err := table.InHistory(offset)
		kit.Check(t, err)
		kit.Eq(t, "end of a job", ended.Time, 100+offset)
	}
}

// Whatever a page holds, reads of its table return errors at most, and commits succeed.
func FuzzPage(f *testing.F) {
	for _, value := range storeWithPages(f).rowsOf(ByOffset) {
		f.Add([]byte(value))
		f.Add([]byte(value[1:]))
	}
	f.Fuzz(func(t *testing.T, value []byte) {
		store := storeWithPages(t)
		for key := range store.rowsOf(ByOffset) {
			store.keys[string(prefixOf(0))+key] = string(value)
		}
		topic, table := openOne(t, store, eagerLimits)
		_, _ = table.Check()
		_ = table.Put(Job{Offset: 3, State: Held, Key: 1, Since: 3}, Job{Offset: 3})
		topic.RequestCheckpoint()
		kit.Check(t, stage(topic).err)
	})
}

// Jobs that come due in a random order are read from their index, and not one by one.
func TestJobsThatComeDueNeedNoRandomReads(t *testing.T) {
	const jobs = 4000
	store := newFakeStore()
	limits := DefaultLimits
	limits.CacheBytes = 0
	topic, table := openOne(t, store, limits)
	for offset, due := range kit.Rand(t).Perm(jobs) {
		kit.Check(t, table.Append(Job{Offset: int64(offset), State: Scheduled, NotBefore: int64(due)}))
	}
	store.checkpoint(topic)

	_, table = openOne(t, store, limits)
	before := store.reads
	for due := range int64(jobs) {
		job, _, err := table.First(Scheduled.Index())
		kit.Check(t, err)
		kit.Eq(t, "due time", job.NotBefore, due)
		kit.Check(t, table.Put(job, Job{Offset: job.Offset}))
	}
	if reads := store.reads - before; reads > jobs+jobs/10 {
		t.Fatalf("%d rows were read for %d jobs, want each entry once", reads, jobs)
	}
}
