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
	// FetchEnds reads the dry partitions up to ends that are at least as new as Step.Ends.
	FetchEnds
	// Wait waits for a record, or until Step.WakeAt.
	Wait
)

// Step is the result of Next.
type Step struct {
	Action Action
	Now    int64 // for Handle and Fire: the time that the handler sees
	Ends   Stamp
	WakeAt int64 // the wall time at which Next has another answer without a record, or form.Never
}

// Due says when things fall due next. Each time may be form.Never.
type Due struct {
	// First is the time of the first window, timer or expiry.
	First int64
	// Blocking is the time of the first that must come before all later records. An expiry may come late while the clock is held.
	Blocking int64
	// HasBegun says that another key of First's name has fired at that time. The time has then come for all its keys, whatever their
	// handlers send to the inputs.
	HasBegun bool
}

// WallStandsIn reports whether timers and expiries go by the wall clock for now, without moving the clock. Windows wait meanwhile, so
// leave them out of Due.
func (m *Merge) WallStandsIn() bool { return m.head() == nil && m.clock.AwaitsFirstRecord() }

// Next returns what to do next, and moves the clock up to that.
func (m *Merge) Next(wall int64, due Due) Step {
	head := m.head()
	if head != nil && head.At == form.None {
		return m.handleTimeless(wall)
	}
	if head != nil && m.dry.ordered < head.Round { // another partition may have an earlier record
		return m.fetchEnds()
	}

	reach := m.clock.Closed
	if m.IsWhole() || sabotage.On(sabotage.ClockNotHeld) {
		reach = max(reach, m.target(wall))
	}
	if due.First <= reach || due.HasBegun {
		return m.fire(due.First, wall)
	}
	if !m.WallStandsIn() {
		m.clock.closeThrough(reach)
	}

	switch {
	case head == nil:
		return m.waitWithoutRecords(due.First, wall)
	case head.IsTimeless:
		return m.handleTimeless(wall)
	case due.Blocking <= head.At: // the clock is held, and that must come first
		return m.fetchEnds()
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

// IsWhole reports whether no partition can have a record that should come first.
func (m *Merge) IsWhole() bool { return m.dry.checked.Round >= m.neededRound() && !m.HasFeedback }

// target returns how far the clock goes if no partition holds it.
func (m *Merge) target(wall int64) int64 {
	head := m.head()
	switch {
	case head == nil:
		return m.clock.Unheld(min(m.dry.checked.Wall, wall))
	case head.IsTimeless:
		return form.None
	case m.clock.followsWall() || m.clock.byWall(wall) == form.None:
		return head.At
	}
	return max(head.At, m.clock.byWall(min(m.earliestArrival(), wall))) // it has advanced by itself until a record came
}

func (m *Merge) handleTimeless(wall int64) Step {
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
	if !c.HasInputs {
		c.Now = max(c.Now, wall)
	}
	return Step{Action: Fire, Now: c.Now}
}

func (m *Merge) fetchEnds() Step {
	return Step{Action: FetchEnds, Ends: Stamp{m.neededRound(), form.None}, WakeAt: form.Never}
}

// waitWithoutRecords returns the step that lets the clock advance by itself to a time.
func (m *Merge) waitWithoutRecords(at, wall int64) Step {
	step := m.fetchEnds()
	step.WakeAt = m.clock.WallWhen(at)
	switch {
	case step.WakeAt <= wall:
		step.Ends.Wall = step.WakeAt
	case m.clock.Closed >= m.clock.Now:
		step.Action = Wait
	}
	return step
}
