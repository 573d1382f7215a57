package meta

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"path"
	"strings"
	"time"

	"github.com/cockroachdb/pebble/v2/objstorage"
	"github.com/cockroachdb/pebble/v2/sstable"

	"github.com/runnelmq/runnel/internal/storage/vfs"
)

// Snapshot is the contents of a store at one instant, for a backup.
//
// A copy of the snapshot leaves out the clean mark, so that an engine on the copy gets a new leader epoch. It also leaves out the
// other local keys.
type Snapshot struct {
	source *Store
	it     iterator // nil after Close
}

// Snapshot captures the store's contents without waiting for the disk. Call Create or Close soon: a failed store cannot be
// reopened while a snapshot is open.
func (s *Store) Snapshot() (*Snapshot, error) {
	if err := s.pinDB(); err != nil {
		return nil, err
	}
	it, err := s.current.db.Iterate(nil, nil)
	if err != nil {
		s.unpinDB()
		return nil, readError(err)
	}
	return &Snapshot{source: s, it: it}, nil
}

// Close releases the snapshot. It returns the error, if any, that has stopped the reading. A second call does nothing.
func (snap *Snapshot) Close() error {
	if snap.it == nil {
		return nil
	}
	defer snap.source.unpinDB()
	err := snap.it.Close()
	snap.it = nil
	return errors.Join(readError(err), snap.source.Err())
}

// snapshotTableBytes is how many bytes of keys and values go into one table. Verify holds a whole table in memory.
const snapshotTableBytes = 1 << 20

// writeTables writes the contents to out, as tables one after the other, and closes the snapshot.
func (snap *Snapshot) writeTables(out vfs.File, format sstable.TableFormat) (tables []*io.SectionReader, err error) {
	defer func() { err = errors.Join(err, snap.Close()) }()
	var pos int64
	for snap.it.First(); snap.it.Valid() && snap.source.Err() == nil; {
		var table objstorage.MemObj
		w := sstable.NewWriter(&table, tableOptions().MakeWriterOptions(0, format))
		size, err := fillTable(w, snap.it)
		if err := errors.Join(err, w.Close()); err != nil || size == 0 {
			return tables, err
		}
		n, err := out.WriteAt(table.Data(), pos)
		if err != nil {
			return nil, err
		}
		tables = append(tables, io.NewSectionReader(out, pos, int64(n)))
		pos += int64(n)
	}
	return tables, nil
}

// fillTable writes the next keys, and returns their size.
func fillTable(w *sstable.Writer, it iterator) (size int, err error) {
	for ; it.Valid() && size < snapshotTableBytes; it.Next() {
		key := it.Key()
		if isLocalKey(key) {
			continue
		}
		value, err := it.ValueAndErr()
		if err != nil {
			return 0, readError(err)
		}
		if err := w.Set(key, value); err != nil {
			return 0, err
		}
		size += len(key) + len(value)
	}
	return size, nil
}

// isLocalKey reports whether a key is true only of this directory, and not of a copy.
func isLocalKey(key []byte) bool {
	isCacheID := bytes.Equal(key, keyCacheID) || partitionKind(key) == kindCacheID
	return isCacheID || bytes.Equal(key, keyClean) || bytes.Equal(key, keyLineage)
}

// load fills s, an empty store in memory, with the contents of the snapshot. The tables' bytes stay in spill.
func (snap *Snapshot) load(s *Store, spill vfs.File) error {
	return s.read(func(db database) error {
		tables, err := snap.writeTables(spill, db.TableFormat())
		if err != nil || len(tables) == 0 {
			return err
		}
		names := make([]string, len(tables))
		for i, table := range tables {
			names[i] = path.Join(s.o.Dir, fmt.Sprint("snapshot-", i))
			if err := vfs.Borrow(s.o.FS, names[i], table, nil); err != nil {
				return err
			}
		}
		return db.Ingest(context.Background(), names)
	})
}

// Create creates a store with the snapshot's contents in an empty directory of memory, which came from vfs.NewMemory.
// The contents themselves go to the empty file spill, which must stay open while the store's files are used. The store
// has no ballast. Call Create only once.
func (snap *Snapshot) Create(memory vfs.FS, dir string, spill vfs.File) (*Store, error) {
	s, err := Open(Options{FS: memory, Dir: dir, Create: true, NoCompactions: true})
	if err != nil {
		return nil, err
	}
	if err := snap.load(s, spill); err != nil {
		return nil, errors.Join(err, s.Close())
	}
	if err := s.markAsCopy(time.Now()); err != nil {
		return nil, errors.Join(err, s.Close())
	}
	return s, nil
}

// markAsCopy marks the store as an outdated copy, whose original may have continued to run after the given time.
func (s *Store) markAsCopy(taken time.Time) error {
	next, err := s.nextProducerID()
	if err != nil {
		return err
	}
	// The original continues to issue producer ids, and external producers keep their ids across a restore.
	if err := s.set(keyProducerID, putInt64(next+idMargin), false); err != nil {
		return err
	}
	return s.markOutdated(taken)
}

// Generation returns a string that changes each time any version opens the store in dir. It is the name of the file in which
// pebble saves its options on opening.
func Generation(fsys vfs.FS, dir string) (newest string, err error) {
	names, err := fsys.Pebble().List(dir)
	for _, n := range names {
		if strings.HasPrefix(n, "OPTIONS-") && (len(n) > len(newest) || (len(n) == len(newest) && n > newest)) {
			newest = n
		}
	}
	return newest, err
}

// ClosedCleanly reports whether the store has the clean mark, which MarkOpen removes.
func (s *Store) ClosedCleanly() (bool, error) {
	return s.get(keyClean, func([]byte) error { return nil })
}
