package meta

import (
	"path"
	"sync/atomic"

	"github.com/cockroachdb/pebble/v2"
)

// scheduler grants no compaction until pebble.Open has returned. A failed Open does not wait for a running compaction,
// which then panics on the empty file cache.
//
// It checks for work after each flush and compaction, which is enough. Pebble's default scheduler also has a ticker,
// which would wake an idle process ten times a second.
type scheduler struct {
	pebble.CompactionScheduler
	db          pebble.DBForCompaction
	running     atomic.Bool
	hasRoom     func() bool
	ignoresRoom atomic.Bool // see Store.compact
}

func newScheduler(hasRoom func() bool) *scheduler {
	return &scheduler{hasRoom: hasRoom, CompactionScheduler: pebble.NewConcurrencyLimitSchedulerWithNoPeriodicGrantingForTest()}
}

// Register is called by pebble's Open.
func (s *scheduler) Register(goroutines int, db pebble.DBForCompaction) {
	s.db = db
	s.CompactionScheduler.Register(goroutines, pausable{db, s})
}

// pausable is the database as pebble's scheduler sees it, which asks for more work whenever a compaction ends.
type pausable struct {
	pebble.DBForCompaction
	scheduler *scheduler
}

func (p pausable) Schedule(grant pebble.CompactionGrantHandle) bool {
	return p.scheduler.mayCompact() && p.DBForCompaction.Schedule(grant)
}

func (s *scheduler) mayCompact() bool {
	return s.running.Load() && (s.ignoresRoom.Load() || s.hasRoom())
}

// pause keeps new compactions from starting.
func (s *scheduler) pause() { s.running.Store(false) }

// resume grants what was refused while the store was paused or being opened. Without that, a store that is opened and
// closed again and again is never compacted, until it takes no more writes.
func (s *scheduler) resume() {
	s.running.Store(true)
	s.grantWaiting()
}

// grantWaiting starts a compaction that has been refused, if it may start now.
func (s *scheduler) grantWaiting() {
	if waiting, _ := s.db.GetWaitingCompaction(); !waiting {
		return
	}
	if ok, grant := s.TrySchedule(); ok && !s.db.Schedule(grant) {
		grant.Done()
	}
}

// TrySchedule is asked before each compaction.
func (s *scheduler) TrySchedule() (bool, pebble.CompactionGrantHandle) {
	if !s.mayCompact() {
		return false, nil
	}
	return s.CompactionScheduler.TrySchedule()
}

// MaxCompactionBytes is about the most that one compaction writes before it deletes its inputs.
const MaxCompactionBytes = 96 << 20

// hasRoomToCompact reports whether a compaction would fit on the disk. One that does not would fail the store, again after
// each Open, when commits and the deletions that free space could still go on. The next flush asks again.
func (s *Store) hasRoomToCompact() bool {
	free, _, err := s.o.FS.Free(path.Dir(s.o.Dir))
	if err != nil || free >= MaxCompactionBytes {
		return true
	}
	tables, err := s.tableFileBytes()
	return err != nil || free >= tables
}
