package owner

import (
	"errors"

	"github.com/runnelmq/runnel/internal/processor/fault"
)

// mayPass deals with an earliest record that has no valid time. If its flaw may pass, the record waits, and is then decoded again to
// find its place among the others. Otherwise mayPass reports false, and the record becomes a dead letter.
func (l *loop) mayPass(r *record, wall int64) bool {
	if r.hasWaited {
		l.term.inputs.findEvent(r.partition, r, wall)
		l.term.inputs.showFirst(r.partition)
		l.term.clock.Watching = wall // the wait was no idle time
	}
	if r.flaw == nil {
		if l.failures.stuck != nil && l.failures.stuck.attempts == 0 {
			l.failures.clear()
		}
		return true
	}

	flaw := r.flaw
	if errors.Is(flaw, errAfterWall) {
		flaw = l.blameWallClock(flaw, wall)
	}
	if !fault.IsPostponed(flaw) {
		return false
	}
	for _, p := range l.term.inputs.partitions {
		if !p.isStarved() { // it may have the same flaw
			p.nextEvent.hasWaited = true
		}
	}
	l.failures.noteFailure(r, flaw)
	return true
}
