package queue

import (
	"github.com/runnelmq/runnel/internal/jobtable"
	"github.com/runnelmq/runnel/internal/kafka"
)

// selector applies a query to the spans of one partition, and reads their records.
type selector struct {
	partition *partition
	query     *Query
	keyHash   int64
}

func newSelector(p *partition, query *Query) selector {
	return selector{partition: p, query: query, keyHash: hashKey(query.Key)}
}

// selects applies a query to a single job, outside a scan. It is false if the record is needed and cannot be read.
func (p *partition) selects(query *Query, job jobtable.Job) bool {
	if p.deleted || !query.wantsPartition(p) || !p.look() {
		return false
	}
	s := newSelector(p, query)
	selected, _ := s.appendSelected(nil, job, job.Offset, job.End())
	return len(selected) > 0 && selected[0].err == nil
}

// isFull reports whether a step has to end with these jobs.
func (s *selector) isFull(selected []Job) bool {
	q := s.partition.queue
	return len(selected) >= q.limits.Chunk || !q.hasBudget()
}

// appendSelected appends the selected jobs of a span in [from, to). It returns the offset to go on at, which is below to
// if the step is full. A job whose record is needed and cannot be read is selected, with that error.
func (s *selector) appendSelected(selected []Job, span jobtable.Job, from, to int64) (_ []Job, next int64) {
	p := s.partition
	f := &s.query.Filter
	end := to
	if f.Offset != nil && from <= *f.Offset && *f.Offset < to {
		from = *f.Offset
		to = from + 1
	}
	part := span.Cut(from, to)
	knowsKey := f.Key == nil || span.Key != 0
	if !f.wantsStatus(&part) || p.queue.hasExpired(&part) || f.Key != nil && knowsKey && span.Key != s.keyHash {
		return selected, end
	}
	if s.query.NoRecords && knowsKey && f.Kind == "" {
		return append(selected, Job{TopicPartition: p.tp, Status: part, partition: p, span: span}), end
	}

	for offset := from; offset < to; offset++ {
		job := Job{TopicPartition: p.tp, Status: span.Cut(offset, offset+1), partition: p, span: span}
		if s.readRecord(&job) {
			selected = append(selected, job)
		}
		if s.isFull(selected) && offset+1 < to {
			return selected, offset + 1
		}
	}
	return selected, end
}

// placeOnly stands for a record that has left the log.
func placeOnly(at Place) Record {
	rec := Record{TopicPartition: at.TopicPartition}
	rec.Offset = at.Offset
	rec.Timestamp = kafka.NoTimestamp
	return rec
}

// readRecord completes a job, and reports whether the query selects it.
func (s *selector) readRecord(job *Job) bool {
	p := s.partition
	status := &job.Status
	p.queue.spend(recordCost)
	rec, ok, _, err := p.recordAt(status.Offset)
	switch {
	case err != nil:
		job.err = err
		return true
	case !ok && status.State == jobtable.Accepted:
		job.Record = placeOnly(job.Place())
		return s.query.wantsRecord(&job.Record)
	case !ok: // maintenance is about to finish it
		return false
	}

	job.Record = rec
	switch {
	case status.State == jobtable.Retrying:
		job.Due = p.queue.now.wall + status.RetryAt - p.steady()
	case status.State == jobtable.Scheduled && status.NotBefore == noDeadline:
		job.Due = kafka.NoTimestamp
	case status.State == jobtable.Scheduled && status.NotBefore == 0: // it has been woken
		job.Due = status.Since
	case status.State == jobtable.Scheduled:
		job.Due = status.NotBefore
	case status.State == jobtable.Accepted || job.End.Outcome == jobtable.Died:
		described, _ := p.queue.jobOf(&rec)
		job.Due = described.Since
	case status.Is(jobtable.Undated):
		job.Due = max(rec.Timestamp, status.Since)
	default:
		job.Due = status.Since
	}
	return s.query.wantsRecord(&rec)
}
