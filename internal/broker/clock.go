package broker

import (
	"sync/atomic"
	"time"

	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/meta"
	"github.com/runnelmq/runnel/internal/vfs"
)

// clock returns wall time in milliseconds, for timestamps. It reads the monotonic clock, which costs half as much, and
// rereads the wall clock once per millisecond. So it follows a step of the wall clock within a millisecond.
type clock struct {
	wall   func() time.Time     // nil: time.Now
	asleep func() time.Duration // nil: vfs.Asleep
	last   atomic.Pointer[clockReading]
}

type clockReading struct {
	at    time.Time // with its monotonic part
	nanos int64     // since 1970
}

// maxMillis bounds the readings of a custom clock, so that adding a duration in ms cannot overflow.
const maxMillis = 1 << 61

func (c *clock) millis() int64 {
	if c.wall != nil {
		return min(max(kafka.Millis(c.wall()), -maxMillis), maxMillis)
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

// timeAsleep is vfs.Asleep.
func (c *clock) timeAsleep() time.Duration {
	if c.asleep != nil {
		return c.asleep()
	}
	return vfs.Asleep()
}

const (
	// jumpThreshold is how far the wall clock may run ahead of elapsed time before retention distrusts it.
	jumpThreshold = time.Hour
	// maxDowntime is the longest trusted gap between two runs. A longer one cannot be told from a clock jump.
	maxDowntime = 7 * 24 * time.Hour
	// trustAfter is how much uptime, summed over restarts, a clock must run steadily to be trusted again.
	trustAfter = 24 * time.Hour
)

// jumpDetector compares the wall clock with elapsed time, so that a forward jump does not expire a year's records at
// once. Its state as of the last check is stored for the next run of the engine.
type jumpDetector struct {
	meta.Clock               // Wall is 0 before the first check
	at         time.Time     // time of the last check
	asleep     time.Duration // vfs.Asleep, as far as it has been counted
}

// resume continues from the state of the previous run, if any. now is the wall clock in ms.
func (w *jumpDetector) resume(last meta.Clock, now int64, asleep time.Duration) {
	*w = jumpDetector{Clock: last, at: time.Now(), asleep: asleep}
	if last.Wall == 0 {
		return
	}
	switch away := kafka.Elapsed(last.Wall, now); {
	case away > maxDowntime:
		w.Ahead = kafka.SaturatingAdd(w.Ahead, away)
		w.Lasted = 0
	case away < 0: // the clock has been corrected
		w.Ahead = max(w.Ahead+away, 0)
	}
	w.Wall = now
}

// observe takes a reading of the wall clock in ms and returns how far it may be ahead; 0 if it is trusted.
func (w *jumpDetector) observe(now int64, asleep time.Duration) time.Duration {
	slept := (asleep - w.asleep).Round(time.Second) // readings differ a little even without sleep
	w.asleep += slept
	passed := time.Since(w.at) + slept
	var gained time.Duration
	if w.Wall != 0 {
		gained = kafka.SaturatingAdd(kafka.Elapsed(w.Wall, now), -passed)
	}
	w.Wall, w.at = now, time.Now()
	before := w.Ahead
	w.Ahead = kafka.SaturatingAdd(w.Ahead, gained)
	switch {
	case w.Ahead <= jumpThreshold:
		w.Ahead, w.Lasted = 0, 0
	case before <= jumpThreshold || gained > jumpThreshold:
		w.Lasted = 0
	default:
		if w.Lasted += passed; w.Lasted > trustAfter {
			w.Ahead, w.Lasted = 0, 0
		}
	}
	return w.Ahead
}
