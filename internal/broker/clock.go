package broker

import (
	"sync/atomic"
	"time"

	"github.com/runnelmq/runnel/internal/base/clockguard"
	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/storage/vfs"
)

// clock returns wall time in milliseconds, for timestamps. It reads the monotonic clock, which costs half as much, and
// rereads the wall clock once per millisecond. So it reflects a step of the wall clock within a millisecond.
type clock struct {
	wall   func() time.Time     // nil: time.Now
	asleep func() time.Duration // nil: vfs.Asleep
	last   atomic.Pointer[clockReading]
	latest atomic.Int64 // the highest reading, in ms
}

type clockReading struct {
	at    time.Time // with its monotonic part
	nanos int64     // since 1970
}

// maxMillis bounds the readings of a custom clock, so that adding a duration in ms cannot overflow.
const maxMillis = 1 << 61

func (c *clock) millis() int64 {
	if c.wall != nil {
		return c.note(min(max(kafka.Millis(c.wall()), -maxMillis), maxMillis))
	}
	if r := c.last.Load(); r != nil {
		if d := time.Since(r.at); d < time.Millisecond {
			return (r.nanos + int64(d)) / int64(time.Millisecond)
		}
	}
	now := time.Now()
	c.last.Store(&clockReading{now, now.UnixNano()})
	return c.note(now.UnixMilli())
}

// note raises latest to a reading, and returns the reading. Of two concurrent readings either may stay.
func (c *clock) note(millis int64) int64 {
	if millis > c.latest.Load() {
		c.latest.Store(millis)
	}
	return millis
}

// timeAsleep returns the result of vfs.Asleep, or of its replacement in c.asleep.
func (c *clock) timeAsleep() time.Duration {
	if c.asleep != nil {
		return c.asleep()
	}
	return vfs.Asleep()
}

// reading combines now, a wall clock time in ms, with the current monotonic time and the time asleep.
func (c *clock) reading(now int64) clockguard.Reading {
	return clockguard.Reading{Wall: now, At: time.Now(), Asleep: c.timeAsleep()}
}
