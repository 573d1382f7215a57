// Package gather has the wait that keeps the callers of a group commit together.
//
// A sync wakes all its callers at once, and most of them come back with their next write. If the first to come back
// started the next sync at once, the callers would split into two groups that take turns, and each would wait for two
// syncs. So the leader of a sync first waits for the others. The logs, the journal and the queues all do that. Without
// the wait, 16 or 64 callers (the benchmark's rows P5/16 and P5/64) produce about a third fewer records.
//
// The wait also ends in virtual time. There the clock stands still while a goroutine yields, so the number of yields is
// limited as well as their time, and a sleep always has a timer.
package gather

import (
	"runtime"
	"time"

	"github.com/runnelmq/runnel/internal/base/chans"
)

// Many is the number of callers from which the leader sleeps instead of yielding. A goroutine that only yields keeps its
// processor from taking over the work of another processor, so the callers would all run on one. With fewer callers, waking up
// from a sleep would take longer than the callers need to arrive.
const Many = 8

const (
	// maxSyncTime caps Callers.SyncTime. Callers come back within it however slow the disk is, and a stall of the disk must not be
	// followed by a wait of twice its length.
	maxSyncTime = 5 * time.Millisecond

	// maxIdleYields is the number of yields without a new caller after which the leader gives up, or sleeps for a slow caller.
	// Each yield wakes a thread, which on a busy machine costs more than the caller's own work.
	maxIdleYields = 64
	// maxSlowYields limits the yields for a slow caller when syncs take no time. The leader cannot sleep then, since a sleep is
	// limited by the time of a sync.
	maxSlowYields = 16 << 10

	// maxPenalty is the largest number of waits that skip their sleep after a sleep has timed out in vain.
	maxPenalty = 256
)

// Callers describes the callers that a leader waits for.
type Callers struct {
	Expected int           // how many are likely to come
	Arrived  func() int    // how many have come so far
	SyncTime time.Duration // of the last sync; a sleep, and the yields, each take at most twice as long, or 10 ms

	// Slow reports whether a caller that takes longer than the others is known to be on its way. It may be nil. A caller that
	// makes it false calls Wake.
	Slow func() bool

	// Pending reports whether the leader of Many callers should keep sleeping. A caller that makes it false calls Wake. It may be nil.
	Pending func() bool
	// MinSleepLimit is the time limit of the sleep for pending callers, if it is longer than two syncs.
	MinSleepLimit time.Duration
	// MayStayAway says that pending callers might not come. A sleep that ends by its timer can be a millisecond late, so after
	// such a sleep the leader skips the sleep in a number of waits. The sleep for a slow caller always backs off in this way.
	MayStayAway bool
}

// Waiter is the state of the wait for one group commit. Only one leader at a time may call Wait. The zero value serves
// a leader that never sleeps.
type Waiter struct {
	wake chan struct{} // capacity 1
	// One slow caller that stays away must not keep the leader from sleeping for all the others.
	forPending, forSlow backoff
}

// backoff makes one kind of sleep rarer for as long as it keeps timing out in vain.
type backoff struct {
	penalty   int // the value of sleepless after the next sleep in vain
	sleepless int // how many of the next waits skip the sleep
}

// allowsSleep counts a wait, and reports whether the wait may sleep.
func (b *backoff) allowsSleep() bool {
	if b.sleepless == 0 {
		return true
	}
	b.sleepless--
	return false
}

func (b *backoff) noteSleep(inVain bool) {
	if !inVain {
		b.penalty /= 2
		return
	}
	b.sleepless = b.penalty
	b.penalty = min(2*b.penalty+1, maxPenalty)
}

// NewWaiter returns a Waiter whose leader can sleep.
func NewWaiter() Waiter { return Waiter{wake: make(chan struct{}, 1)} }

// Wake tells a sleeping leader that Callers.Pending or Callers.Slow may have changed. Any goroutine may call it, and it does not block.
func (w *Waiter) Wake() { chans.Signal(w.wake) }

// Wait returns when the callers have arrived, or when it no longer pays to wait for them.
func (w *Waiter) Wait(c Callers) {
	c.SyncTime = min(c.SyncTime, maxSyncTime)
	if w.forPending.allowsSleep() && c.Pending != nil && c.Expected >= Many && c.SyncTime > 0 {
		timedOut := w.sleepWhile(c.Pending, max(2*c.SyncTime, c.MinSleepLimit))
		w.forPending.noteSleep(timedOut && c.MayStayAway)
		if timedOut {
			return
		}
	}
	if timedOut := yield(c); timedOut {
		return
	}
	if c.Slow != nil && c.SyncTime > 0 && c.Slow() && w.forSlow.allowsSleep() {
		w.forSlow.noteSleep(w.sleepWhile(c.Slow, 2*c.SyncTime))
	}
}

// sleepWhile blocks while callers are pending, for at most limit.
func (w *Waiter) sleepWhile(pending func() bool, limit time.Duration) (timedOut bool) {
	if !pending() {
		return false
	}
	timer := time.NewTimer(limit)
	defer timer.Stop()
	for pending() {
		select {
		case <-w.wake:
		case <-timer.C:
			return true
		}
	}
	return false
}

// yield lets other goroutines run while callers are missing. A single caller never yields. That would wake a second
// thread for each sync, which costs context switches and, under a CPU quota, stalls of 10 ms.
func yield(c Callers) (timedOut bool) {
	slowYields := maxIdleYields
	if c.SyncTime == 0 {
		slowYields = maxSlowYields
	}
	began := time.Now()
	arrived := c.Arrived()
	for idle := 0; ; idle++ {
		awaitsMissing := arrived < c.Expected && idle < maxIdleYields
		awaitsSlow := c.Slow != nil && idle < slowYields && c.Slow()
		if !awaitsMissing && !awaitsSlow {
			return false
		}
		runtime.Gosched()
		if time.Since(began) > 2*c.SyncTime {
			return true
		}
		if n := c.Arrived(); n > arrived {
			arrived = n
			idle = 0
		}
	}
}
