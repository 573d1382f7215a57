package clock

import (
	"sync/atomic"
	"time"
)

// WallWatch notices that the wall clock has gained on the timers, because it was set or because the host slept. Timers
// that stand for a time of the wall clock are late then.
type WallWatch struct {
	clock  *Clock
	onGain func() // ends the watch
	// timer is not on the wheel, whose ticks cost several times as much. A test that opens an engine in a synctest bubble
	// of its own pays for one tick in each virtual second.
	timer *time.Timer
	on    atomic.Bool
	lead  atomic.Int64 // the least difference of the two clocks by which a timer has been set
}

const (
	wallCheckInterval = time.Second
	wallTolerance     = 10 // ms
)

// Init prepares a watch that is stopped, and that will call onGain on a timer's goroutine. Call it before any other method.
func (w *WallWatch) Init(c *Clock, onGain func()) {
	w.clock = c
	w.onGain = onGain
	w.timer = time.AfterFunc(wallCheckInterval, w.check)
	w.timer.Stop()
}

// Start watches the wall clock for a timer that was set at the instant now. If the watch is already on, it covers that timer as well.
func (w *WallWatch) Start(now Instant) {
	if w.clock.wallIsSteady != nil && w.clock.wallIsSteady() {
		return
	}
	lead := now.Wall - now.Elapsed
	wasOn := w.on.Swap(true)
	if !wasOn || lead < w.lead.Load() {
		w.lead.Store(lead)
	}
	if !wasOn {
		w.timer.Reset(wallCheckInterval)
	}
}

// Stop ends the watch until the next Start.
func (w *WallWatch) Stop() {
	if w.on.Swap(false) {
		w.timer.Stop()
	}
}

func (w *WallWatch) check() {
	if !w.on.Load() {
		return
	}
	if now := w.clock.Now(); now.Wall-now.Elapsed <= w.lead.Load()+wallTolerance {
		w.timer.Reset(wallCheckInterval)
		return
	}
	w.on.Store(false)
	w.onGain()
}
