package queue

import (
	"unicode/utf8"

	"github.com/runnelmq/runnel/internal/jobtable"
	"github.com/runnelmq/runnel/internal/kafka"
)

// KindCounts are the totals of the attempts at the jobs with one kafka.HeaderKind, since the engine was opened.
type KindCounts struct {
	Delivered, Accepted, Released, Died int64
	Run                                 kafka.Histogram // see Times
}

// Producers choose the kinds, so their number and their names are bounded. All others count as OtherKinds.
const (
	MaxKinds    = 256
	MaxKindName = 255 // bytes
	OtherKinds  = "(other)"
)

// countsOfKind returns nil for a record without a kind.
func (q *Queue) countsOfKind(rec *Record) *KindCounts {
	kind, _ := rec.Header(kafka.HeaderKind)
	if len(kind) == 0 {
		return nil
	}
	if counts := q.kinds[string(kind)]; counts != nil {
		return counts
	}
	name := OtherKinds
	if len(q.kinds) < MaxKinds && len(kind) <= MaxKindName && utf8.Valid(kind) {
		name = string(kind)
	}
	if q.kinds[name] == nil {
		q.kinds[name] = new(KindCounts)
	}
	return q.kinds[name]
}

// countEnd counts an attempt by the event that has ended it, and the job after that.
func (c *KindCounts) countEnd(job *jobtable.Job, e *event) {
	switch {
	case e.kind == accepted:
		c.Accepted++
	case job.State.IsDead():
		c.Died++
	case e.isFailure():
		c.Released++
	}
}

// copyKinds returns nil if no job has had a kind.
func (q *Queue) copyKinds() (all map[string]KindCounts) {
	for name, counts := range q.kinds {
		if all == nil {
			all = make(map[string]KindCounts, len(q.kinds))
		}
		all[name] = *counts
	}
	return all
}
