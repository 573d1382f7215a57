package broker

import "time"

// The broker remembers the latest reading of the wall clock across restarts. By that, a processor tells a clock that has gone back from
// a record whose time is wrong.

const (
	// clockSaveInterval is how far the clock must advance before an engine that appends stores it again.
	clockSaveInterval = time.Minute
	// clockMemory is how long an engine must run before an earlier reading replaces the stored one, which may have been wrong.
	clockMemory = time.Hour
)

// savedClock is the stored reading. The flusher uses it, and after that Close.
type savedClock struct {
	millis   int64
	loadedAt time.Time
}

// LatestMillis returns the latest time that the wall clock is known to have shown.
func (b *Broker) LatestMillis() int64 { return b.clock.latest.Load() }

// loadLatestClock ignores errors, since the store reports its own failure, and nothing depends on the reading.
func (b *Broker) loadLatestClock() {
	stored, _ := b.meta.LatestClock()
	b.savedClock = savedClock{stored, time.Now()}
	b.clock.note(stored)
	ofRetention, _ := b.meta.Clock() // a store may have only this one
	b.clock.note(ofRetention.Wall)
}

// saveLatestClock stores the wall clock after appends, without a sync of its own.
func (b *Broker) saveLatestClock() {
	now := b.clock.millis()
	saved := &b.savedClock
	hasAdvanced := now-saved.millis >= clockSaveInterval.Milliseconds()
	staysBehind := now < saved.millis && time.Since(saved.loadedAt) >= clockMemory
	if !hasAdvanced && !staysBehind {
		return
	}
	if b.meta.SetLatestClock(now) == nil {
		saved.millis = now
	}
}
