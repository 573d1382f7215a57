package queue

import (
	"time"

	"github.com/runnelmq/runnel/internal/wheel"
)

// clock is the time and the timers of all queues of an engine. What is due follows the monotonic clock, so that setting
// the wall clock neither fires a retry nor puts it off. Only what is stored follows the wall clock.
type clock struct {
	began time.Time
	wall  func() int64 // ms since 1970
	wheel *wheel.Wheel
}

// instant is one reading of both clocks. Records that are answered together share it, so that their runs merge.
type instant struct {
	time.Time
	wall int64 // ms
}

func (c *clock) now() instant { return instant{time.Now(), c.wall()} }

// elapsed is the monotonic clock in ms.
func (c *clock) elapsed() int64 { return time.Since(c.began).Milliseconds() }

// elapsedAt returns what elapsed will be, a delay after the instant.
func (c *clock) elapsedAt(now instant, delay time.Duration) int64 {
	return (now.Sub(c.began) + delay).Milliseconds()
}

func (c *clock) schedule(timer *wheel.Timer, delay time.Duration) { c.wheel.Schedule(timer, delay) }

// scheduleAt has the timer fire when elapsed reaches at.
func (c *clock) scheduleAt(timer *wheel.Timer, at int64) {
	c.schedule(timer, time.Duration(at)*time.Millisecond-time.Since(c.began))
}

func (c *clock) cancel(timer *wheel.Timer) { c.wheel.Cancel(timer) }
