package query

import (
	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/queue/ids"
	"github.com/runnelmq/runnel/internal/queue/keys"
	"github.com/runnelmq/runnel/internal/queue/ledger"
	"github.com/runnelmq/runnel/internal/queue/notes"
	"github.com/runnelmq/runnel/internal/queue/records"
	"github.com/runnelmq/runnel/internal/queue/rules"
	"github.com/runnelmq/runnel/internal/storage/jobtable"
)

// selector applies a query to the spans of one partition, and reads their records.
type selector struct {
	partition *ledger.Partition
	query     *Query
	keyHash   int64
}

func newSelector(p *ledger.Partition, query *Query) selector {
	return selector{partition: p, query: query, keyHash: keys.Hash(query.Key)}
}

// Selects applies a query to a single job, outside a scan. It is false if the record is needed and cannot be read.
func Selects(p *ledger.Partition, query *Query, job jobtable.Job) bool {
	if p.IsDeleted || !query.wantsPartition(p) || !p.Look() {
		return false
	}
	s := newSelector(p, query)
	selected, _ := s.appendSelected(nil, job, job.Offset, job.End())
	return len(selected) > 0 && selected[0].Err == nil
}

// isFull reports whether a step has to end with these jobs.
func (s *selector) isFull(selected []Job) bool {
	q := s.partition.Queue
	return len(selected) >= q.Limits.Chunk || !q.HasBudget()
}

// appendSelected appends the selected jobs of a span in [from, to). It returns the offset at which to continue, which is below to if the
// step is full. A job whose record is needed and cannot be read is selected, with that error.
func (s *selector) appendSelected(selected []Job, span jobtable.Job, from, to int64) (_ []Job, next int64) {
	if s.query.Places == nil {
		return s.appendMatching(selected, span, from, to)
	}
	for _, r := range s.query.Places.Within(s.partition.TP, from, to) {
		selected, next = s.appendMatching(selected, span, max(r.From, from), min(r.To, to))
		if s.isFull(selected) {
			return selected, next
		}
	}
	return selected, to
}

// appendMatching is appendSelected without regard to Filter.Places.
func (s *selector) appendMatching(selected []Job, span jobtable.Job, from, to int64) (_ []Job, next int64) {
	p := s.partition
	f := &s.query.Filter
	end := to
	if f.Offset != nil && from <= *f.Offset && *f.Offset < to {
		from = *f.Offset
		to = from + 1
	}
	part := span.Cut(from, to)
	knowsKey := f.Key == nil || span.Key != 0
	if !f.wantsStatus(&part) || p.Queue.HasExpired(&part) || (f.Key != nil && knowsKey && span.Key != s.keyHash) {
		return selected, end
	}
	needsRecord := !s.query.NoRecords || !knowsKey || f.Kind != ""
	if !needsRecord && !(s.query.IsRevival && keys.MayLackKey(p.Queue, &part)) {
		return append(selected, Job{TopicPartition: p.TP, Status: part, Home: p, span: span}), end
	}

	for offset := from; offset < to; offset++ {
		job := Job{TopicPartition: p.TP, Status: span.Cut(offset, offset+1), Home: p, span: span}
		if !needsRecord {
			p.KnownRecordAt(offset) // only for its cost; see Query.IsRevival
		}
		if !needsRecord || s.readRecord(&job) {
			selected = append(selected, job)
		}
		if s.isFull(selected) && offset+1 < to {
			return selected, offset + 1
		}
	}
	return selected, end
}

// readRecord fills in the record of a job and the fields that depend on it, and reports whether the query selects the job.
func (s *selector) readRecord(job *Job) bool {
	p := s.partition
	status := &job.Status
	p.Queue.Spend(ledger.RecordCost)
	rec, ok, _, err := p.RecordAt(status.Offset)
	switch {
	case err != nil:
		job.Err = err
		return true
	case !ok && status.State == jobtable.Accepted:
		job.Record = records.PlaceOnly(p.TP, status.Offset)
		return s.query.wantsRecord(&job.Record)
	case !ok: // maintenance is about to finish it
		return false
	}

	job.Record = rec
	_, job.Err = p.AddRound(status, &job.Record)
	totals, err := notes.TotalsOf(p, status)
	job.HasNotes = totals.Notes+totals.Children > 0 || err != nil
	if status.State != jobtable.Accepted {
		job.IsUndo, _ = notes.IsUndo(p, status) // a change of the job reports these errors
		job.HasLaterSuccess, _ = ids.HasLaterSuccess(p, status)
	}
	switch {
	case status.State == jobtable.Retrying:
		job.Due = p.Queue.Now.Wall + status.RetryAt - p.Steady()
	case status.State == jobtable.Scheduled && status.NotBefore == rules.NoDeadline:
		job.Due = kafka.NoTimestamp
	case status.State == jobtable.Scheduled && status.NotBefore == 0: // it has been woken
		job.Due = status.Since
	case status.State == jobtable.Scheduled:
		job.Due = status.NotBefore
	case status.State == jobtable.Accepted || job.End.Outcome == jobtable.Died:
		described, _ := p.Queue.JobOf(&rec)
		job.Due = described.Since
	case status.Is(jobtable.Undated):
		job.Due = max(rec.Timestamp, status.Since)
	default:
		job.Due = status.Since
	}
	return s.query.wantsRecord(&rec)
}
