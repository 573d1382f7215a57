package meta

import (
	"bytes"
	"errors"
	"strings"

	"github.com/cockroachdb/pebble/v2"

	"github.com/runnelmq/runnel/internal/vfs"
)

// Snapshot is the contents of a store at one instant, for a backup. It keeps them in memory.
type Snapshot struct{ b Batch }

// Snapshot fixes an instant without waiting for the disk. read returns the contents as of then. It must be called, and
// soon: a failed store is not reopened before.
//
// The clean mark is left out, so that an engine on the copy gets a new leader epoch. So are the cache ids.
func (s *Store) Snapshot() (read func() (*Snapshot, error), err error) {
	if err := s.acquireDB(); err != nil {
		return nil, err
	}
	it, err := s.current.db.NewIter(nil)
	if err != nil {
		s.releaseDB()
		return nil, readError(err)
	}
	return func() (*Snapshot, error) {
		defer s.releaseDB()
		snap := new(Snapshot)
		for ok := it.First(); ok; ok = it.Next() {
			if k := it.Key(); !bytes.Equal(k, keyClean) && partitionKind(k) != kindCacheID {
				snap.b.set(k, it.Value())
			}
		}
		return snap, errors.Join(readError(it.Close()), s.Err())
	}, nil
}

// Create creates a store with the snapshot's contents in an empty directory. It has no ballast. Call Create only once.
func (snap *Snapshot) Create(fsys vfs.FS, dir string) (*Store, error) {
	s, err := Open(Options{FS: fsys, Dir: dir, Create: true})
	if err != nil {
		return nil, err
	}
	if err := s.write(func(db *pebble.DB) error { return db.Apply(&snap.b.b, pebble.NoSync) }); err != nil {
		return nil, errors.Join(err, s.Close())
	}
	next, err := s.nextProducerID()
	if err == nil { // the source goes on issuing ids, and remote producers keep them across a restore
		err = s.set(keyProducerID, putInt64(next+idMargin), false)
	}
	if err != nil {
		return nil, errors.Join(err, s.Close())
	}
	return s, nil
}

// Generation returns a word that changes each time the store in dir is opened, by any version. It is the name of the
// file in which pebble notes its options then.
func Generation(fsys vfs.FS, dir string) (newest string, err error) {
	names, err := fsys.Pebble().List(dir)
	for _, n := range names {
		if strings.HasPrefix(n, "OPTIONS-") && (len(n) > len(newest) || len(n) == len(newest) && n > newest) {
			newest = n
		}
	}
	return newest, err
}

// ClosedCleanly reports whether the store has the clean mark, which MarkOpen removes.
func (s *Store) ClosedCleanly() (bool, error) {
	return s.get(keyClean, func([]byte) error { return nil })
}
