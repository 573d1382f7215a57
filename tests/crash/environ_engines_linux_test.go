package crash

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
)

// filesUnder counts the open files of this process in dir and below.
func filesUnder(t *testing.T, dir string) (n int) {
	t.Helper()
	for _, fd := range kit.Must(os.ReadDir("/proc/self/fd"))(t) {
		if to, _ := os.Readlink(filepath.Join("/proc/self/fd", fd.Name())); strings.HasPrefix(to, dir+"/") {
			n++
		}
	}
	return n
}

// withFileLimit runs test in virtual time, in a child process that may open limit files.
func withFileLimit(t *testing.T, limit int, test func(t *testing.T, dir string)) {
	kit.LongOnly(t, "opens hundreds of partitions on disk")
	if args := childArgs(); args != nil {
		synctest.Test(t, func(t *testing.T) { test(t, args[0]) })
		return
	}
	runInChildUnder(t, []string{"sh", "-c", fmt.Sprintf(`ulimit -n %d && exec "$@"`, limit), "sh"}, fastTempDir(t))
}

// openWritten opens an engine and appends a record to each partition of a new topic "t".
func openWritten(t *testing.T, dir string, partitions int32) *stream.Engine {
	eng := openAt(t, dir, stream.Options{})
	t.Cleanup(func() { kit.Check(t, eng.Close()) })
	createTopic(t, eng, "t", stream.TopicConfig{Partitions: int(partitions)})
	writeInTurn(t, eng, partitions, 1, 10)
	return eng
}

// Twelve engines leave their host half of its files, and return their budget when they are closed. (F11)
func TestEnginesShareFiles(t *testing.T) {
	withFileLimit(t, 1024, func(t *testing.T, dir string) {
		var engines []*stream.Engine
		for i := range 12 {
			engines = append(engines, openWritten(t, fmt.Sprint(dir, "/", i), 100))
			wantRecordCount(t, engines[i], 100, 1)
			if n := filesUnder(t, dir); n > 512 {
				t.Fatalf("F11: %d engines hold %d files", i+1, n)
			}
		}
		t.Logf("%d files", filesUnder(t, dir))
		for _, eng := range engines {
			kit.Check(t, eng.Close())
		}
		if _, err := stream.Open(dir+"/missing", &stream.Options{ReadOnly: true}); err == nil {
			t.Fatal("a missing directory was opened")
		}
		kit.Check(t, openAt(t, dir+"/0", stream.Options{ReadOnly: true}).Close())
		openWritten(t, dir+"/last", 300)
		kit.Eq(t, "segment files of the only engine", filesUnder(t, dir+"/last/topics"), 256)
	})
}

// An idle engine closes files for a later one, until both have about as many. (F11)
func TestIdleEngineYieldsFiles(t *testing.T) {
	withFileLimit(t, 1024, func(t *testing.T, dir string) {
		openWritten(t, dir+"/idle", 300)
		busy := openWritten(t, dir+"/busy", 300)
		for range 6 {
			writeInTurn(t, busy, 300, 1, 10)
			time.Sleep(1500 * time.Millisecond)
		}
		if idle, busy := filesUnder(t, dir+"/idle"), filesUnder(t, dir+"/busy"); idle > 170 || busy < 130 {
			t.Errorf("F11: the idle engine has %d files, the busy one %d", idle, busy)
		}
	})
}

// An engine keeps a file open for each partition if the process allows it, and closes some when the host program runs
// short. (F11)
func TestFilesFollowTheHost(t *testing.T) {
	withFileLimit(t, 4096, func(t *testing.T, dir string) {
		openWritten(t, dir, 1500)
		time.Sleep(1500 * time.Millisecond)
		kit.Eq(t, "segment files", filesUnder(t, dir+"/topics"), 1500)
		for range 1900 {
			defer kit.Must(os.Open(os.DevNull))(t).Close()
			time.Sleep(10 * time.Millisecond)
		}
		if n := filesUnder(t, dir+"/topics"); n > 1200 {
			t.Errorf("F11: %d segment files beside 1900 of the host", n)
		}
	})
}

// A closed directory takes its ballast of 8 MiB and its data. It keeps no blocks that were allocated ahead.
func TestClosedDirectoryIsSmall(t *testing.T) {
	dir := t.TempDir()
	for range 2 {
		eng := openAt(t, dir, stream.Options{MinFree: -1})
		kit.Must(eng.Admin().EnsureTopic(t.Context(), "t", stream.TopicConfig{}))(t)
		kit.Check(t, eng.Close())
		if kib := diskUse(t, filepath.Join(dir, "meta")); kib > 1024 {
			t.Errorf("the metadata takes %d KiB", kib)
		}
	}
}
