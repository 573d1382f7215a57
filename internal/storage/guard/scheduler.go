package guard

import (
	"sync/atomic"

	"github.com/cockroachdb/pebble/v2"
)

// Scheduler grants no compaction until pebble.Open has returned. A failed Open does not wait for a running compaction,
// which then panics on the empty file cache.
//
// It checks for work after each flush and compaction, which is enough. Pebble's default scheduler also has a ticker,
// which would wake an idle process ten times a second.
type Scheduler struct {
	pebble.CompactionScheduler
	HasRoom     func() bool // reports whether the disk has room for a compaction
	IgnoresRoom atomic.Bool

	db      pebble.DBForCompaction
	running atomic.Bool
}

// NewScheduler returns a scheduler that is paused.
func NewScheduler(hasRoom func() bool) *Scheduler {
	return &Scheduler{HasRoom: hasRoom, CompactionScheduler: pebble.NewConcurrencyLimitSchedulerWithNoPeriodicGrantingForTest()}
}

// Register connects the scheduler to the database. Pebble's Open calls it.
func (s *Scheduler) Register(goroutines int, db pebble.DBForCompaction) {
	s.db = db
	s.CompactionScheduler.Register(goroutines, pausable{db, s})
}

// pausable wraps the database for pebble's own scheduler, which asks for more work whenever a compaction ends. It refuses that
// work while no compaction may start.
type pausable struct {
	pebble.DBForCompaction
	scheduler *Scheduler
}

func (p pausable) Schedule(grant pebble.CompactionGrantHandle) bool {
	return p.scheduler.mayCompact() && p.DBForCompaction.Schedule(grant)
}

func (s *Scheduler) mayCompact() bool {
	return s.running.Load() && (s.IgnoresRoom.Load() || s.HasRoom())
}

// IsRunning reports whether the scheduler has been resumed.
func (s *Scheduler) IsRunning() bool { return s.running.Load() }

// Pause keeps new compactions from starting.
func (s *Scheduler) Pause() { s.running.Store(false) }

// Resume lets compactions start, and grants a compaction that was refused while the store was paused or being opened. Without
// that grant, a store that is opened and closed again and again would never be compacted, and would finally stop taking writes.
func (s *Scheduler) Resume() {
	s.running.Store(true)
	s.GrantWaiting()
}

// GrantWaiting starts a compaction that has been refused, if it may start now.
func (s *Scheduler) GrantWaiting() {
	if waiting, _ := s.db.GetWaitingCompaction(); !waiting {
		return
	}
	if ok, grant := s.TrySchedule(); ok && !s.db.Schedule(grant) {
		grant.Done()
	}
}

// TrySchedule grants a compaction, unless the scheduler is paused or the disk has no room. Pebble calls it before each compaction.
func (s *Scheduler) TrySchedule() (bool, pebble.CompactionGrantHandle) {
	if !s.mayCompact() {
		return false, nil
	}
	return s.CompactionScheduler.TrySchedule()
}
