package cron

import "time"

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

// until returns how long to wait for an instant, or until the clock should be read again. In virtual time, package time's clock cannot
// step. One timer then covers the whole wait, which saves a test half a million readings a year.
func (c clock) until(instant int64, virtualTime bool) time.Duration {
	left := time.Unix(min(instant, lastInstant), 0).Sub(c.read())
	switch {
	case virtualTime && c.wall == nil:
		return left
	case instant > lastInstant: // now never gets there
		return checkInterval
	}
	return min(left, checkInterval)
}
