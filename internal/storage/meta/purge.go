package meta

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"math"
	"path"
	"slices"
	"strings"
	"sync"

	"github.com/cockroachdb/pebble/v2"
	pebblevfs "github.com/cockroachdb/pebble/v2/vfs"

	"github.com/runnelmq/runnel/internal/base/chans"
	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/storage/jobtable"
)

// Purge replaces all tables and write-ahead logs, so that none has a key or a value that was deleted before the call. Only the manifest
// may still have such a key, as the bound of a former table. The journal is the caller's to renew. Changes continue meanwhile. Purge waits
// for a Snapshot, which keeps the old tables. It must not run beside Compact or another Purge. Errors: also kafka.ErrDiskFull.
func (s *Store) Purge(ctx context.Context) error {
	need, err := s.tableFileBytes()
	if err != nil {
		return kafka.Storage(err)
	}
	if free, _, err := s.o.FS.Free(s.o.Dir); err == nil && free < need {
		return fmt.Errorf("%w: rewriting the metadata store takes %d bytes", kafka.ErrDiskFull, need)
	}

	var oldTables []string
	err = s.read(func(db database) (err error) {
		if err := s.flush(db); err != nil {
			return err
		}
		if err := s.touchTables(db); err != nil {
			return err
		}
		if err := s.replaceLogs(db); err != nil {
			return err
		}
		oldTables, err = s.filesEndingIn(".sst")
		return err
	})
	if err != nil {
		return kafka.Certain(err)
	}
	if hadRoom, err := s.Compact(jobtable.KeyRange(allKeys)); !hadRoom || err != nil {
		return cmp.Or[error](err, kafka.ErrDiskFull)
	}
	return s.awaitRemoval(ctx, oldTables)
}

func (s *Store) flush(db database) error {
	if err := db.Flush(); err != nil {
		return readError(err)
	}
	return s.Err()
}

// touchTables deletes a key that does not exist within each table. Otherwise a compaction would leave a table alone that no other
// overlaps, with the keys of its own deletions.
func (s *Store) touchTables(db database) error {
	tables, err := db.Tables()
	if err != nil {
		return readError(err)
	}
	b := s.NewBatch()
	for _, t := range tables {
		b.delete(slices.Concat(t.keys.From, []byte("\x00\x00\x00\x00purge")))
	}
	return s.write(func(db database) error { return db.Apply(b.b, pebble.NoSync) }) // no Recorder needs it
}

// replaceLogs moves to a new write-ahead log, and removes all earlier ones.
func (s *Store) replaceLogs(db database) error {
	g := s.guard.Load()
	g.spareLogs.reuseFrom(math.MaxInt64)
	last := int64(0)
	defer func() { g.spareLogs.reuseFrom(last + 1) }()
	logs, err := s.filesEndingIn(".log")
	if err != nil {
		return err
	}
	for _, name := range logs {
		number, _ := fileNumber(name, ".log")
		last = max(last, number)
	}
	if err := s.flush(db); err != nil {
		return err
	}
	for _, name := range logs {
		if err := g.Remove(path.Join(s.o.Dir, name)); err != nil && !errors.Is(err, fs.ErrNotExist) {
			return kafka.Storage(err)
		}
	}
	return s.Err()
}

// awaitRemoval waits until each of the tables is either in use or removed, and then makes the removals durable.
func (s *Store) awaitRemoval(ctx context.Context, tables []string) error {
	for pause := grantInterval; ; pause = min(2*pause, 100*grantInterval) {
		var live []tableInfo
		err := s.read(func(db database) (err error) {
			live, err = db.Tables()
			return readError(err)
		})
		if err != nil {
			return err
		}
		present, err := s.filesEndingIn(".sst")
		if err != nil {
			return err
		}
		tables = slices.DeleteFunc(tables, func(name string) bool {
			return !slices.Contains(present, name) || slices.ContainsFunc(live, func(t tableInfo) bool { return t.name == name })
		})
		if len(tables) == 0 {
			return kafka.Storage(s.o.FS.SyncDir(s.o.Dir))
		}
		chans.Sleep(ctx, pause)
		if ctx.Err() != nil {
			return kafka.ContextError(ctx)
		}
	}
}

func (s *Store) filesEndingIn(suffix string) (names []string, _ error) {
	files, err := s.o.FS.List(s.o.Dir)
	for _, file := range files {
		if strings.HasSuffix(file.Name, suffix) {
			names = append(names, file.Name)
		}
	}
	return names, kafka.Storage(err)
}

// spareLogs decides which of its old write-ahead logs pebble may use again. It would write over such a log, and leave the rest as it is.
type spareLogs struct {
	mu    sync.Mutex // held during a reuse, so that none is under way when reuseFrom returns
	first int64      // logs with lower numbers are not reused
}

func (l *spareLogs) reuseFrom(number int64) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.first = number
}

// ReuseForWrite creates a new file in place of a log that Purge removes.
func (g *guardFS) ReuseForWrite(old, name string, c pebblevfs.DiskWriteCategory) (pebblevfs.File, error) {
	g.spareLogs.mu.Lock()
	defer g.spareLogs.mu.Unlock()
	if number, _ := fileNumber(g.PathBase(old), ".log"); number >= g.spareLogs.first {
		return g.FS.ReuseForWrite(old, name, c)
	}
	_ = g.Remove(old) // it may be gone already, and the guard notes any other failure
	return g.Create(name, c)
}
