package meta

import (
	"bytes"
	"context"
	"fmt"
	"io"
	"path"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/storage/vfs"
	"github.com/runnelmq/runnel/internal/test/kit"
)

// No four characters repeat, so compression leaves the first one in a block whole.
const purged = "q7Zx1Kp9VbW3"

// filesWithPurged leaves out the manifest, which may keep a key.
func filesWithPurged(t *testing.T, sim *vfs.Sim) (names []string) {
	sim = sim.Cut(vfs.Cut{Keep: 1}) // pebble removes files in the background
	for _, info := range kit.Must(sim.List(dir))(t) {
		f := kit.Must(sim.OpenRead(path.Join(dir, info.Name)))(t)
		data := kit.Must(io.ReadAll(io.NewSectionReader(f, 0, f.Size())))(t)
		kit.Check(t, f.Close())
		if bytes.Contains(data, []byte(purged)) && !strings.HasPrefix(info.Name, "MANIFEST") {
			names = append(names, path.Ext(info.Name))
		}
	}
	return names
}

// fillToPurge leaves deleted keys and values in the last level, in a table of deletions, and far back in logs that pebble will reuse.
func fillToPurge(t *testing.T, s *Store) {
	flush := func() { kit.Check(t, s.read(s.flush)) }
	remove := func(key string) {
		b := s.NewBatch()
		b.delete([]byte(key))
		kit.Check(t, b.Commit(true))
	}
	for i := range 3 {
		kit.Check(t, s.set(fmt.Append(nil, "\x0bkept", i), make([]byte, 100<<10), true))
		kit.Check(t, s.set(fmt.Append(nil, "\x0bgone", i), []byte(purged), true))
		flush()
	}
	kit.Must(s.Compact(wholeStore))(t)
	for i := range 3 {
		remove(fmt.Sprint("\x0bgone", i))
	}
	flush()
	remove("\x0c" + purged)
	flush()
}

// After Purge no file has what was deleted, not even after a power cut. The store keeps all else, and takes further writes.
func TestPurge(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		sim := vfs.NewSim(1)
		s := open(t, sim)
		defer s.Close()
		fillToPurge(t, s)
		kit.Contains(t, fmt.Sprint(filesWithPurged(t, sim)), ".log", ".sst")

		kit.Check(t, s.Purge(t.Context()))
		kit.Eq(t, "files", filesWithPurged(t, sim), nil)
		kit.Eq(t, "files after a power cut", filesWithPurged(t, sim.Cut(vfs.Cut{})), nil)
		for i := 3; i < 8; i++ { // pebble comes to each log that it has kept for reuse
			kit.Check(t, s.set(fmt.Append(nil, "\x0bkept", i), nil, true))
			kit.Check(t, s.read(s.flush))
		}
		kit.Check(t, s.set([]byte("\x0bkept8"), nil, true))

		next := open(t, sim.Cut(vfs.Cut{}))
		defer next.Close()
		var keys []string
		kit.Check(t, next.scan([]byte("\x0b"), func(suffix, _ []byte) error {
			keys = append(keys, strings.TrimPrefix(string(suffix), "kept"))
			return nil
		}))
		kit.Eq(t, "keys", strings.Join(keys, ""), "012345678")
	})
}

// Purge does not report success while a backup holds the old tables, and does not begin without room.
func TestPurgeThatCannotFinish(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		sim := vfs.NewSim(1)
		s := open(t, sim)
		defer s.Close()
		fillToPurge(t, s)
		sim.ReportFree(0)
		kit.Is(t, s.Purge(t.Context()), kafka.ErrDiskFull)
		sim.ReportFree(-1)

		snapshot := kit.Must(s.Snapshot())(t)
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		kit.Is(t, s.Purge(ctx), context.DeadlineExceeded)
		time.AfterFunc(time.Minute, func() { kit.Check(t, snapshot.Close()) })
		kit.Check(t, s.Purge(t.Context()))
		kit.Eq(t, "files", filesWithPurged(t, sim), nil)
	})
}
