package crash

import (
	"errors"
	"fmt"
	"path/filepath"
	"strings"
	"testing"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
)

// failing returns a command prefix under which the given system calls return errno.
func failing(t *testing.T, calls, errno string) []string {
	return append(findStrace(t), "-e", "trace="+calls, "-e", "inject="+calls+":error="+errno)
}

// A file system that cannot say how much space is free takes neither a partition nor the store offline. (F2)
func TestStatfsFails(t *testing.T) {
	kit.LongOnly(t, "needs strace")
	args := childArgs()
	if args == nil {
		runInChildUnder(t, failing(t, "%%statfs", "EIO"), t.TempDir())
		return
	}
	for round := 1; round <= 2; round++ {
		eng := openAt(t, args[0], stream.Options{Events: stream.Events{MetaFailed: func(err error) { t.Error(err) }}})
		if round == 1 {
			createTopic(t, eng, "t", stream.TopicConfig{})
		}
		writeInTurn(t, eng, 1, 10, 30_000)
		wantRecordCount(t, eng, 1, 10*round)
		kit.Check(t, eng.Close())
	}
}

// A file system without locks is reported as that, not as another engine, and can be opened read-only. (F6)
func TestFileSystemWithoutLocks(t *testing.T) {
	kit.LongOnly(t, "needs strace")
	for call, file := range map[string]string{"flock": "LOCK", "fcntl": "meta/LOCK"} {
		t.Run(call, func(t *testing.T) {
			args := childArgs()
			if args == nil {
				dir := t.TempDir()
				kit.Check(t, openAt(t, dir, stream.Options{}).Close())
				runInChildUnder(t, append(failing(t, call, "ENOLCK"), "-P", filepath.Join(dir, file)), dir)
				return
			}
			_, err := stream.Open(args[0], nil)
			if !errors.Is(err, stream.ErrUnsupported) || oneOf(err, stream.ErrLocked, stream.ErrMetaFailed) ||
				!strings.Contains(fmt.Sprint(err), "does not support locks") {
				t.Errorf("F6: %v", err)
			}
			kit.Check(t, openAt(t, args[0], stream.Options{ReadOnly: true}).Close())
		})
	}
}

// An I/O error in the sync of a parent directory fails Open before it has created a file.
func TestParentSyncFails(t *testing.T) {
	kit.LongOnly(t, "needs strace")
	args := childArgs()
	if args == nil {
		dir := t.TempDir()
		runInChildUnder(t, append(failing(t, "fsync", "EIO"), "-P", filepath.Dir(dir)), dir)
		return
	}
	if _, err := stream.Open(args[0], nil); err == nil {
		t.Fatal("the error was ignored")
	}
	kit.Eq(t, "files", kit.Must(filepath.Glob(args[0]+"/*"))(t), nil)
}
