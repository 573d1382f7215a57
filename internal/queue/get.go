package queue

import (
	"cmp"
	"context"
	"errors"
	"fmt"

	"github.com/runnelmq/runnel/internal/jobtable"
	"github.com/runnelmq/runnel/internal/kafka"
)

// Place is where a job is.
type Place struct {
	kafka.TopicPartition
	Offset int64
}

// Place returns where the job is.
func (job *Job) Place() Place { return Place{job.TopicPartition, job.Status.Offset} }

func (q *Queue) unknownID(id string) error {
	return fmt.Errorf("%w: %.300q in queue %q", kafka.ErrUnknownJob, id, q.name)
}

func (q *Queue) unknownPlace(at Place) error {
	return fmt.Errorf("%w: %s offset %d in queue %q", kafka.ErrUnknownJob, at.TopicPartition, at.Offset, q.name)
}

// Get returns the job with an id: the open one, or else the one that has ended last. That is never a replaced one.
// Errors: kafka.ErrUnknownJob.
func (q *Queue) Get(ctx context.Context, id string) (Job, error) {
	return q.get(ctx, Query{Filter: Filter{ID: id}})
}

func (q *Queue) get(ctx context.Context, query Query) (Job, error) {
	if query.ID == "" {
		return Job{}, q.unknownID("")
	}
	query.Expected = 1
	var dead *Job
	var unreadable error
scan:
	for job, err := range q.Scan(ctx, query) {
		switch {
		case err != nil:
			unreadable = errors.Join(unreadable, err)
		case job.Status.State.IsDead():
			if dead == nil || job.Status.Time >= dead.Status.Time {
				dead = &job
			}
		case job.isInHistory && dead != nil && dead.hasEndedAfter(&job):
			break scan
		case job.End.Outcome != jobtable.WasReplaced:
			return job, nil
		}
	}
	switch {
	case unreadable != nil:
		return Job{}, unreadable
	case dead == nil:
		return Job{}, q.unknownID(query.ID)
	}
	return *dead, nil
}

func (job *Job) hasEndedAfter(other *Job) bool {
	if job.Status.Time == other.Status.Time && job.partition == other.partition {
		return job.Status.Offset > other.Status.Offset
	}
	return job.Status.Time > other.Status.Time
}

// jobAt returns the job at an offset, without its record. id is that of the job, or "". Errors: kafka.ErrUnknownJob.
func (p *partition) jobAt(offset int64, id string) (Job, error) {
	span, err := p.table.Get(offset)
	if err != nil {
		return Job{}, err
	}
	if span.State != jobtable.Finished && !p.queue.hasExpired(&span) {
		return Job{TopicPartition: p.tp, Status: span.Cut(offset, offset+1), partition: p}, nil
	}
	if job, ok, err := p.inHistory(offset); ok || err != nil {
		return job, err
	}

	owner, ok, err := p.topic.jobs.Owner(id)
	isThisJob := ok && owner.Location == jobtable.Location{Partition: p.tp.Partition, Offset: offset}
	if err != nil || !isThisJob || owner.List != jobtable.AcceptedIDs || !p.queue.isInWindow(owner.Time, p.queue.now.wall) {
		return Job{}, cmp.Or(err, p.queue.unknownPlace(Place{p.tp, offset}))
	}
	return Job{TopicPartition: p.tp, Status: owner.AcceptedJob(id), partition: p}, nil
}

// withPartition calls fn with mu held, once the queue has read the record at a place.
func (q *Queue) withPartition(ctx context.Context, at Place, fn func(*partition) error) error {
	if err := q.lockWithin(ctx); err != nil {
		return err
	}
	p := q.partition(at.TopicPartition)
	if p != nil && at.Offset >= 0 && !p.hasRead(at.Offset) {
		q.unlockAndSave()
		c := p.beginCatchUp(ctx, tasksOfGet)
		c.goal.end = min(c.goal.end-1, at.Offset) + 1
		if err := c.finish(ctx); err != nil {
			return err
		}
		if err := q.lockWithin(ctx); err != nil {
			return err
		}
	}
	defer q.unlockAndSave()
	switch {
	case p == nil || p.deleted || at.Offset < 0:
		return q.unknownPlace(at)
	case !p.isUsable():
		return p.failed()
	}
	return fn(p)
}

// hasRead reports whether the record at an offset is known to be classified.
func (p *partition) hasRead(offset int64) bool {
	if !p.isRecovered {
		return false
	}
	unread, err := p.firstUnclassified()
	return err == nil && offset < unread
}

// withJob calls fn with mu held and with the job that has an id, if that is open or dead. Errors: kafka.ErrUnknownJob.
func (q *Queue) withJob(ctx context.Context, id string, fn func(*partition, jobtable.Job) error) error {
	for isDone := false; ; {
		found, err := q.get(ctx, Query{Filter: Filter{ID: id}, NoRecords: true})
		if err != nil {
			return err
		}
		if found.Status.State == jobtable.Accepted {
			return fmt.Errorf("%w: it is finished", q.unknownID(id))
		}
		err = q.withPartition(ctx, found.Place(), func(p *partition) error {
			job, err := p.table.GetSingle(found.Status.Offset)
			if err != nil || job.ID != id || job.Is(jobtable.Cancelled) {
				return err // it has ended meanwhile, and another job may have the id
			}
			isDone = true
			return fn(p, job)
		})
		if isDone || err != nil {
			return err
		}
	}
}
