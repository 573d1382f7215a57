package ledger

import (
	"errors"
	"slices"

	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/queue/records"
	"github.com/runnelmq/runnel/internal/queue/rules"
	"github.com/runnelmq/runnel/internal/storage/jobtable"
)

// Gap is offsets whose records have left the log.
type Gap struct {
	End        int64
	WasDamaged bool // they have been given up
}

// RecordAt reads the record of a job. If ok is false and there is no error, the record has left the log, as have all others up to the end
// of the gap.
func (p *Partition) RecordAt(offset int64) (rec records.Record, ok bool, _ Gap, err error) {
	b, missing, err := p.batchOfJob(offset)
	if b == nil {
		return rec, false, missing, err
	}
	if b.Count() > 1 {
		p.Records.Keep(b)
	}
	return p.recordIn(b, offset)
}

// KnownRecordAt returns the record at any offset, for a caller that can do without it. ok is false if the queue has not reached the
// offset, or if the record is gone or cannot be read.
func (p *Partition) KnownRecordAt(offset int64) (_ records.Record, ok bool) {
	if offset >= p.Table.Next() {
		return records.Record{}, false
	}
	rec, ok, _, _ := p.RecordAt(offset)
	return rec, ok
}

// RecordToStart reads the record of the first job of a span, which is about to start. It differs from RecordAt in what it keeps in the
// cache.
func (p *Partition) RecordToStart(span *jobtable.Job) (rec records.Record, ok bool, _ Gap, err error) {
	b, missing, err := p.batchOfJob(span.Offset)
	if b == nil {
		return rec, false, missing, err
	}
	switch {
	case span.Attempts == 0 && span.Offset == b.LastOffset(): // most jobs start once, and in order
		p.Records.Forget(b)
	case span.State == jobtable.Ready && span.Followers == 0 && !b.WasCached():
		p.Records.KeepUpcoming(b, span.Offset, p.countUpcoming(), p.listUpcoming)
	case b.Count() > 1:
		p.Records.Keep(b)
	}
	return p.recordIn(b, span.Offset)
}

// AddRound sets rec.Round if the job has continued, so that a user sees the arguments of the current round; see records.Record.Contents.
// isLost says that the job has continued, but a repair has lost the value of its round.
func (p *Partition) AddRound(job *jobtable.Job, rec *records.Record) (isLost bool, _ error) {
	if !job.Is(jobtable.HasNotes) {
		return false, nil
	}
	totals, err := p.Table.NoteTotals(job.Offset)
	if totals.Continued == 0 || err != nil {
		return false, err
	}
	round, found, err := p.Table.Round(job.Offset)
	if found {
		rec.Round = &records.Round{Round: round, Number: totals.Continued + 1}
	}
	return !found && err == nil, err
}

// upcomingStates are the states of jobs that start after a wait, and so not in the order of the log. The states whose jobs start soonest
// come first.
var upcomingStates = [...]jobtable.State{jobtable.Ready, jobtable.Retrying, jobtable.Scheduled}

func (p *Partition) countUpcoming() (n int64) {
	for _, state := range upcomingStates {
		n += p.Table.Count(state.Index())
	}
	return n
}

// listUpcoming returns the offsets of about n jobs, sorted. It is only a hint, so it ignores errors.
func (p *Partition) listUpcoming(n int) (offsets []int64) {
	for _, state := range upcomingStates {
		entries, _ := p.Table.Entries(state.Index(), jobtable.Start, max(n-len(offsets), 1))
		for _, e := range entries {
			offsets = append(offsets, e.Offset)
		}
	}
	slices.Sort(offsets)
	return offsets
}

func (p *Partition) recordIn(b *records.Batch, offset int64) (rec records.Record, ok bool, _ Gap, _ error) {
	rec = records.Record{TopicPartition: p.TP, Batch: b.Batch}
	if !b.Find(offset, &rec.Record) {
		return records.Record{}, false, Gap{End: b.LastOffset() + 1}, nil
	}
	return rec, rec.Offset == offset, Gap{End: rec.Offset}, nil
}

// batchOfJob returns the batch that holds a classified offset. If there is no such batch, it returns the gap or an error.
func (p *Partition) batchOfJob(offset int64) (*records.Batch, Gap, error) {
	if offset >= jobtable.NoRecord {
		return nil, Gap{End: Never}, nil
	}
	if offset < p.Bounds.Start {
		return nil, Gap{End: p.Bounds.Start}, nil
	}
	b, next, err := p.BatchAt(offset)
	if errors.Is(err, kafka.ErrOffsetOutOfRange) && p.Refresh() && offset < p.Bounds.Start {
		return nil, Gap{End: p.Bounds.Start}, nil
	}
	return b, Gap{End: next, WasDamaged: true}, err
}

// BatchAt calls records.Partition.BatchAt, and charges the read to the budget.
func (p *Partition) BatchAt(offset int64) (b *records.Batch, next int64, err error) {
	q := p.Queue
	q.uses++
	// A record that has a state was durable, even if a log that has just recovered does not know that yet.
	b, next, err = p.Records.BatchAt(offset, max(p.Limit, p.Table.Next(), offset+1))
	switch {
	case err != nil:
		// A failed read uses no budget. If it used up the budget, the next round would begin at once, without the pause that a failure
		// requires.
	case b == nil:
		q.Spend(RecordCost)
	case !b.WasCached():
		q.Spend(RecordCost + len(b.Batch)/bytesPerCost)
	}
	return b, next, err
}

// JobOf returns the unclassified job that a record of this queue describes; see rules.JobOf.
func (q *Queue) JobOf(rec *records.Record) (jobtable.Job, error) {
	return rules.JobOf(&rec.Record, rec.Batch.LeaderEpoch() < q.DueEpoch)
}
