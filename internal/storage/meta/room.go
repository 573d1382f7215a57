package meta

import (
	"cmp"
	"context"
	"fmt"
	"path"
	"strings"
	"sync"
	"time"

	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/storage/jobtable"
)

// TableBytes returns the disk space that a compaction needs once all changes are flushed to tables, and the size of the transient
// tables, which are still being written or are about to be deleted.
func (s *Store) TableBytes() (toCompact, transient int64, err error) {
	err = s.read(func(db database) error {
		usage := db.Usage()
		toCompact = min(usage.tableBytes+usage.logBytes, MaxCompactionBytes)
		all, err := s.tableFileBytes()
		transient = max(all-usage.tableBytes, 0)
		return err
	})
	return toCompact, transient, err
}

func (s *Store) tableFileBytes() (bytes int64, err error) {
	files, err := s.o.FS.List(s.o.Dir)
	for _, file := range files {
		if strings.HasSuffix(file.Name, ".sst") {
			bytes += file.Size
		}
	}
	return bytes, err
}

// DiskUsage returns about how many bytes of the tables hold these keys; 0 if that is not known.
func (s *Store) DiskUsage(keys jobtable.KeyRange) int64 {
	var bytes uint64
	_ = s.read(func(db database) (err error) {
		bytes, err = db.EstimateDiskUsage(keys.From, keys.To)
		return err
	})
	return int64(bytes)
}

// Compact frees the disk space of the deleted keys in a range, if the disk has room for a compaction. On its own, pebble would
// compact only after further writes. Only one call may run at a time.
func (s *Store) Compact(keys jobtable.KeyRange) (hadRoom bool, err error) {
	toCompact, transient, err := s.TableBytes()
	if err != nil {
		return false, err
	}
	if free, _, err := s.o.FS.Free(s.o.Dir); err == nil && free < toCompact-transient {
		return false, nil
	}
	reopening := make(chan struct{})
	s.endCompact.Store(new(sync.OnceFunc(func() { close(reopening) })))
	return true, s.read(func(db database) error { return s.compact(db, keys, reopening) })
}

// grantInterval is how often compact checks whether the scheduler is holding its compaction back.
const grantInterval = 10 * time.Millisecond

var errCompactionsPaused = fmt.Errorf("%w: it is not compacted while it has damage", kafka.ErrMetaFailed)

// compact runs a manual compaction and waits for it. It cancels the compaction only when the tables are about to be replaced or
// reopened. In any other case pebble would remember the cancelled compaction, and panic when the scheduler next grants one.
func (s *Store) compact(db database, keys jobtable.KeyRange, reopening <-chan struct{}) error {
	compactions := s.current.compactions
	ctx, cancel := context.WithCancel(context.Background())
	defer cancel()
	done := make(chan error, 1)
	go func() { done <- db.Compact(ctx, keys.From, keys.To, false) }()

	for s.Err() == nil && compactions.IsRunning() {
		select {
		case err := <-done:
			return readError(err)
		case <-reopening:
		case <-time.After(grantInterval):
			// The compaction of one level may be refused because the old tables of the previous level still take up the space,
			// and nothing else would retry it.
			usage := db.Usage()
			compactions.IgnoresRoom.Store(usage.compactions == 0 && usage.obsoleteTables == 0)
			compactions.GrantWaiting()
			compactions.IgnoresRoom.Store(false)
		}
	}
	if s.Err() != nil {
		compactions.Pause()
	}
	cancel()
	<-done
	return cmp.Or(s.Err(), errCompactionsPaused)
}

// MaxCompactionBytes is about the most that one compaction writes before it deletes its inputs.
const MaxCompactionBytes = 96 << 20

// hasRoomToCompact reports whether a compaction would fit on the disk. A compaction that does not fit would fail the store, and
// again after each Open, although commits and the deletions that free space could still work. The next flush checks again.
func (s *Store) hasRoomToCompact() bool {
	free, _, err := s.o.FS.Free(path.Dir(s.o.Dir))
	if err != nil || free >= MaxCompactionBytes {
		return true
	}
	tables, err := s.tableFileBytes()
	return err != nil || free >= tables
}
