package meta

import (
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
	db      pebble.DBForCompaction
	running atomic.Bool
}

func newScheduler() *scheduler {
	return &scheduler{CompactionScheduler: pebble.NewConcurrencyLimitSchedulerWithNoPeriodicGrantingForTest()}
}

// Register is called by pebble's Open.
func (s *scheduler) Register(goroutines int, db pebble.DBForCompaction) {
	s.db = db
	s.CompactionScheduler.Register(goroutines, pausable{db, &s.running})
}

// pausable is the database as pebble's scheduler sees it, which asks for more work whenever a compaction ends.
type pausable struct {
	pebble.DBForCompaction
	running *atomic.Bool
}

func (p pausable) Schedule(grant pebble.CompactionGrantHandle) bool {
	return p.running.Load() && p.DBForCompaction.Schedule(grant)
}

// pause keeps new compactions from starting.
func (s *scheduler) pause() { s.running.Store(false) }

// resume grants what was refused while the store was paused or being opened. Without that, a store that is opened and
// closed again and again is never compacted, until it takes no more writes.
func (s *scheduler) resume() {
	s.running.Store(true)
	if waiting, _ := s.db.GetWaitingCompaction(); !waiting {
		return
	}
	if ok, grant := s.TrySchedule(); ok && !s.db.Schedule(grant) {
		grant.Done()
	}
}

// TrySchedule is asked before each compaction.
func (s *scheduler) TrySchedule() (bool, pebble.CompactionGrantHandle) {
	if !s.running.Load() {
		return false, nil
	}
	return s.CompactionScheduler.TrySchedule()
}
