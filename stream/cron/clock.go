package cron

import (
	"context"
	"time"

	"github.com/runnelmq/runnel/internal/internals"
	"github.com/runnelmq/runnel/stream"
)

// checkInterval is the longest wait between two looks at the wall clock. Timers do not follow its steps, and stand
// still while the host sleeps.
const checkInterval = time.Minute

// clock is the wall clock.
type clock struct {
	wall   func() time.Time // nil: time.Now
	steady bool             // the clock cannot step, so one timer can cover a whole wait
}

// newClock returns the clock for Config.WallClock. The clock is steady if the client is an engine that streamtest runs in
// virtual time, which spares a test half a million readings for each job and year. Other clients are not asked, since a
// fake need not implement Admin.
func newClock(client stream.Client, wall func() time.Time) clock {
	c := clock{wall: wall}
	if eng, ok := client.(*stream.Engine); ok && wall == nil {
		c.steady = internals.Broker(eng).Injection.VirtualTime.Load()
	}
	return c
}

func (c clock) read() time.Time {
	if c.wall != nil {
		return c.wall()
	}
	return time.Now()
}

// now returns the current instant, within the range that a sequence can hold.
func (c clock) now() int64 { return min(max(c.read().Unix(), 0), lastInstant) }

// approach waits until an instant, or until the clock should be read again.
func (c clock) approach(ctx context.Context, instant int64) error {
	left := time.Unix(instant, 0).Sub(c.read())
	if instant > lastInstant { // now never gets there
		left = checkInterval
	}
	if !c.steady {
		left = min(left, checkInterval)
	}
	return sleep(ctx, left)
}

func sleep(ctx context.Context, d time.Duration) error {
	if d <= 0 {
		return ctx.Err()
	}
	timer := time.NewTimer(d)
	defer timer.Stop()
	select {
	case <-ctx.Done():
	case <-timer.C:
	}
	return ctx.Err()
}
