package poll

import "time"

// absencePatience is how long a topic that the processor has used must be unknown before it counts as deleted. A broker that has
// just started may not know all topics yet.
const absencePatience = 30 * time.Second

// Absence is the time for which a topic has been unknown. The zero value means that it is known.
type Absence struct{ since time.Time }

// IsFinal notes that the topic is unknown, and reports whether that has lasted for absencePatience.
func (a *Absence) IsFinal() bool {
	if a.since.IsZero() {
		a.since = time.Now()
	}
	return time.Since(a.since) >= absencePatience
}

// HasBegun reports whether the topic has been found unknown.
func (a *Absence) HasBegun() bool { return !a.since.IsZero() }
