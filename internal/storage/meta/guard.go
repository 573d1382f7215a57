package meta

import (
	"strings"

	pebblevfs "github.com/cockroachdb/pebble/v2/vfs"

	"github.com/runnelmq/runnel/internal/storage/guard"
)

// guardFS is the file system of one opening of the database.
type guardFS struct {
	guard.FS
	conditions conditions
	spareLogs  spareLogs
}

// newGuard returns a guard whose write-ahead logs use the journal.
func (s *Store) newGuard() *guardFS {
	g := &guardFS{FS: guard.FS{FS: walFS{s.o.FS.Pebble()}, OnFull: s.freeBallast, OnFailure: s.requestRecovery}}
	g.Wrap = func(name string, file pebblevfs.File) pebblevfs.File { return s.journalling.wrap(g, name, file) }
	return g
}

// walFS makes a walFile of each write-ahead log that it creates.
type walFS struct{ pebblevfs.FS }

func (w walFS) Create(name string, c pebblevfs.DiskWriteCategory) (pebblevfs.File, error) {
	f, err := w.FS.Create(name, c)
	if err == nil && strings.HasSuffix(name, ".log") {
		f = &walFile{File: f}
	}
	return f, err
}

func (w walFS) Unwrap() pebblevfs.FS { return w.FS }
