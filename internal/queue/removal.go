package queue

import (
	"github.com/runnelmq/runnel/internal/jobtable"
)

// Retention, DeleteRecords and compaction take records whatever their jobs' states. This file finishes those jobs.

// dropTrimmed finishes the next jobs below the log start.
func (p *partition) dropTrimmed() (worked bool, err error) {
	start := p.bounds.Start
	if p.trimAt >= start {
		return false, nil
	}
	spans, err := p.table.Scan(jobtable.ByOffset, jobtable.Entry{Offset: p.trimAt}, p.queue.limits.Chunk)
	if err != nil {
		return false, err
	}
	for _, span := range spans {
		if span.Offset >= start {
			break
		}
		if err := p.dropRecords(span, span.Offset, start, true); err != nil {
			return false, err
		}
		p.trimAt = min(span.End(), start)
	}
	if len(spans) > 0 && spans[len(spans)-1].End() <= start {
		return true, nil
	}

	if next := p.table.Next(); next < start { // these have never been classified
		p.removed += max(start-max(next, p.log.GCWatermark()), 0)
		p.table.SetNext(start)
		p.markUnsaved()
	}
	p.trimAt = start
	p.needsClassifying() // the first transaction may be gone
	return true, p.dropArrivals()
}

// dropRecords finishes the jobs of a span in [from, to), whose records have left the log. isReported is false for damage
// that has been given up.
func (p *partition) dropRecords(span jobtable.Job, from, to int64, isReported bool) error {
	if span.Is(jobtable.Cancelled) {
		return nil
	}
	part := span.Cut(from, to)
	if _, err := p.apply(span, part, event{kind: recordRemoved}); err != nil {
		return err
	}
	if isReported {
		p.removed += part.Len()
	}
	return nil
}

// noteCompaction has the jobs below an offset checked, since their records may have left the log. 0 says nothing.
func (p *partition) noteCompaction(below int64) {
	if below > 0 {
		p.compacted = max(p.compacted, below)
		p.checkAt = 0
		p.dropBatches()
	}
}

// checkCompacted finishes the next jobs whose records compaction has removed.
func (p *partition) checkCompacted() (worked bool, err error) {
	if p.compacted == 0 {
		return false, nil
	}
	spans, err := p.table.Scan(jobtable.ByOffset, jobtable.Entry{Offset: p.checkAt}, p.queue.limits.Chunk)
	if err != nil {
		return false, err
	}
	if len(spans) == 0 || max(spans[0].Offset, p.checkAt) >= p.compacted {
		p.compacted = 0
		return false, nil
	}
	for _, span := range spans {
		if err := p.checkRecords(span); err != nil || p.checkAt < span.End() || !p.queue.hasBudget() {
			return err == nil, err
		}
	}
	return true, nil
}

// checkRecords moves checkAt through a span, as far as one change or the budget takes it. What it cannot read is found out
// when the job starts.
func (p *partition) checkRecords(span jobtable.Job) error {
	q := p.queue
	p.checkAt = max(p.checkAt, span.Offset)
	if isUnread(&span) {
		q.spend(recordCost)
		p.checkAt = span.End()
		if span.Is(jobtable.NeverRead) { // the damage may have been given up
			return p.applyToAll(span, span, event{kind: ranNow})
		}
		return nil
	}

	for p.checkAt < min(span.End(), p.compacted) {
		q.spend(recordCost)
		offset := p.checkAt
		_, ok, gap, err := p.recordAt(offset)
		switch {
		case err != nil:
			p.checkAt = max(damageEnd(offset, err), offset+1)
		case ok:
			p.checkAt++
		default:
			p.checkAt = min(gap.end, span.End())
			return p.dropRecords(span, offset, gap.end, !gap.wasDamaged)
		}
		if !q.hasBudget() {
			break
		}
	}
	return nil
}

// reportRemoved tells the counts, the logger and the application of unfinished records that have left the log.
func (p *partition) reportRemoved() {
	q := p.queue
	n := p.removed
	if n == 0 {
		return
	}
	p.removed = 0
	q.counts.Removed += n
	q.commitWithin(commitDelay)

	q.logger.Warn("unfinished records of a queue were removed from the log", "queue", q.name, "partition", p.tp,
		"records", n)
	if q.onRemoved != nil {
		q.onRemoved(q.name, p.tp, n)
	}
}
