package queue

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/runnelmq/runnel/internal/jobtable"
	"github.com/runnelmq/runnel/internal/kafka"
)

// A watch collects what happens to one job, or to all jobs with an id. A caller registers it before it looks at the
// tables, so it misses nothing, even in a queue without a history. Queue.mu guards it.
type watch struct {
	key     watchKey
	changed chan struct{} // capacity 1

	ended []Job // without their records
	// isStale says that a partition has forgotten its jobs, or that the queue has stopped.
	isStale bool

	// blockers is set for an Intake. For each duplicate, it has the job that blocks its id.
	blockers map[Place]Place
}

// watchKey has either an id or a place.
type watchKey struct {
	id string
	at Place
}

// addWatch takes mu. removeWatch must follow.
func (q *Queue) addWatch(w *watch) {
	w.changed = make(chan struct{}, 1)
	q.mu.Lock()
	defer q.mu.Unlock()
	if q.watches == nil {
		q.watches = map[watchKey][]*watch{}
	}
	q.watches[w.key] = append(q.watches[w.key], w)
}

func (q *Queue) removeWatch(w *watch) {
	q.mu.Lock()
	defer q.mu.Unlock()
	q.watches[w.key] = slices.DeleteFunc(q.watches[w.key], func(other *watch) bool { return other == w })
	if len(q.watches[w.key]) == 0 {
		delete(q.watches, w.key)
	}
}

func (w *watch) signal() {
	select {
	case w.changed <- struct{}{}:
	default:
	}
}

// tellWatches follows the end of a job or a span. state is a dead one, or jobtable.Finished.
func (p *partition) tellWatches(ended *jobtable.Ended, state jobtable.State) {
	q := p.queue
	tell := func(key watchKey, offset int64) {
		for _, w := range q.watches[key] {
			if w.blockers == nil && (key.id == "" || ended.Outcome != jobtable.WasDuplicate) {
				job := ended.Job(offset)
				w.ended = append(w.ended, p.finishedJob(&job, state))
				w.signal()
			}
		}
	}
	switch {
	case len(q.watches) == 0:
	case ended.Followers == 0:
		tell(watchKey{at: Place{p.tp, ended.Offset}}, ended.Offset)
		if ended.ID != "" {
			tell(watchKey{id: ended.ID}, ended.Offset)
		}
	default:
		for key := range q.watches {
			if at := key.at; at.TopicPartition == p.tp && ended.Offset <= at.Offset && at.Offset <= ended.Offset+ended.Followers {
				tell(key, at.Offset)
			}
		}
	}
}

// outdateWatches has all callers of Wait look at their jobs again.
func (q *Queue) outdateWatches() {
	for _, watches := range q.watches {
		for _, w := range watches {
			w.isStale = true
			w.signal()
		}
	}
}

// Wait returns a job once it is durably finished or dead. It is the job at a place or, if that is nil, the one that Get
// returns for the id. With both, id is that of the job. If a job with an id is replaced, Wait goes on with its successor.
// Errors: kafka.ErrUnknownJob, ErrJobCancelled; ErrReadOnly for an open job.
func (q *Queue) Wait(ctx context.Context, id string, at *Place) (Job, error) {
	w := &watch{key: watchKey{id: id}}
	if id == "" && at != nil {
		w.key.at = *at
	}
	q.addWatch(w)
	defer q.removeWatch(w)

	for {
		job, hasEnded, err := q.awaitEnd(ctx, w, at)
		switch {
		case err != nil:
			return Job{}, err
		case !hasEnded:
		case job.End.Outcome == jobtable.WasReplaced && id != "":
			at = nil
		default:
			return q.completeWait(ctx, job)
		}
	}
}

// awaitEnd looks at the job once, and waits for its end. Without hasEnded, the caller has to look again.
func (q *Queue) awaitEnd(ctx context.Context, w *watch, at *Place) (job Job, hasEnded bool, err error) {
	if at != nil {
		job, err = q.getAt(ctx, *at, w.key.id)
	} else {
		job, err = q.get(ctx, Query{Filter: Filter{ID: w.key.id}, NoRecords: true})
	}
	if err != nil && !errors.Is(err, kafka.ErrUnknownJob) {
		return job, false, err
	}

	q.mu.Lock()
	defer q.mu.Unlock()
	isOpen := err == nil && job.Status.IsOpen()
	if isOpen {
		at = new(job.Place())
	} else if l := q.leaseOfEnded(w, at, &job); l != nil && l.pins > 0 {
		at = &Place{l.TopicPartition, l.Offset} // it may still succeed
	} else if l != nil {
		ended := endOf(&l.job, outcomeInWork(&l.job), l.job.Time)
		return l.partition.finishedJob(&ended, jobtable.Finished), true, nil
	} else if ended, ok := w.take(at); ok {
		return ended, true, nil
	} else {
		return job, true, err
	}
	if q.readOnly {
		return job, false, fmt.Errorf("%w: the job is open, and nothing runs it", kafka.ErrReadOnly)
	}

	for {
		if ended, ok := w.take(at); ok || w.isStale {
			w.isStale = false
			return ended, ok, nil
		}
		q.mu.Unlock()
		select {
		case <-w.changed:
		case <-ctx.Done():
		}
		q.mu.Lock()
		if err := kafka.ContextError(ctx); err != nil {
			return job, false, err
		}
	}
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

// take returns the last end of the job at a place, or of any job if that is nil. It forgets the ends up to that one.
func (w *watch) take(at *Place) (_ Job, ok bool) {
	for i, job := range slices.Backward(w.ended) {
		if at == nil || job.Place() == *at {
			w.ended = w.ended[i+1:]
			return job, true
		}
	}
	return Job{}, false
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
