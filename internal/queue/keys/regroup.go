package keys

import (
	"fmt"

	"github.com/runnelmq/runnel/internal/queue/ledger"
	"github.com/runnelmq/runnel/internal/queue/records"
	"github.com/runnelmq/runnel/internal/queue/rules"
	"github.com/runnelmq/runnel/internal/storage/jobtable"
)

// Grouping tracks the settings under which the slots of a partition were given out. When the settings change, all jobs ask for their
// slots again.
type Grouping struct {
	partition *ledger.Partition
	perKey    int64 // see jobtable.Summary
	to        int64 // the limit to which the slots are being brought
	at        int64 // the offset at which Regroup continues
}

// regrouping is the value of perKey while the slots match no limit, and the value of to while no regrouping is under way.
const regrouping = -1

// NewGrouping returns the grouping of a partition whose table has just been opened, and whose slots were given out under the limit
// perKey.
func NewGrouping(p *ledger.Partition, perKey int64) Grouping {
	return Grouping{partition: p, perKey: perKey, to: regrouping}
}

// LimitOf encodes a queue's number of slots, whether it has a rate, and whether it needs keys without having slots, as the one number
// that a grouping compares.
func LimitOf(q *ledger.Queue) int64 {
	const hasRate, onlyCountsKeys = 1 << 32, 1 << 33
	switch {
	case q.Settings.RatePerKey > 0:
		return int64(q.Slots()) | hasRate
	case q.Slots() == 0 && q.NeedsKeys():
		return onlyCountsKeys
	}
	return int64(q.Slots())
}

// PerKey returns the value for the table's summary.
func (g *Grouping) PerKey() int64 { return g.perKey }

// IsCurrent reports whether the slots are known to match the queue's settings.
func (g *Grouping) IsCurrent() bool { return g.perKey == LimitOf(g.partition.Queue) }

// isUnderWay reports whether PerKey has changed, and not all jobs have asked for their slots again.
func (g *Grouping) isUnderWay() bool {
	if g.IsCurrent() {
		return false
	}
	p := g.partition
	limit := LimitOf(p.Queue)
	if p.DueSpans()+p.Table.Spans(jobtable.Scheduled.Index()) == 0 {
		g.perKey = limit // no job waits
		g.to = regrouping
		return false
	}
	if g.perKey != regrouping || g.to != limit {
		g.perKey = regrouping
		g.to = limit
		g.at = 0
	}
	return true
}

// HoldsBack reports whether a job may not start, because it has not asked for its slot again.
func (g *Grouping) HoldsBack(job *jobtable.Job) bool { return g.isUnderWay() && job.Offset >= g.at }

// Regroup has the next jobs ask for their slots again, in the order of their offsets.
func (g *Grouping) Regroup() (worked bool, err error) {
	p := g.partition
	if !g.isUnderWay() {
		return false, nil
	}
	spans, err := p.Table.Scan(jobtable.ByOffset, jobtable.Entry{Offset: g.at}, p.Queue.Limits.Chunk)
	if err != nil {
		return false, err
	}
	if len(spans) == 0 {
		g.perKey = g.to
		g.to = regrouping
		p.Table.Touch()
		p.MarkUnsaved()
	}
	// Each call changes only its own span, so the rest of the list stays valid.
	for _, span := range spans {
		if err := g.regroupSpan(span); err != nil || g.at < span.End() {
			return err == nil, err
		}
	}
	return true, nil
}

// regroupSpan advances g.at through a span, until it has made one change or the budget runs out.
func (g *Grouping) regroupSpan(span jobtable.Job) error {
	p := g.partition
	q := p.Queue
	g.at = max(g.at, span.Offset)
	if rules.IsUnread(&span) || span.State == jobtable.InWork || (span.Key == 0 && !q.NeedsKeys()) {
		q.Spend(ledger.RecordCost)
		g.at = span.End()
		return nil
	}

	part := span.Cut(g.at, span.End())
	for part.Key == 0 { // the queue has not needed the keys so far
		rec, ok, _, err := p.RecordAt(g.at)
		if err != nil && records.DamageEnd(g.at, err) == g.at {
			return err
		}
		if ok && rec.Key != nil {
			part = span.Cut(rec.Offset, rec.Offset+1)
			part.Key = Hash(rec.Key)
			break
		}
		q.Spend(ledger.RecordCost)
		g.at++
		if g.at == span.End() || !q.HasBudget() {
			return nil
		}
	}
	job, err := p.Apply(span, part, rules.Event{Kind: rules.Requeued})
	if err == nil {
		g.at = job.End()
	}
	return err
}

// MayLackKey reports whether dead jobs may have keys that the table does not know, because the queue did not need keys when they died.
func MayLackKey(q *ledger.Queue, span *jobtable.Job) bool {
	return span.State.IsDead() && span.Key == 0 && !span.Is(jobtable.NeverRead) && q.NeedsKeys()
}

// AddMissingKey gives a single job that is about to be revived its key, so that no later job of that key overtakes it. If its record
// cannot be read now, it gets the key at its next start.
func AddMissingKey(p *ledger.Partition, job *jobtable.Job) {
	if !MayLackKey(p.Queue, job) || job.Followers > 0 || !p.Look() {
		return
	}
	if rec, ok := p.KnownRecordAt(job.Offset); ok && rec.Key != nil {
		job.Key = Hash(rec.Key)
	}
}

// CheckHeld returns an error if a held job could have a slot.
func (g *Grouping) CheckHeld(job *jobtable.Job) error {
	q := g.partition.Queue
	if !g.IsCurrent() || q.Settings.RatePerKey > 0 {
		return nil
	}
	queue, err := g.partition.Table.KeyQueue(job.Key)
	if err != nil {
		return err
	}
	if hasFreeSlot(q, queue.Slots) || q.Settings.PerKey == 0 {
		return fmt.Errorf("it is held, and only %d slots are taken", queue.Slots)
	}
	return nil
}
