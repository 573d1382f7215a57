package meta

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"maps"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"sync"
	"testing"
	"testing/iotest"
	"testing/synctest"
	"time"

	pebblevfs "github.com/cockroachdb/pebble/v2/vfs"

	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/storage/vfs"
	"github.com/runnelmq/runnel/internal/test/kit"
)

// testRecorder relies on the store's locks.
type testRecorder struct {
	changes        []byte
	major, invalid bool
}

func (r *testRecorder) Record(changes []byte, minor bool) {
	r.changes = append(r.changes, changes...)
	r.major = r.major || !minor
}

func (r *testRecorder) Invalidate() { r.invalid = true }

func openRecorded(t testing.TB, sim *vfs.Sim) (*Store, *testRecorder) {
	r := new(testRecorder)
	s := kit.Must(Open(Options{FS: sim, Dir: dir, Create: true, Recorder: r}))(t)
	t.Cleanup(func() { kit.Check(t, s.Close()) })
	return s, r
}

// wantReplayed checks that changes fill an empty store with these contents.
func wantReplayed(t *testing.T, what string, changes []byte, want Contents) {
	t.Helper()
	s, _ := openRecorded(t, vfs.NewSim(1))
	kit.Check(t, s.Replay(bytes.NewReader(changes)))
	kit.Eq(t, "the replay is equal after "+what, maps.EqualFunc(kit.Must(s.Contents())(t), want, bytes.Equal), true)
}

func exported(t *testing.T, s *Store) (changes []byte) {
	kit.Check(t, kit.Must(s.RecordedSnapshot())(t).Export(func(chunk []byte) error {
		changes = append(changes, chunk...)
		return nil
	}))
	return changes
}

// Each kind of write is recorded, in the order in which it takes effect. (R1)
func TestEveryWriteIsRecorded(t *testing.T) {
	s, r := openRecorded(t, vfs.NewSim(1))
	check := func(what string, err error) {
		t.Helper()
		kit.Check(t, err)
		wantReplayed(t, what, r.changes, kit.Must(s.Contents())(t))
	}
	p := id(1, 0)
	check("the clock", s.SetClock(Clock{}))
	kit.Eq(t, "the clock is a major change", r.major, false)
	check("a key with a sync", s.SetTxnIndex(p, 1, TxnIndex{}, true))
	kit.Eq(t, "another key is a major change", r.major, true)
	check("a key without a sync", s.SetTxnIndex(p, 9, TxnIndex{}, false))
	check("the deletion of a range", s.DropTxnIndexes(p, 5))
	check("the deletion of an empty range", s.DropTxnIndexes(p, 0))
	check("a sync", s.Sync())
	check("a batch larger than a memtable", s.Load(Contents{string(nameKey("large")): make([]byte, 5<<20)}))

	b := s.NewBatch()
	b.delete(nameKey("large"))
	check("a commit in two halves", kit.Must(b.CommitNoWait())(t)())

	repair := s.NewRepair()
	repair.values[string(nameKey("repaired"))] = []byte("value")
	check("a repair", repair.Commit())

	var writers sync.WaitGroup
	errs := make([]error, 4)
	for w := range errs {
		writers.Go(func() {
			for i := range 200 {
				errs[w] = errors.Join(errs[w], s.set(nameKey(fmt.Sprint(i)), []byte{byte(w)}, w == 0))
			}
		})
	}
	writers.Wait()
	check("concurrent writes", errors.Join(errs...))
	kit.Eq(t, "the recording is invalid", r.invalid, false)
}

// A new call that changes the database must reach the Recorder, or invalidate it, before it is added to this list. (R1)
func TestWritesToPebbleAreKnown(t *testing.T) {
	write := regexp.MustCompile(`\b(db|b\.b|d|d\.DB|pebbleBatchOf\(b\))\.(Apply|Set|Delete|SingleDelete|Merge|Ingest|Excise|RangeKey|LogData|New\w*Batch)\w*`)
	var found []string
	for _, name := range kit.Must(filepath.Glob("*.go"))(t) {
		if !strings.HasSuffix(name, "_test.go") {
			for _, call := range write.FindAll(kit.Must(os.ReadFile(name))(t), -1) {
				found = append(found, name+" "+string(call))
			}
		}
	}
	kit.Eq(t, "writes", found, []string{
		"backfill.go db.Apply", // only in a cache, whose log has those changes already
		"changes.go db.Apply", "changes.go db.ApplyNoSyncWait", "changes.go db.Apply",
		// These only pass on the calls of the other files.
		"database.go d.DB.Apply", "database.go d.DB.ApplyNoSyncWait", "database.go d.DB.IngestAndExcise",
		"database.go pebbleBatchOf(b).Set", "database.go pebbleBatchOf(b).Delete", "database.go pebbleBatchOf(b).DeleteRange",
		"isolate.go db.IngestAndExcise", // invalidates
		"partitions.go db.LogData",      // changes no key
		"purge.go db.Apply",             // deletes keys that do not exist
		"snapshot.go db.Ingest",         // into another store
		"store.go db.Set",               // only without a Recorder
		"store.go b.b.Set", "store.go b.b.Delete", "store.go b.b.DeleteRange",
	})
}

