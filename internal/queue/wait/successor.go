package wait

import (
	"context"
	"fmt"

	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/queue/ledger"
	"github.com/runnelmq/runnel/internal/queue/query"
	"github.com/runnelmq/runnel/internal/storage/jobtable"
)

// followSuccessor moves the wait from a replaced job to the first later job of its id that was not replaced. That need not be the id's
// current job, since the id may have had further jobs, such as next rounds.
func (w *call) followSuccessor(ctx context.Context, replaced *query.Job) error {
	q := w.waits.queue
	var later []query.Job
	consider := func(job query.Job) {
		if job.End.Outcome != jobtable.WasReplaced && precedes(replaced, &job) {
			later = append(later, job)
		}
	}
	for job, err := range w.waits.reader.Scan(ctx, query.Query{ID: w.watch.key.id, NoRecords: true, Expected: 2}) {
		if err != nil {
			return err
		}
		if job.IsInHistory && job.Status.Time < replaced.Status.Time && !precedes(replaced, &job) {
			break
		}
		consider(job)
	}

	if err := q.LockWithin(ctx); err != nil {
		return err
	}
	defer q.UnlockAndSave()
	for _, job := range w.watch.ended { // without a history, only the watch knows of them
		consider(job)
	}

	if l := w.waits.leaseOfEnded(&w.watch, nil, &query.Job{}); l != nil { // it was cancelled in work, so no scan finds it
		consider(query.Job{TopicPartition: l.TopicPartition, Status: l.Job().First(), Home: l.Key().Partition})
	}

	var first *query.Job
	for i := range later {
		if job := &later[i]; (first == nil || isCloser(replaced, job, first)) && !isEarlierVersion(job, replaced) {
			first = job
		}
	}

	w.ticket = nil
	w.at = nil
	switch {
	case first != nil && mayReplace(first):
		w.at = new(first.Place())
	case w.isForTicket:
		return fmt.Errorf("%w: it was replaced, and its successor is forgotten", q.UnknownPlace(replaced.Place()))
	}
	return nil
}

// isCloser reports whether job got the id of replaced before other did. The times of their ends do not show that, since a dead job can be
// revived after later jobs have finished. So it compares the timestamps of their records, unless these are before the timestamp of
// replaced. It needs the lock.
func isCloser(replaced, job, other *query.Job) bool {
	after := max(recordTime(replaced), 1)
	arrival := func(job *query.Job) (at int64, isByRecord bool) {
		switch made := recordTime(job); {
		case made >= after:
			return made, true
		case job.Status.IsOpen():
			return ledger.Never, false
		}
		return job.Status.Time, false
	}
	at, isByRecord := arrival(job)
	otherAt, isOtherByRecord := arrival(other)
	switch {
	case job.Home == other.Home && isByRecord == isOtherByRecord:
	case at != otherAt:
		return at < otherAt
	case mayReplace(job) != mayReplace(other):
		return mayReplace(job)
	}
	return precedes(job, other)
}

// isEarlierVersion reports whether a job in another partition had the id before replaced did, and only seems to be its successor because
// it ended later. It needs the lock.
func isEarlierVersion(job, replaced *query.Job) bool {
	switch {
	case job.Home == replaced.Home:
		return false
	case job.End.Outcome == jobtable.WasCancelled: // it was dead, and has been cancelled since
		return !mayReplace(job) && recordTime(job) < replaced.Status.Time
	case job.End.Outcome != jobtable.Succeeded || job.Started > replaced.Status.Time:
		return false
	}
	// The job may have been overdue, and so allowed to finish its attempt. The only other job that starts before the replaced job ends is
	// one that has superseded a late record.
	made, replacedMade := recordTime(job), recordTime(replaced)
	return made < replacedMade || (made == replacedMade && job.Started < replaced.Status.Time)
}

// recordTime returns the timestamp of a job's record, or 0 if that is not known. It needs the lock.
func recordTime(job *query.Job) int64 {
	if job.RecordTime != 0 || job.Home.IsDeleted {
		return job.RecordTime
	}
	rec, _ := job.Home.KnownRecordAt(job.Status.Offset)
	return rec.Timestamp
}

// mayReplace reports whether a job may have replaced another. It is false only if the job's record is known to lack kafka.HeaderReplace.
// It needs the lock.
func mayReplace(job *query.Job) bool {
	p := job.Home
	if p.IsDeleted || !p.Look() {
		return true
	}
	rec, ok := p.KnownRecordAt(job.Status.Offset)
	if !ok {
		return true
	}
	_, hasHeader := rec.Header(kafka.HeaderReplace)
	return hasHeader
}

// precedes reports whether job had their common id before other did.
func precedes(job, other *query.Job) bool {
	switch {
	case job.Home == other.Home:
		return job.Status.Offset < other.Status.Offset
	case job.Status.IsOpen() || other.Status.IsOpen():
		return other.Status.IsOpen()
	}
	return job.Status.Time <= other.Status.Time
}
