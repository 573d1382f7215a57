package log

import (
	"math"
	"time"
)

// EarlyRoll is a rule by which Retain seals the active segment before Settings.SegmentAge, so that retention or compaction can reach
// its records. The segment must meet all three limits of the rule, which keep a slow log from getting a file for each record.
type EarlyRoll struct {
	Age     time.Duration // since the segment's first record
	Offsets int64         // that the segment holds
	Share   float64       // of the log's bytes, which the segment must exceed
}

// earlyRollDue returns the time in ms from which one of r.EarlyRolls seals the active segment s as it is now, or math.MaxInt64.
// l.mu is held.
func (l *Log) earlyRollDue(s *segment, r Retention) int64 {
	// The age also counts from the last early roll. Otherwise a load of records with old timestamps would roll at each call.
	began := s.began(r)
	if isPlausible(l.mu.lastEarlyRoll, r.Now) {
		began = max(began, l.mu.lastEarlyRoll)
	}
	due := int64(math.MaxInt64)
	for _, rule := range r.EarlyRolls {
		if l.end.Load()-s.base >= rule.Offsets && float64(s.written.Load()) > rule.Share*float64(l.BatchBytes()) {
			due = min(due, after(began, rule.Age))
		}
	}
	return due
}
