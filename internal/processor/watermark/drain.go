package watermark

import "github.com/runnelmq/runnel/internal/processor/form"

// Ending says how far a caller of Drain has come.
type Ending int

const (
	// Open means that more input may come.
	Open Ending = iota
	// Complete means that all input is in the partitions. Nothing waits for further records, and the clock does not advance by itself.
	Complete
	// CaughtUp also lets the drain begin, as soon as all partitions have been read to their ends.
	CaughtUp
)

// SetEnding is called for each change, and for each new caller, since only ends from after its call cover its input.
func (m *Merge) SetEnding(e Ending) {
	m.ending = e
	m.ForgetEnds()
}

func (m *Merge) isComplete() bool { return m.ending != Open || m.clock.Drain != "" }

// IsDraining reports whether the drain has begun, or is about to.
func (m *Merge) IsDraining() bool {
	return m.clock.Role != Passive && (m.ending == CaughtUp || m.clock.Drain == form.DrainBegun)
}

// drain returns the next step when the input has ended and no record waits. Handlers may still send records to their own inputs.
func (m *Merge) drain(due Due, wall int64) Step {
	switch {
	case due.LacksHandler:
		return Step{Action: Wait, WakeAt: form.Never}
	case !m.HasReadToEnds():
		return m.fetchEnds()
	case m.clock.Drain == "":
		m.clock.Drain = form.DrainBegun
	case due.First == form.Never:
		m.clock.Drain = form.DrainDone
	default:
		return m.fire(due.First, wall)
	}
	return Step{Action: Commit}
}
