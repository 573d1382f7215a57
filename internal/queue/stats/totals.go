// Package stats counts a queue's jobs: the totals of what has happened to them in this process, and the states that they have
// in a partition now. It changes no job. Everything in it needs the queue's lock, unless it says otherwise.
package stats

import (
	"unicode/utf8"

	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/queue/records"
	"github.com/runnelmq/runnel/internal/queue/rules"
	"github.com/runnelmq/runnel/internal/storage/jobtable"
)

// Totals counts what has happened in a queue since the engine was opened. Count handles the events of jobs, and the part that causes
// anything else counts that itself.
type Totals struct {
	Counts Counts
	Times  Times
	kinds  map[string]*KindCounts
}

// Counts are a queue's totals since the engine was opened: jobs, and syncs of the store.
type Counts struct {
	Delivered, Accepted, Released, Snoozed, Expired, Overruns int64
	Died, Redriven, Dismissed, Cancelled, Duplicates, Removed int64
	Replaced, Suspended, Rescheduled                          int64
	Syncs                                                     int64
}

// Times has the durations of a queue's attempts since the engine was opened.
type Times struct {
	Wait kafka.Histogram // from when the attempt could first start until it was handed out
	Run  kafka.Histogram // from there to the end of its lease
}

// Count counts the change of a job from the status old.
func (t *Totals) Count(old, job *jobtable.Job, e *rules.Event) {
	c := &t.Counts
	n := job.Len()
	if old.Is(jobtable.Cancelled) && !e.IsCommitted {
		return
	}
	switch {
	case e.IsDuplicate:
		c.Duplicates += n
	case e.IsSuperseded: // it counts as replaced when it ends
	case e.Kind == rules.Accepted:
		c.Accepted += n
	case e.IsFailure() && job.IsOpen():
		c.Released += n
	case e.Kind == rules.Snoozed:
		c.Snoozed += n
	case e.Kind == rules.Suspended:
		c.Suspended += n
	case e.Kind == rules.RanNow && old.State.IsDead():
		c.Redriven += n
	case e.Kind == rules.Dismissed:
		c.Dismissed += n
	case e.Kind == rules.Cancelled || e.Kind == rules.Aborted:
		c.Cancelled += n
	}

	countsAsDead := func(s jobtable.State) bool { return s == jobtable.Dead || s == jobtable.CopyFailed }
	if countsAsDead(job.State) && !countsAsDead(old.State) {
		c.Died += n
	}
}

// KindCounts are the totals of the attempts at the jobs with one kafka.HeaderKind, since the engine was opened.
type KindCounts struct {
	Delivered, Accepted, Released, Died int64
	Run                                 kafka.Histogram // see Times
}

// Producers choose the kinds, so at most MaxKinds are counted by name. Further kinds count as OtherKinds, as do kinds with long names.
const (
	MaxKinds   = 256
	OtherKinds = "(other)"
)

// OfKind returns the counters for the kind of a record, or nil for a record without a kind.
func (t *Totals) OfKind(rec *records.Record) *KindCounts {
	kind, _ := rec.Header(kafka.HeaderKind)
	if len(kind) == 0 {
		return nil
	}
	if counts := t.kinds[string(kind)]; counts != nil {
		return counts
	}
	name := OtherKinds
	if len(t.kinds) < MaxKinds && len(kind) <= rules.MaxKindName && utf8.Valid(kind) {
		name = string(kind)
	}
	if t.kinds == nil {
		t.kinds = map[string]*KindCounts{}
	}
	if t.kinds[name] == nil {
		t.kinds[name] = new(KindCounts)
	}
	return t.kinds[name]
}

// CountEnd counts the end of an attempt. e is the event that ended it, and job is the job after that event.
func (c *KindCounts) CountEnd(job *jobtable.Job, e *rules.Event) {
	switch {
	case e.Kind == rules.Accepted:
		c.Accepted++
	case job.State.IsDead():
		c.Died++
	case e.IsFailure():
		c.Released++
	}
}

// Kinds returns a copy of the counters of each kind, or nil if no job has had a kind.
func (t *Totals) Kinds() (all map[string]KindCounts) {
	for name, counts := range t.kinds {
		if all == nil {
			all = make(map[string]KindCounts, len(t.kinds))
		}
		all[name] = *counts
	}
	return all
}
