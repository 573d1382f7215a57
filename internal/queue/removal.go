package queue

import (
	"github.com/runnelmq/runnel/internal/queue/ledger"
	"github.com/runnelmq/runnel/internal/queue/records"
	"github.com/runnelmq/runnel/internal/queue/rules"
	"github.com/runnelmq/runnel/internal/storage/jobtable"
)

// Retention, DeleteRecords and compaction remove records whatever the states of their jobs. This file finishes those jobs.

// dropTrimmed finishes the next jobs below the log start.
func (p *partition) dropTrimmed() (worked bool, err error) {
	start := p.Bounds.Start
	if p.trimAt >= start {
		return false, nil
	}
	spans, err := p.Table.Scan(jobtable.ByOffset, jobtable.Entry{Offset: p.trimAt}, p.Queue.Limits.Chunk)
	if err != nil {
		return false, err
	}
	for _, span := range spans {
		if span.Offset >= start {
			break
		}
		if err := p.DropRecords(span, span.Offset, start, true); err != nil {
			return false, err
		}
		p.trimAt = min(span.End(), start)
	}
	if len(spans) > 0 && spans[len(spans)-1].End() <= start {
		return true, nil
	}

	if next := p.Table.Next(); next < start { // these have never been classified
		p.Removed += max(start-max(next, p.Log.GCWatermark()), 0)
		p.Table.SetNext(start)
		p.MarkUnsaved()
	}
	p.trimAt = start
	p.needsClassifying() // the first transaction may be gone
	return true, p.queue.ids.DropArrivals(p.Partition)
}

// noteCompaction schedules a check of the jobs below an offset, since compaction may have removed their records. It does nothing if below
// is 0.
func (p *partition) noteCompaction(below int64) {
	if below > 0 {
		p.compacted = max(p.compacted, below)
		p.checkAt = 0
		p.Records.Drop()
	}
}

// checkCompacted finishes the next jobs whose records compaction has removed.
func (p *partition) checkCompacted() (worked bool, err error) {
	if p.compacted == 0 {
		return false, nil
	}
	spans, err := p.Table.Scan(jobtable.ByOffset, jobtable.Entry{Offset: p.checkAt}, p.Queue.Limits.Chunk)
	if err != nil {
		return false, err
	}
	if len(spans) == 0 || max(spans[0].Offset, p.checkAt) >= p.compacted {
		p.compacted = 0
		return false, nil
	}
	for _, span := range spans {
		if err := p.checkRecords(span); err != nil || p.checkAt < span.End() || !p.Queue.HasBudget() {
			return err == nil, err
		}
	}
	return true, nil
}

// checkRecords advances checkAt through a span, until it has finished one range of jobs without records or the budget runs out. It skips
// a record that it cannot read, since the start of that job will read it again.
func (p *partition) checkRecords(span jobtable.Job) error {
	q := p.queue
	p.checkAt = max(p.checkAt, span.Offset)
	if rules.IsUnread(&span) {
		q.ledger.Spend(ledger.RecordCost)
		p.checkAt = span.End()
		if span.Is(jobtable.NeverRead) { // the damage may have been given up
			return p.ApplyToAll(span, span, rules.Event{Kind: rules.RanNow})
		}
		return nil
	}

	for p.checkAt < min(span.End(), p.compacted) {
		q.ledger.Spend(ledger.RecordCost)
		offset := p.checkAt
		_, ok, gap, err := p.RecordAt(offset)
		switch {
		case err != nil:
			p.checkAt = max(records.DamageEnd(offset, err), offset+1)
		case ok:
			p.checkAt++
		default:
			p.checkAt = min(gap.End, span.End())
			return p.DropRecords(span, offset, gap.End, !gap.WasDamaged)
		}
		if !q.ledger.HasBudget() {
			break
		}
	}
	return nil
}

// reportRemoved reports the unfinished records that have left the log to the counters, the logger and the application.
func (p *partition) reportRemoved() {
	q := p.queue
	n := p.Removed
	if n == 0 {
		return
	}
	p.Removed = 0
	q.totals.Counts.Removed += n
	q.ledger.CommitWithin(ledger.CommitDelay)

	q.ledger.Logger.Warn("unfinished records of a queue were removed from the log", "queue", q.ledger.Name, "partition", p.TP,
		"records", n)
	if onRemoved := q.coordinator.options.Removed; onRemoved != nil {
		onRemoved(q.ledger.Name, p.TP, n)
	}
}
