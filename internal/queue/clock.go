package queue

import (
	"sync/atomic"
	"time"

	"github.com/runnelmq/runnel/internal/wheel"
)

// clock is the time and the timers of all queues of an engine.
type clock struct {
	began time.Time
	wall  func() int64 // ms since 1970
	wheel *wheel.Wheel
	// wallIsSteady reports whether the wall clock cannot step, so that nothing has to watch it; nil: it can.
	wallIsSteady func() bool
}

// instant is one reading of both clocks.
type instant struct {
	time.Time
	elapsed int64 // ms; see clock.elapsed
	wall    int64 // ms
}

func (c *clock) now() instant {
	now := time.Now()
	return instant{now, now.Sub(c.began).Milliseconds(), c.wall()}
}

// elapsed is the monotonic clock in ms.
func (c *clock) elapsed() int64 { return time.Since(c.began).Milliseconds() }

// elapsedAfter returns the first value of elapsed at which a delay has passed since the instant.
func (c *clock) elapsedAfter(now instant, delay time.Duration) int64 {
	if delay <= 0 {
		return now.elapsed
	}
	return (now.Sub(c.began) + min(delay, maxDelay) + time.Millisecond - 1).Milliseconds()
}

func (c *clock) schedule(timer *wheel.Timer, delay time.Duration) { c.wheel.Schedule(timer, delay) }

// scheduleAt has the timer fire when elapsed reaches at.
func (c *clock) scheduleAt(timer *wheel.Timer, at int64) {
	c.schedule(timer, time.Duration(at)*time.Millisecond-time.Since(c.began))
}

func (c *clock) cancel(timer *wheel.Timer) { c.wheel.Cancel(timer) }

// wallWatch notices that the wall clock has gained on the timers, because it was set or because the host slept. Timers
// that stand for a time of the wall clock are late then.
type wallWatch struct {
	clock  *clock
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

func (w *wallWatch) init(c *clock, onGain func()) {
	w.clock = c
	w.onGain = onGain
	w.timer = time.AfterFunc(wallCheckInterval, w.check)
	w.timer.Stop()
}

// start covers a timer that was set at that instant.
func (w *wallWatch) start(now instant) {
	if w.clock.wallIsSteady != nil && w.clock.wallIsSteady() {
		return
	}
	lead := now.wall - now.elapsed
	wasOn := w.on.Swap(true)
	if !wasOn || lead < w.lead.Load() {
		w.lead.Store(lead)
	}
	if !wasOn {
		w.timer.Reset(wallCheckInterval)
	}
}

func (w *wallWatch) stop() {
	if w.on.Swap(false) {
		w.timer.Stop()
	}
}

func (w *wallWatch) check() {
	if !w.on.Load() {
		return
	}
	if now := w.clock.now(); now.wall-now.elapsed <= w.lead.Load()+wallTolerance {
		w.timer.Reset(wallCheckInterval)
		return
	}
	w.on.Store(false)
	w.onGain()
}
