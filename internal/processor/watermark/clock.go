package watermark

import "github.com/runnelmq/runnel/internal/processor/form"

// Role says what an instance may do to the clock.
type Role int

const (
	// Reader has inputs, whose records move the clock.
	Reader Role = iota
	// Ticker has only handlers of windows or timers. Its clock is the wall clock.
	Ticker
	// Ledger has no handler, and a state that has had no input. Its clock is the wall clock too, but closes nothing, so inputs can follow.
	Ledger
	// Passive has no handler, and a state with inputs that another program reads. It leaves the clock alone, and with it the keys
	// that expire by it, which the handlers of that program may still need.
	Passive
)

// Clock is the stored clock, with the rules by which it advances while no records arrive.
type Clock struct {
	form.Clock
	Role Role
	Idle int64 // in ms; negative: it never advances by itself
	// Watching is the wall time since which this owner has been able to see records. An outage does not count as idle time,
	// because the producers may have been down as well, and need a moment to send what they have kept.
	Watching int64
}

// followsWall reports whether the wall clock stands in for the clock.
func (c *Clock) followsWall() bool { return c.Role != Reader || c.LastRecord == form.None }

// AwaitsFirstRecord reports whether the clock has not begun. The wall clock then stands in for it without moving it, so that old
// records can still be the first.
func (c *Clock) AwaitsFirstRecord() bool {
	return c.Role == Reader && c.LastRecord == form.None && c.Drain == ""
}

// AwaitsInput reports whether there may be input that this or another program has yet to handle.
func (c *Clock) AwaitsInput() bool { return !c.isWall() && !c.Drain.IsOver() }

// isWall reports whether the wall clock moves the clock.
func (c *Clock) isWall() bool { return c.Role == Ticker || c.Role == Ledger }

// byWall returns the time to which the clock has advanced by itself, if no record has come up to the given wall time. It returns
// form.None if the clock does not advance by itself yet.
func (c *Clock) byWall(wall int64) int64 {
	switch {
	case c.followsWall():
		return wall
	case c.Idle < 0 || wall < max(c.LastRecord, c.Watching)+c.Idle:
		return form.None
	}
	if wall >= c.LastRecord+longPause {
		return wall - c.lagAfterLongPause()
	}
	return wall - c.idleLag()
}

// longPause is the time without a record after which the input counts as quiet, and not as an import that pauses.
const longPause = 60 * 60 * 1000

// idleLag returns how far the clock stays behind the wall clock while it advances by itself. That lets an import of old records
// pause. It is 0 if an Update has set a timer since the last record: such a timer is meant for the wall clock, and must not be as late
// as the last record was.
func (c *Clock) idleLag() int64 {
	if c.LastTimer > c.NowAtLastRecord {
		return 0
	}
	return max(c.LastRecord-c.NowAtLastRecord, 0)
}

// lagAfterLongPause is idleLag, with the idle time counted from the last record's Timestamp. So the time for which that record has
// waited to be handled, as in an outage, does not keep the clock behind.
func (c *Clock) lagAfterLongPause() int64 {
	if c.LastTimestamp == 0 {
		return c.idleLag()
	}
	return min(c.idleLag(), max(c.LastTimestamp-c.NowAtLastRecord, 0))
}

// WallWhen returns the first wall time for which byWall reaches a time. It may be form.Never.
func (c *Clock) WallWhen(at int64) int64 {
	switch {
	case c.followsWall() || at == form.Never:
		return at
	case c.Idle < 0:
		return form.Never
	}
	afterLongPause := max(c.LastRecord+longPause, at+c.lagAfterLongPause())
	return max(max(c.LastRecord, c.Watching)+c.Idle, min(at+c.idleLag(), afterLongPause))
}

// closeThrough notes that nothing is due any more up to a time.
func (c *Clock) closeThrough(at int64) {
	if c.Role != Ledger {
		c.Closed = max(c.Closed, at)
	}
	c.Now = max(c.Now, at)
}

// noteRecord restarts the idle time after a record, which stops the clock from advancing by itself. It ignores a record that is
// older than an earlier one, or a single device with a slow clock would keep the last windows open.
func (c *Clock) noteRecord(r *Record, wall int64) {
	if r.At < c.Newest {
		return
	}
	c.Newest = r.At
	c.LastTimestamp = max(r.Timestamp, 0)
	c.LastRecord = wall
	c.NowAtLastRecord = c.Now
}

// Unheld returns where the clock would be at a wall time, if no record came and no partition held it.
func (c *Clock) Unheld(wall int64) int64 { return max(c.Now, c.byWall(wall)) }

// noteWall keeps the stored wall times from being ahead of a wall clock that was set back.
func (c *Clock) noteWall(wall int64) {
	c.LastRecord = min(c.LastRecord, wall)
	c.Watching = min(c.Watching, wall)
}

// ForUpdate returns the time that an Update sees, and the time by which windows have closed for it.
func (c *Clock) ForUpdate(wall int64) (now, closed int64) {
	if !c.isWall() {
		return wall, c.Closed
	}
	now = max(wall, c.Now)
	return now, now
}

// NoteUpdate notes that an Update which saw the time now has had an effect. It reports whether things fall due sooner because of that.
func (c *Clock) NoteUpdate(now int64, hasSetTimer bool) (isSooner bool) {
	if c.isWall() {
		c.Now = now
	}
	before := c.idleLag()
	if hasSetTimer && c.Role != Passive {
		c.LastTimer = now
	}
	return c.idleLag() < before
}
