package queue

import (
	"cmp"
	"context"
	"errors"
	"fmt"

	"github.com/runnelmq/runnel/internal/client"
	"github.com/runnelmq/runnel/internal/jobtable"
	"github.com/runnelmq/runnel/internal/kafka"
)

// wait is a running call of Wait.
type wait struct {
	queue   *Queue
	watch   watch
	handler *Lease  // of the caller, if that is a handler of this queue
	ticket  *Ticket // nil unless it still waits for the record of a ticket
	at      *Place  // nil: it waits for the job that Get returns

	isForTicket bool // so it must not go on to an unrelated job of the id
}

// Wait returns the job of a ticket once that is durably finished or dead. If a job with an id is replaced, Wait goes on with its
// successor. Errors: kafka.ErrUnknownJob, ErrJobCancelled; ErrReadOnly for an open job; ErrInvalidConfig if ctx is a handler's, and
// all workers wait like this one.
func (q *Queue) Wait(ctx context.Context, t Ticket) (Job, error) {
	w := &wait{queue: q, watch: watch{key: watchKey{id: t.ID}}, at: t.At, isForTicket: t.At != nil}
	if t.At != nil {
		w.ticket = &t
	}
	if t.At != nil && t.ID == "" {
		w.watch.key.at = *t.At
	}
	if l, ok := client.LeaseOf[*Lease](ctx); ok && l.Queue() == q {
		w.handler = l
	}
	q.addWatch(&w.watch)
	defer q.removeWatch(&w.watch)

	for {
		job, hasEnded, err := w.awaitEnd(ctx)
		switch {
		case err != nil:
			return Job{}, err
		case !hasEnded:
		case job.End.Outcome != jobtable.WasReplaced || t.ID == "":
			return q.completeWait(ctx, job)
		default:
			if err := w.followSuccessor(ctx, &job); err != nil {
				return Job{}, err
			}
		}
	}
}

// awaitEnd looks at the job once, and waits for its end. Without hasEnded, the caller has to look again.
func (w *wait) awaitEnd(ctx context.Context) (job Job, hasEnded bool, err error) {
	q := w.queue
	job, err = w.look(ctx)
	if err != nil && !errors.Is(err, kafka.ErrUnknownJob) || errors.Is(err, errOtherRecord) {
		return job, false, err
	}

	q.mu.Lock()
	defer q.mu.Unlock()
	at := w.at
	if err == nil && job.Status.IsOpen() {
		at = new(job.Place())
	} else if l := q.leaseOfEnded(&w.watch, at, &job); l != nil && l.maySucceed() {
		at = &Place{l.TopicPartition, l.Offset}
	} else if l != nil {
		ended := endOf(&l.job, outcomeInWork(&l.job), l.job.Time)
		return l.partition.finishedJob(&ended, jobtable.Finished), true, nil
	} else if ended, ok := w.watch.take(at); ok {
		return ended, true, nil
	} else {
		return job, true, err
	}
	if q.readOnly {
		return job, false, fmt.Errorf("%w: the job is open, and nothing runs it", kafka.ErrReadOnly)
	}
	return w.sleep(ctx, at)
}

// look returns the job as it is now.
func (w *wait) look(ctx context.Context) (Job, error) {
	q, id := w.queue, w.watch.key.id
	if w.at == nil {
		return q.get(ctx, Query{Filter: Filter{ID: id}, NoRecords: true})
	}

	job, err := w.lookAtPlace(ctx)
	if w.ticket == nil || w.ticket.Timestamp == 0 || id == "" || !errors.Is(err, kafka.ErrUnknownJob) {
		return job, err
	}
	moved, isMoved, moveErr := q.findMoved(ctx, w.ticket)
	if !isMoved || moved == *w.at {
		return job, cmp.Or(moveErr, err)
	}
	w.at = &moved
	return w.lookAtPlace(ctx)
}

func (w *wait) lookAtPlace(ctx context.Context) (job Job, err error) {
	q := w.queue
	err = q.withPartition(ctx, *w.at, func(p *partition) error {
		job, err = p.jobAt(w.at.Offset, w.watch.key.id)
		if w.ticket != nil && !p.mayHold(w.ticket, w.at.Offset, &job) {
			return fmt.Errorf("%w: %w", q.unknownPlace(*w.at), errOtherRecord)
		}
		if err == nil && isUnread(&job.Status) {
			q.watchesOfUnread[&w.watch] = *w.at
		}
		return err
	})
	return job, err
}

