package broker

import (
	"sync/atomic"
	"time"
)

// clock returns wall time in milliseconds, for timestamps. It reads the monotonic clock, which costs half as much, and
// rereads the wall clock once per millisecond. So it follows a step of the wall clock within a millisecond.
type clock struct {
	wall func() time.Time // nil: time.Now
	last atomic.Pointer[clockReading]
}

type clockReading struct {
	at    time.Time // with its monotonic part
	nanos int64     // since 1970
}

func (c *clock) millis() int64 {
	if c.wall != nil {
		return c.wall().UnixMilli()
	}
	if r := c.last.Load(); r != nil {
		if d := time.Since(r.at); d < time.Millisecond {
			return (r.nanos + int64(d)) / int64(time.Millisecond)
		}
	}
	now := time.Now()
	c.last.Store(&clockReading{now, now.UnixNano()})
	return now.UnixMilli()
}
