package query

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/runnelmq/runnel/internal/queue/ledger"
	"github.com/runnelmq/runnel/internal/queue/rules"
	"github.com/runnelmq/runnel/internal/storage/jobtable"
)

// Get returns the open job with an id, or else the job with that id that ended last. It never returns a replaced job. Errors:
// kafka.ErrUnknownJob.
func (r *Reader) Get(ctx context.Context, id string) (Job, error) {
	return r.GetBy(ctx, Query{ID: id})
}

// GetBy is like Get, but takes the id and further options from a query.
func (r *Reader) GetBy(ctx context.Context, query Query) (Job, error) {
	if query.ID == "" {
		return Job{}, r.queue.UnknownID("")
	}
	query.Expected = 1
	query.wantsLast = true
	var dead, refused *Job
	var unreadable error
scan:
	for job, err := range r.Scan(ctx, query) {
		switch {
		case err != nil && ctx.Err() != nil:
			return Job{}, err
		case err != nil:
			unreadable = errors.Join(unreadable, err)
		case rules.IsOfOtherKind(&job.Status): // it has never had the id
			refused = &job
		case job.Status.State.IsDead():
			if dead == nil || job.Status.Time >= dead.Status.Time {
				dead = &job
			}
		case job.IsInHistory && dead != nil && dead.hasEndedAfter(&job):
			break scan
		case job.End.Outcome != jobtable.WasReplaced:
			return job, nil
		}
	}
	dead = cmp.Or(dead, refused)
	switch {
	case unreadable != nil:
		return Job{}, unreadable
	case dead == nil:
		return Job{}, r.queue.UnknownID(query.ID)
	}
	return *dead, nil
}

// hasEndedAfter reports whether a dead job ended after a finished job with the same id. Nothing stores the order of two ends in one
// millisecond. But an id has one job at a time, so the job that arrived later also ended later.
func (job *Job) hasEndedAfter(finished *Job) bool {
	dead := &job.Status
	switch {
	case dead.Time != finished.Status.Time:
		return dead.Time > finished.Status.Time
	case job.Home == finished.Home:
		return dead.Offset > finished.Status.Offset
	case dead.Is(jobtable.Superseded):
		return false
	case dead.Since != finished.RecordTime:
		return dead.Since > finished.RecordTime
	}
	return dead.Is(jobtable.Replaces) // as a next round does
}

// JobAt returns the job at an offset, without its record. id is the job's id, or "". Errors: kafka.ErrUnknownJob,
// ledger.ErrHistoryPending.
func JobAt(p *ledger.Partition, offset int64, id string) (Job, error) {
	span, err := p.Table.Get(offset)
	if err != nil {
		return Job{}, err
	}
	if span.State != jobtable.Finished && !p.Queue.HasExpired(&span) {
		return Job{TopicPartition: p.TP, Status: span.Cut(offset, offset+1), Home: p}, nil
	}
	if job, ok, err := inHistory(p, offset); ok || err != nil {
		return job, err
	}

	owner, ok, err := p.Topic.Jobs.Owner(id)
	isThisJob := ok && owner.Location == jobtable.Location{Partition: p.TP.Partition, Offset: offset}
	if err != nil || !isThisJob || owner.List != jobtable.AcceptedIDs || !p.Queue.IsInWindow(owner.Time, p.Queue.Now.Wall) {
		return Job{}, cmp.Or(err, p.Queue.UnknownPlace(p.Place(offset)))
	}
	return Job{TopicPartition: p.TP, Status: owner.AcceptedJob(id), Home: p}, nil
}

// WithPartition calls fn with the lock, once the queue has read the record at a place. If fn returns ledger.ErrHistoryPending,
// it is called again when the history has arrived.
func (r *Reader) WithPartition(ctx context.Context, at ledger.Place, fn func(*ledger.Partition) error) error {
	err := r.withPartition(ctx, at, fn)
	if !errors.Is(err, ledger.ErrHistoryPending) {
		return err
	}
	if err := r.queue.AwaitHistory(ctx); err != nil {
		return err
	}
	return r.withPartition(ctx, at, fn)
}

func (r *Reader) withPartition(ctx context.Context, at ledger.Place, fn func(*ledger.Partition) error) error {
	q := r.queue
	if err := q.LockWithin(ctx); err != nil {
		return err
	}
	p := q.Partition(at.TopicPartition)
	if p != nil && at.Offset >= 0 && !p.HasRead(at.Offset) {
		q.UnlockAndSave()
		c := r.BeginCatchUp(ctx, p, TasksOfGet)
		c.goal.End = min(c.goal.End-1, at.Offset) + 1
		if err := c.Finish(ctx); err != nil {
			return err
		}
		if err := q.LockWithin(ctx); err != nil {
			return err
		}
	}
	defer q.UnlockAndSave()
	switch {
	case p == nil || p.IsDeleted || at.Offset < 0:
		return q.UnknownPlace(at)
	case !p.IsUsable():
		return p.Failed()
	}
	return fn(p)
}

// GetUnfinished returns the open job with an id, or else the last dead one, without its record. It never waits for the history.
// Errors: kafka.ErrUnknownJob.
func (r *Reader) GetUnfinished(ctx context.Context, id string) (Job, error) {
	filter := Filter{ID: id}
	filter.NarrowTo(slices.Clone(jobtable.States))
	return r.GetBy(ctx, Query{Filter: filter, NoRecords: true})
}

// getUnlessFinished is like Get without the record, for a caller that treats a finished job as no job. It waits for the history only if
// it finds a dead job, since a later job with that id may have finished.
func (r *Reader) getUnlessFinished(ctx context.Context, id string) (Job, error) {
	if r.queue.IsHistoryPending() {
		if job, err := r.GetUnfinished(ctx, id); err != nil || !job.Status.State.IsDead() {
			return job, err
		}
	}
	return r.GetBy(ctx, Query{ID: id, NoRecords: true})
}

// GetHolder is Get without the record. It does not wait for the history if the job is open, or its id is remembered.
func (r *Reader) GetHolder(ctx context.Context, id string) (Job, error) {
	if r.queue.IsHistoryPending() {
		job, err := r.GetBy(ctx, Query{ID: id, NoRecords: true, NoHistory: true})
		if err == nil && !job.Status.State.IsDead() {
			return job, nil
		}
	}
	return r.GetBy(ctx, Query{ID: id, NoRecords: true})
}

// WithJob calls fn with the lock and with the job that has an id, if that is open or dead. Errors: kafka.ErrUnknownJob.
func (r *Reader) WithJob(ctx context.Context, id string, fn func(*ledger.Partition, jobtable.Job) error) error {
	for isDone := false; ; {
		found, err := r.getUnlessFinished(ctx, id)
		if err != nil {
			return err
		}
		if found.Status.State == jobtable.Accepted {
			return fmt.Errorf("%w: it is finished", r.queue.UnknownID(id))
		}
		err = r.WithPartition(ctx, found.Place(), func(p *ledger.Partition) error {
			job, err := p.Table.GetSingle(found.Status.Offset)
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

// PlaceOf returns where the job with an id is, if that is open or dead. Errors: kafka.ErrUnknownJob.
func (r *Reader) PlaceOf(ctx context.Context, id string) (at ledger.Place, err error) {
	err = r.WithJob(ctx, id, func(p *ledger.Partition, job jobtable.Job) error {
		at = p.Place(job.Offset)
		return nil
	})
	return at, err
}
