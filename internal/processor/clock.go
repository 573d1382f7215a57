package processor

import (
	"time"

	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/processor/form"
)

// farthest bounds the application's times, in ms. It is a million years, and keeps sums and differences from overflowing.
const farthest = 1 << 55

// millisOf rounds down, and millisUpOf rounds up.
func millisOf(t time.Time) int64   { return min(max(kafka.Millis(t), -farthest), farthest) }
func millisUpOf(t time.Time) int64 { return min(max(kafka.MillisUp(t), -farthest), farthest) }

func timeOf(millis int64) time.Time { return time.UnixMilli(millis).UTC() }

// clock is the stored clock, with the rules by which it advances while no records arrive. term.mu guards it.
type clock struct {
	form.Clock
	hasInputs bool
	idle      int64 // in ms; negative: it never advances by itself
	// watching is the wall time since which this owner has been able to see records. An outage does not count as idle time,
	// because the producers may have been down as well, and need a moment to send what they have kept.
	watching int64
}

// followsWall reports whether the wall clock stands in for the clock.
func (c *clock) followsWall() bool { return !c.hasInputs || c.LastRecord == form.None }

// awaitsFirstRecord reports whether the clock has not begun. The wall clock then stands in for it without moving it, so that old
// records can still be the first.
func (c *clock) awaitsFirstRecord() bool { return c.hasInputs && c.LastRecord == form.None }

// byWall returns the time to which the clock has advanced by itself, if no record has come up to the given wall time. It returns
// form.None if the clock does not advance by itself yet.
func (c *clock) byWall(wall int64) int64 {
	switch {
	case c.followsWall():
		return wall
	case c.idle < 0 || wall < max(c.LastRecord, c.watching)+c.idle:
		return form.None
	}
	return wall - c.delay()
}

// delay returns how far the clock stays behind the wall clock while it advances by itself. The delay lets an import of old records
// pause. It is 0 if an Update has set a timer since the last record: such a timer is meant for the wall clock, and must not be as late
// as the last record was.
func (c *clock) delay() int64 {
	if c.LastTimer > c.NowAtLastRecord {
		return 0
	}
	return max(c.LastRecord-c.NowAtLastRecord, 0)
}

// wallWhen returns the first wall time for which byWall reaches a time. It may be form.Never.
func (c *clock) wallWhen(at int64) int64 {
	switch {
	case c.followsWall() || at == form.Never:
		return at
	case c.idle < 0:
		return form.Never
	}
	return max(max(c.LastRecord, c.watching)+c.idle, at+c.delay())
}

// closeThrough notes that nothing is due any more up to a time.
func (c *clock) closeThrough(at int64) {
	c.Closed = max(c.Closed, at)
	c.Now = max(c.Now, at)
}

// noteRecord restarts the idle time after a record, which stops the clock from advancing by itself. It ignores a record that is
// older than an earlier one, or a single device with a slow clock would keep the last windows open.
func (c *clock) noteRecord(countsAt, wall int64) {
	if countsAt < c.Newest {
		return
	}
	c.Newest = countsAt
	c.LastRecord = wall
	c.NowAtLastRecord = c.Now
}
