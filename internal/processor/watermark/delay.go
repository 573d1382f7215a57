package watermark

import (
	"github.com/runnelmq/runnel/internal/base/sabotage"
	"github.com/runnelmq/runnel/internal/processor/form"
)

// This file has the rule of MaxDelay: the clock passes a time only when the partition has, or the wall clock is MaxDelay beyond it.

// startPatience replaces an Idle that is negative.
const startPatience = 60_000

// waitedUntil returns the wall time by which the producers have had their moment after a start or an outage.
func (c *Clock) waitedUntil() int64 {
	if c.Idle < 0 {
		return c.Watching + startPatience
	}
	return c.Watching + c.Idle
}

// delayLimit returns how far a partition lets the clock go, if it had no further record at a wall time.
func (c *Clock) delayLimit(p *Partition, wall int64) int64 {
	switch {
	case p.MaxDelay == 0 || sabotage.On(sabotage.MaxDelayIgnored):
		return form.Never
	case wall < c.waitedUntil():
		return p.Newest
	}
	return max(p.Newest, wall-p.MaxDelay)
}

// delayLimitOfWaiting is the least delayLimit of the partitions that have records, up to the arrival of those.
func (m *Merge) delayLimitOfWaiting(arrival int64) int64 {
	limit := form.Never
	for _, p := range m.waiting {
		limit = min(limit, max(p.first.At, m.clock.delayLimit(p, arrival)))
	}
	return limit
}

// lagging returns the indexes of the partitions that keep the clock from a time, and the wall time at which they cease to.
func (m *Merge) lagging(at int64) (indexes []int, until int64) {
	until = form.None
	if at <= m.starved.delayLimit || at == form.Never || m.isComplete() {
		return nil, until
	}
	for _, p := range m.partitions {
		if p.isStarved && m.clock.delayLimit(p, p.Checked.Wall) < at {
			indexes = append(indexes, p.index)
			until = max(until, at+p.MaxDelay, m.clock.waitedUntil())
		}
	}
	return indexes, until
}

// SettlesAt returns where the clock would be at a wall time, had the owner been watching for long. It reads only what Next and
// NoteHandled change.
func (m *Merge) SettlesAt(wall int64) int64 {
	if m.clock.Drain.IsOver() {
		return form.None
	}
	c := *m.clock
	c.Watching = -form.Farthest
	reach := c.Unheld(wall)
	for _, p := range m.partitions {
		reach = min(reach, c.delayLimit(p, wall))
	}
	return reach
}
