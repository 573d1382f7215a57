package watermark

import (
	"cmp"

	"github.com/runnelmq/runnel/internal/base/sabotage"
	"github.com/runnelmq/runnel/internal/processor/form"
)

// This file has the rule for imports. A producer's batches do not arrive together, and one batch of old records can span hours. So
// before an old record makes something due, the dry partitions that are behind it get a moment for their batches.

const (
	// Moment is how long the dry partitions must have had nothing, after the record and after their own last batches.
	Moment = 500
	// longestMoment bounds that wait.
	longestMoment = 10 * Moment
	// glance replaces Moment until the inputs have been seen to grow. All records of a finished backlog share that one wait.
	// A strict processor has no glance, since a start between two batches of an import looks like a finished backlog too.
	glance = 20
	// oldAge is how long after its time a record must arrive to be old.
	oldAge = 5000
)

func (r *Record) isOld() bool { return r.SeenAt > r.At+oldAge }

// Hurry says that the earliest record is no part of an import, so it does not wait for one.
func (m *Merge) Hurry() { m.head().SeenAt = form.None }

// NoteWall keeps a wall clock that was set back from lengthening a wait.
func (m *Merge) NoteWall(wall int64) {
	m.clock.noteWall(wall)
	m.newest.SeenAt = min(m.newest.SeenAt, wall)
	if head := m.head(); head != nil && head.SeenAt > wall {
		m.Hurry()
	}
}

// importWait returns the wall time from which the ends of the dry partitions count, or form.None if the known ends do.
func (m *Merge) importWait() int64 {
	r := cmp.Or(m.head(), &m.newest)
	isAhead := r.At > max(m.dry.newest, m.clock.Closed) && !r.IsTimeless && m.clock.Role == Reader
	if !isAhead || !r.isOld() || m.isComplete() || sabotage.On(sabotage.ImportNotAwaited) {
		return form.None
	}
	until := r.SeenAt + glance
	if m.IsWritten || m.clock.IsStrict {
		until = min(max(r.SeenAt, m.dry.importedAt)+Moment, r.SeenAt+longestMoment)
	}
	if until <= m.dry.ordered.Wall {
		return form.None
	}
	return until
}
