package watermark

import (
	"cmp"

	"github.com/runnelmq/runnel/internal/base/sabotage"
	"github.com/runnelmq/runnel/internal/processor/form"
)

// This file has the rule for imports. A producer's batches do not arrive together, and one batch of old records can span hours. So
// before an old record makes something due, the starved partitions get a moment for their batches.

const (
	// Moment is how long those partitions must have had nothing, after the record and after their own last batches.
	Moment = 500
	// longestMoment bounds that wait.
	longestMoment = 10 * Moment
	// glance is how long a record waits whose sender is probably waiting for it.
	glance = 20
	// oldAge is how long after its time a record must arrive to be old.
	oldAge = 5000
	// Records whose age has varied by at most ageJitter for oldAge are live traffic that is delayed.
	ageJitter = 2000
)

func (r *Record) age() int64 { return r.SeenAt - r.At }

// steadyAge is a span of wall time in which the newest records had about one age.
type steadyAge struct{ age, since, until int64 }

func (s *steadyAge) fits(r *Record) bool { return max(r.age()-s.age, s.age-r.age()) <= ageJitter }

func (s *steadyAge) note(r *Record) {
	if !s.fits(r) {
		s.age, s.since = r.age(), r.SeenAt
	}
	s.until = r.SeenAt
}

// isOld reports whether a record with a time may be part of an import.
func (m *Merge) isOld(r *Record) bool {
	isLive := m.steady.until-m.steady.since >= oldAge && m.steady.fits(r)
	return r.age() > oldAge && !isLive
}

// Hurry says that the sender of the earliest record has probably no batch on its way. The record then waits for only a glance.
func (m *Merge) Hurry() { m.head().isHurried = true }

// NoteWall keeps a wall clock that was set back from lengthening a wait.
func (m *Merge) NoteWall(wall int64) {
	m.clock.noteWall(wall)
	for _, r := range [...]*Record{m.head(), &m.newest} {
		if r != nil && r.SeenAt > wall {
			r.SeenAt = wall - longestMoment
		}
	}
}

// importWait returns the wall time from which the ends of the starved partitions count, or form.None if the known ends do.
func (m *Merge) importWait() int64 {
	r := cmp.Or(m.head(), &m.newest)
	isAhead := r.At > max(m.starved.newest, m.clock.Closed) && !r.IsTimeless && m.clock.Role == Reader
	if !isAhead || m.NoImportWait || !m.isOld(r) || m.isComplete() || sabotage.On(sabotage.ImportNotAwaited) {
		return form.None
	}
	until := min(max(r.SeenAt, m.starved.importedAt)+Moment, r.SeenAt+longestMoment)
	if r.isHurried {
		until = r.SeenAt + glance
	}
	if until <= m.starved.ordered.Wall {
		return form.None
	}
	return until
}
