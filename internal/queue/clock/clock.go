// Package clock has the two times of a queue. Leases and delays follow the monotonic clock, which it counts in ms since the
// engine was opened. Due times, and how long things are kept, follow the wall clock, which can step.
package clock

import (
	"time"

	"github.com/runnelmq/runnel/internal/base/diskwatch"
	"github.com/runnelmq/runnel/internal/base/wheel"
	"github.com/runnelmq/runnel/internal/storage/vfs"
)

// MaxDelay caps leases and delays, so that sums of times do not overflow.
const MaxDelay = 100 * 365 * 24 * time.Hour

// Clock is the time and the timers of all queues of an engine. Its methods are safe for concurrent use.
type Clock struct {
	// These never change.
	Began time.Time
	Disk  *diskwatch.Watch // leases and estimates leave out its silences; it may be nil
	// Asleep returns how much time the monotonic clock has missed while the host slept; see vfs.Asleep.
	Asleep func() time.Duration

	wall         func() int64
	wheel        *wheel.Wheel
	wallIsSteady func() bool
}

// New returns a clock that begins now. wall returns ms since 1970. wallIsSteady reports whether the wall clock cannot step, so that
// nothing has to watch it. If wallIsSteady is nil, the clock can step.
func New(w *wheel.Wheel, wall func() int64, wallIsSteady func() bool) *Clock {
	return &Clock{Began: time.Now(), Asleep: vfs.Asleep, wall: wall, wheel: w, wallIsSteady: wallIsSteady}
}

// Instant is one reading of both clocks.
type Instant struct {
	time.Time
	Elapsed int64 // ms; see Clock.Elapsed
	Wall    int64 // ms
}

// Now reads both clocks.
func (c *Clock) Now() Instant {
	now := time.Now()
	return Instant{now, now.Sub(c.Began).Milliseconds(), c.wall()}
}

// Elapsed is the monotonic clock in ms.
func (c *Clock) Elapsed() int64 { return time.Since(c.Began).Milliseconds() }

// ElapsedAfter returns the first value of Elapsed at which a delay has passed since the instant.
func (c *Clock) ElapsedAfter(now Instant, delay time.Duration) int64 {
	if delay <= 0 {
		return now.Elapsed
	}
	return (now.Sub(c.Began) + min(delay, MaxDelay) + time.Millisecond - 1).Milliseconds()
}

// Schedule has the timer fire after a delay.
func (c *Clock) Schedule(timer *wheel.Timer, delay time.Duration) { c.wheel.Schedule(timer, delay) }

// ScheduleAt has the timer fire when Elapsed reaches at.
func (c *Clock) ScheduleAt(timer *wheel.Timer, at int64) {
	c.Schedule(timer, time.Duration(at)*time.Millisecond-time.Since(c.Began))
}

// Cancel stops the timer, if it is set.
func (c *Clock) Cancel(timer *wheel.Timer) { c.wheel.Cancel(timer) }