// A store that may have lost changes, or has replaced a damaged table, says so. (R1)
func TestRecordingIsInvalidated(t *testing.T) {
	s, r := openRecorded(t, vfs.NewSim(1))
	s.Fail(errors.New("failure"))
	kit.Check(t, s.Recover(s.Err()))
	kit.Eq(t, "invalid after a reopening", r.invalid, true)

	sim := offsetStore(t, 170)
	flipBits(t, sim, 10, 1)
	s, r = openRecorded(t, sim)
	kit.Must(s.Verify(t.Context()))(t)
	kit.Eq(t, "invalid after damage", r.invalid, true)
}

// An export has all keys but those of the directory. Changes that it has already can be replayed after it. (R1)
func TestExport(t *testing.T) {
	s, r := openRecorded(t, vfs.NewSim(1))
	kit.Check(t, s.set(nameKey("a"), make([]byte, changeChunkBytes), false))
	kit.Check(t, s.set(nameKey("b"), nil, false))
	setOffsets(t, s, 3, 1)
	kit.Check(t, s.DropPartitions(TopicID{1}))
	setOffsets(t, s, 1, 2)
	want, changes := kit.Must(s.Contents())(t), r.changes

	kit.Check(t, errors.Join(s.SetLineage(Lineage{}), s.SetCacheID(id(1, 0), "cache"), s.set(keyClean, nil, false)))
	wantReplayed(t, "an export", exported(t, s), want)
	wantReplayed(t, "an export and older changes", append(exported(t, s), changes...), want)

	failures := []error{io.ErrClosedPipe, nil}
	err := kit.Must(s.RecordedSnapshot())(t).Export(func([]byte) error {
		defer func() { failures = failures[1:] }()
		return failures[0]
	})
	kit.Eq(t, "the error of emit is returned", errors.Is(err, io.ErrClosedPipe), true)
}

const validChanges = "\x01\x01k\x02vv" + "\x00\x01j" + "\x0f\x01a\x01b" + "\x0f\x01z\x01a"

// A stream that is not valid is damage, and a reader's error is not. (R7)
func TestInvalidChanges(t *testing.T) {
	wantReplayed(t, "valid changes", []byte(validChanges), Contents{"k": []byte("vv")})
	for _, changes := range []string{
		"\x02\x01k\x01v", "\x01", "\x01\x01k", "\x01\x01k\x02v", "\x00\x00", "\x00\x80", "\x00\xff\xff\xff\xff\xff\x01",
	} {
		err := CheckChanges(strings.NewReader(changes))
		kit.Eq(t, fmt.Sprintf("%q is damage", changes), errors.Is(err, kafka.ErrCorrupt), true)
	}
	for n := range len(validChanges) {
		err := CheckChanges(io.MultiReader(strings.NewReader(validChanges[:n]), iotest.ErrReader(io.ErrClosedPipe)))
		kit.Eq(t, "error of the reader", err, io.ErrClosedPipe)
	}
}

// Any stream is damage, or gives a store that can be flushed and exported. (R7)
func FuzzChanges(f *testing.F) {
	f.Add([]byte(validChanges))
	f.Add([]byte("\x01\xff\xff\xff\x7f"))
	f.Fuzz(func(t *testing.T, changes []byte) {
		if err := CheckChanges(bytes.NewReader(changes)); err != nil {
			kit.Eq(t, "it is damage", errors.Is(err, kafka.ErrCorrupt), true)
			return
		}
		s, _ := openRecorded(t, vfs.NewSim(1))
		kit.Check(t, s.Replay(bytes.NewReader(changes)))
		kit.Check(t, s.current.db.Flush())
		kit.Check(t, CheckChanges(bytes.NewReader(exported(t, s))))
	})
}

// slowTables takes a second to create a table.
type slowTables struct{ vfs.FS }

func (s slowTables) Pebble() pebblevfs.FS { return slowPebbleTables{s.FS.Pebble()} }

type slowPebbleTables struct{ pebblevfs.FS }

func (s slowPebbleTables) Create(name string, category pebblevfs.DiskWriteCategory) (pebblevfs.File, error) {
	if strings.HasSuffix(name, ".sst") {
		time.Sleep(time.Second)
	}
	return s.FS.Create(name, category)
}

// The memory of a replay does not grow with its length, however slow the disk is. (R8)
func TestReplayWaitsForTheDisk(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := kit.Must(Open(Options{FS: slowTables{vfs.NewMemory()}, Dir: dir, Create: true}))(t)
		defer s.Close()
		change := appendString(appendString([]byte{changeSet}, []byte("key")), make([]byte, changeChunkBytes))
		for range 40 {
			kit.Check(t, s.Replay(bytes.NewReader(change)))
			if n := pebbleOf(s).Metrics().MemTable.Count; n > maxUnflushedTables {
				t.Fatalf("%d memtables wait", n)
			}
		}
	})
}
