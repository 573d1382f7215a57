package cron

import (
	"context"
	"time"
)

// checkInterval is the longest wait between two looks at the wall clock. Timers do not follow its steps, and stand
// still while the host sleeps.
const checkInterval = time.Minute

// clock is the wall clock.
type clock struct {
	wall func() time.Time // nil: time.Now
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
	if c.canStep() {
		left = min(left, checkInterval)
	}
	return sleep(ctx, left)
}

// canStep is false for the clock of a synctest bubble, the only one without a monotonic reading. That spares a test
// half a million looks for each job and year.
func (c clock) canStep() bool {
	now := time.Now()
	return c.wall != nil || now != now.Round(0)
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