// sleep is the part of awaitEnd for an open job. It releases mu meanwhile.
func (w *wait) sleep(ctx context.Context, at *Place) (job Job, hasEnded bool, err error) {
	q := w.queue
	if w.handler != nil {
		q.addHandlerWait(w.handler, &w.watch)
		defer q.stalls.Remove(&w.watch)
	}

	for {
		if w.watch.isStale {
			w.watch.isStale = false
			return job, false, nil
		}
		if ended, ok := w.watch.take(at); ok {
			return ended, true, nil
		}
		if w.watch.isStalled {
			return job, false, q.stallError()
		}

		q.mu.Unlock()
		select {
		case <-w.watch.changed:
		case <-ctx.Done():
		}
		q.mu.Lock()
		if err := kafka.ContextError(ctx); err != nil {
			return job, false, err
		}
	}
}

// followSuccessor goes on from a job that was replaced to the first one after it that was not. The id may have had further jobs
// since, such as next rounds.
func (w *wait) followSuccessor(ctx context.Context, replaced *Job) error {
	q := w.queue
	var first *Job
	consider := func(job Job) {
		if job.End.Outcome != jobtable.WasReplaced && replaced.precedes(&job) && (first == nil || job.precedes(first)) {
			first = &job
		}
	}
	for job, err := range q.Scan(ctx, Query{Filter: Filter{ID: w.watch.key.id}, NoRecords: true, Expected: 2}) {
		if err != nil {
			return err
		}
		if job.isInHistory && job.Status.Time < replaced.Status.Time && !replaced.precedes(&job) {
			break
		}
		consider(job)
	}

	if err := q.lockWithin(ctx); err != nil {
		return err
	}
	defer q.unlockAndSave()
	for _, job := range w.watch.ended { // without a history, only the watch knows of them
		consider(job)
	}

	if l := q.leaseOfEnded(&w.watch, nil, &Job{}); l != nil { // it was cancelled in work, so no scan finds it
		consider(Job{TopicPartition: l.TopicPartition, Status: l.job.First(), partition: l.partition})
	}

	w.ticket = nil
	w.at = nil
	switch {
	case first != nil && first.mayReplace():
		w.at = new(first.Place())
	case w.isForTicket:
		return fmt.Errorf("%w: it was replaced, and its successor is forgotten", q.unknownPlace(replaced.Place()))
	}
	return nil
}

// mayReplace is false for a job that is known to have taken its id from no other. mu is held.
func (job *Job) mayReplace() bool {
	p := job.partition
	if p.deleted || !p.look() {
		return true
	}
	rec, ok := p.knownRecordAt(job.Status.Offset)
	if !ok {
		return true
	}
	_, hasHeader := rec.Header(kafka.HeaderReplace)
	return hasHeader
}

// precedes reports whether the job has had its id before another.
func (job *Job) precedes(other *Job) bool {
	switch {
	case job.partition == other.partition:
		return job.Status.Offset < other.Status.Offset
	case job.Status.IsOpen() || other.Status.IsOpen():
		return other.Status.IsOpen()
	}
	return job.Status.Time <= other.Status.Time
}

// leaseOfEnded returns the lease of the watched job if that is cancelled, replaced or removed, and its handler still runs.
// Neither its id nor the history leads to such a job. known is the job that they do lead to, if any.
func (q *Queue) leaseOfEnded(w *watch, at *Place, known *Job) *Lease {
	if at != nil {
		if l := q.leases[leaseKey{q.partition(at.TopicPartition), at.Offset}]; l != nil && l.job.Is(jobtable.Cancelled) {
			return l
		}
		return nil
	}
	for _, l := range q.leases {
		isLast := !l.job.Is(jobtable.Replaced) && (known.partition == nil || l.job.Time > known.Status.Time)
		if l.id == w.key.id && l.job.Is(jobtable.Cancelled) && isLast {
			return l
		}
	}
	return nil
}

// completeWait makes the end of a job durable, and adds the job's record.
func (q *Queue) completeWait(ctx context.Context, job Job) (Job, error) {
	if err := q.Flush(ctx); err != nil {
		return Job{}, kafka.Certain(err)
	}
	switch job.End.Outcome {
	case jobtable.WasRemoved:
		return Job{}, fmt.Errorf("%w: its record has left the log", q.unknownPlace(job.Place()))
	case jobtable.WasDuplicate:
		return Job{}, fmt.Errorf("%w: it was a duplicate", q.unknownPlace(job.Place()))
	}

	if err := q.lockWithin(ctx); err != nil {
		return Job{}, err
	}
	defer q.unlock()
	s := newSelector(job.partition, &Query{})
	if job.partition.deleted || !s.readRecord(&job) || job.err != nil { // the outcome holds without the record
		job.Record = placeOnly(job.Place())
	}
	if job.End.Outcome == jobtable.WasCancelled || job.End.Outcome == jobtable.WasReplaced {
		return job, fmt.Errorf("%w: %s offset %d in queue %q", kafka.ErrJobCancelled, job.TopicPartition, job.Status.Offset,
			q.name)
	}
	return job, nil
}
