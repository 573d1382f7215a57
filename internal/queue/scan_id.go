package queue

import (
	"cmp"
	"context"
	"errors"
	"slices"

	"github.com/runnelmq/runnel/internal/jobtable"
	"github.com/runnelmq/runnel/internal/kafka"
)

// scanID finds the jobs with an id. Once an open one is known, the records that are left are its duplicates, unless
// they replace it. So it classifies only the partitions that have such a record to their ends.
func (q *Queue) scanID(
	ctx context.Context, query *Query, partitions []*partition, locked func([]Job), yield func([]Job, error) bool,
) {
	catchUps := make([]*catchUp, len(partitions))
	for i, p := range partitions {
		catchUps[i] = p.beginCatchUp(ctx, tasksOfGet)
	}
	// All partitions advance together, so that a job near the start of one is not found after the backlog of another.
	for left := slices.Clone(catchUps); len(left) > 0; {
		if isOpen, err := q.hasOpenJob(ctx, query.ID); err != nil || isOpen {
			break // the error comes again below
		}
		for _, c := range left {
			c.advance(ctx)
		}
		left = slices.DeleteFunc(left, func(c *catchUp) bool { return c.isDone })
	}
	for _, c := range catchUps {
		c.finishIfReplacing(ctx)
	}
	for _, c := range catchUps {
		// A job that is known stays within reach if there is no room for the rest of the backlog.
		if errors.Is(c.err, errReserve) || errors.Is(c.err, kafka.ErrReadOnly) {
			if isOpen, _ := q.hasOpenJob(ctx, query.ID); isOpen {
				c.err = nil
			}
		}
	}

	for i, p := range partitions {
		jobs, err := p.selectID(ctx, query, locked)
		if len(jobs) > 0 && !yield(jobs, nil) {
			return
		}
		if err := partitionError(p, cmp.Or(catchUps[i].result(), err)); err != nil && !yield(nil, err) {
			return
		}
	}
}

// hasOpenJob reports whether the queue knows an open job with the id. It takes mu.
func (q *Queue) hasOpenJob(ctx context.Context, id string) (bool, error) {
	if err := q.lockWithin(ctx); err != nil {
		return false, err
	}
	defer q.unlock()
	for _, t := range q.topics {
		if t.jobs == nil {
			continue
		}
		owner, found, err := t.jobs.Owner(id)
		if err != nil {
			return false, err
		}
		if found && owner.IsOpen() && int(owner.Partition) < len(t.partitions) {
			p := t.partitions[owner.Partition]
			if p.isUsable() {
				return p.hasOpenJob(id, owner.Offset)
			}
		}
	}
	return false, nil
}

// selectID returns the partition's jobs with the query's id. It takes mu.
func (p *partition) selectID(ctx context.Context, query *Query, locked func([]Job)) (selected []Job, err error) {
	q := p.queue
	for more := true; more; {
		if err := q.lockWithin(ctx); err != nil {
			return nil, err
		}
		if more = !p.deleted && p.maintain(tasksOfGet); more {
			q.unlockAndSave()
		}
	}
	defer q.unlockAndSave()
	if p.deleted || !p.isUsable() || len(query.ID) > jobtable.MaxID {
		return nil, p.failed()
	}

	jobs, err := p.jobsWithID(query.ID)
	s := newSelector(p, query)
	for _, job := range jobs {
		selected, _ = s.appendSelected(selected, job, job.Offset, job.End())
	}
	if locked != nil {
		locked(selected)
	}
	return selected, err
}

// jobsWithID returns the partition's unfinished jobs with an id by offset, and then the accepted one unless the history
// has that.
func (p *partition) jobsWithID(id string) (jobs []jobtable.Job, err error) {
	q := p.queue
	if p.table.Spans(jobtable.ByOffset)+p.table.Spans(jobtable.AcceptedIDs) == 0 {
		return nil, nil
	}
	var locations []jobtable.Location
	if p.hasDead() { // the search costs more than all the rest
		if locations, err = p.topic.jobs.DeadWithID(id); err != nil {
			return nil, err
		}
	}
	owner, found, err := p.topic.jobs.Owner(id)
	if err != nil {
		return nil, err
	}
	if found && owner.IsOpen() && !slices.Contains(locations, owner.Location) {
		locations = append(locations, owner.Location)
	}
	slices.SortFunc(locations, func(a, b jobtable.Location) int { return cmp.Compare(a.Offset, b.Offset) })

	for _, at := range locations {
		if at.Partition != p.tp.Partition {
			continue
		}
		job, err := p.currentJob(at.Offset)
		if err != nil {
			return nil, err
		}
		if job.State != jobtable.Finished {
			jobs = append(jobs, job)
		}
	}
	isAccepted := found && owner.List == jobtable.AcceptedIDs && owner.Partition == p.tp.Partition
	if !isAccepted || !q.isInWindow(owner.Time, q.now.wall) {
		return jobs, nil
	}
	_, isInHistory, err := p.inHistory(owner.Offset)
	if !isInHistory && err == nil {
		jobs = append(jobs, owner.AcceptedJob(id))
	}
	return jobs, err
}

// currentJob returns a single job. It does not wait for maintenance to reach one whose time has come.
func (p *partition) currentJob(offset int64) (jobtable.Job, error) {
	job, err := p.table.GetSingle(offset)
	isDue := job.State == jobtable.Scheduled && !p.rules().isEarly(&job) ||
		job.State == jobtable.Retrying && job.RetryAt <= p.steady()
	if err != nil || !isDue {
		return job, err
	}
	if _, err := p.apply(job, job, event{kind: timeCame}); err != nil {
		return job, err
	}
	return p.table.GetSingle(offset)
}
