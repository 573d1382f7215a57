package watermark

import (
	"github.com/runnelmq/runnel/internal/base/sabotage"
	"github.com/runnelmq/runnel/internal/processor/form"
)

// Action is what the caller of Next should do.
type Action int

const (
	// Handle calls the handler of the earliest record.
	Handle Action = iota
	// Fire acts on the first thing that is due.
	Fire
	// FetchEnds reads the starved partitions up to ends that are at least as new as Step.Ends.
	FetchEnds
	// Wait waits for a record, or until Step.WakeAt.
	Wait
	// Commit stores the clock, whose Drain has changed. While that is form.DrainBegun, leave expiries out of Due.
	Commit
)

// Step is the result of Next.
type Step struct {
	Action Action
	Now    int64 // for Handle and Fire: the time that the handler sees
	Ends   Stamp
	WakeAt int64 // the wall time at which Next has another answer without a record, or form.Never
	// Awaited has the indexes of the partitions whose MaxDelay keeps something from firing.
	Awaited []int
}

// Due says when things fall due next. Each time may be form.Never.
type Due struct {
	// First is the time of the first window, timer or expiry.
	First int64
	// Blocking is the time of the first that must come before all later records. An expiry may come late while the clock is held.
	Blocking int64
	// Closing is the next time at which a window would close, even if none is open. Passing it makes records late.
	Closing int64
	// HasBegun says that another key of First's name has fired at that time. The time has then come for all its keys, whatever their
	// handlers send to the inputs.
	HasBegun bool
	// LacksHandler says that windows or timers without a handler are pending. A drain waits, or their results would be lost.
	LacksHandler bool
}

// WallStandsIn reports whether timers and expiries go by the wall clock for now, without moving the clock. Windows wait meanwhile, so
// leave them out of Due.
func (m *Merge) WallStandsIn() bool {
	return m.clock.Role == Passive || (m.head() == nil && m.clock.AwaitsFirstRecord())
}

// Next returns what to do next, and moves the clock up to that.
func (m *Merge) Next(wall int64, due Due) Step {
	if m.clock.Drain.IsOver() {
		return Step{Action: Wait, WakeAt: form.Never}
	}
	head := m.head()
	if head != nil && head.At == form.None {
		return m.handleWithoutMoving(wall)
	}
	if head != nil && m.starved.ordered.Round < head.Round { // another partition may have an earlier record
		return m.fetchEnds()
	}

	reach := m.clock.Closed
	if m.HasReadToEnds() || sabotage.On(sabotage.ClockNotHeld) {
		reach = max(reach, min(m.target(wall), m.limit()))
	}
	if due.First <= reach || due.HasBegun {
		return m.fire(due.First, wall)
	}
	if !m.WallStandsIn() {
		m.clock.closeThrough(reach)
	}

	switch {
	case head == nil && m.IsDraining():
		return m.drain(due, wall)
	case head == nil:
		return m.waitWithoutRecords(due, wall)
	case head.IsTimeless:
		return m.handleWithoutMoving(wall)
	case min(due.First, due.Closing) <= head.At && m.importWait() != form.None:
		step := m.waitUntil(m.importWait(), wall)
		step.WakeAt = min(step.WakeAt, wall+max(wall-head.SeenAt, 1)) // often at first, in case the caller has a reason to Hurry
		return step
	case due.Blocking <= head.At: // the clock is held, and that must come first
		awaited, until := m.lagging(due.Blocking)
		step := m.waitUntil(until, wall)
		step.Awaited = awaited
		return step
	}
	m.clock.Now = max(m.clock.Now, head.At)
	return Step{Action: Handle, Now: m.clock.Now}
}

// neededRound returns the round from which an end shows that its partition has no earlier record.
func (m *Merge) neededRound() int64 {
	if head := m.head(); head != nil {
		return max(head.Round, m.firstRound)
	}
	return max(m.lastRound, m.firstRound)
}

// HasReadToEnds reports whether no partition can have a record that should come first.
func (m *Merge) HasReadToEnds() bool {
	return m.starved.checked.Round >= m.neededRound() && !m.HasFeedback
}

// target returns how far the clock goes if no partition holds it.
func (m *Merge) target(wall int64) int64 {
	head := m.head()
	switch {
	case head == nil && m.isComplete():
		return m.clock.Now
	case head == nil:
		return m.clock.Unheld(min(m.starved.checked.Wall, wall))
	case head.IsTimeless:
		return form.None
	case m.isComplete() || m.clock.followsWall() || m.clock.byWall(wall) == form.None:
		return head.At
	}
	arrival := min(m.earliestArrival(), wall) // it has advanced by itself until then
	return max(head.At, min(m.clock.byWall(arrival), m.delayLimitOfWaiting(arrival)))
}

// limit returns how far the starved partitions let the clock go, once they have been read to their ends.
func (m *Merge) limit() int64 {
	switch {
	case m.isComplete():
		return form.Never
	case m.importWait() != form.None:
		return min(m.starved.delayLimit, m.starved.newest)
	}
	return m.starved.delayLimit
}

func (m *Merge) handleWithoutMoving(wall int64) Step {
	if m.clock.Now == form.None {
		return Step{Action: Handle, Now: wall}
	}
	return Step{Action: Handle, Now: m.clock.Now}
}

func (m *Merge) fire(at, wall int64) Step {
	if m.WallStandsIn() {
		return Step{Action: Fire, Now: wall}
	}
	c := m.clock
	c.closeThrough(at - 1) // longer windows that close at the same time are still open
	c.Now = max(c.Now, at)
	if c.isWall() {
		c.Now = max(c.Now, wall)
	}
	return Step{Action: Fire, Now: c.Now}
}

func (m *Merge) fetchEnds() Step {
	return Step{Action: FetchEnds, Ends: Stamp{m.neededRound(), form.None}, WakeAt: form.Never}
}

// waitUntil returns the next step towards ends that were fetched at a wall time or later.
func (m *Merge) waitUntil(until, wall int64) Step {
	step := m.fetchEnds()
	if until <= wall {
		step.Ends.Wall = until
	} else {
		step.Action = Wait
		step.WakeAt = until
	}
	return step
}

// AlsoFetchEnds returns a step of Wait or FetchEnds that also leads to ends from a wall time that has come. While a record waits, it
// changes nothing: either that record is older, or the ends have been fetched since it came.
func (m *Merge) AlsoFetchEnds(step Step, wall int64) Step {
	if m.head() == nil && m.starved.checked.Wall < wall {
		step.Action = FetchEnds
		step.Ends.Wall = max(step.Ends.Wall, wall)
	}
	return step
}

// waitWithoutRecords returns the next step towards what is due first.
func (m *Merge) waitWithoutRecords(due Due, wall int64) Step {
	_, delayed := m.lagging(due.First)
	step := m.waitUntil(max(m.wallWhenUnheld(due.First), delayed, m.importWait()), wall)
	if m.clock.Closed < m.clock.Now && !m.HasReadToEnds() {
		step.Action = FetchEnds
	}
	if since := m.wallWhenUnheld(due.Blocking); since <= wall {
		step.Awaited, _ = m.lagging(due.Blocking)
	} else {
		step.WakeAt = min(step.WakeAt, since)
	}
	return step
}

// wallWhenUnheld returns the wall time at which only a partition can keep the clock from a time.
func (m *Merge) wallWhenUnheld(at int64) int64 {
	if at <= m.clock.Now {
		return form.None
	}
	return m.clock.WallWhen(at)
}
