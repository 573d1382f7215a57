package query

import (
	"cmp"
	"context"
	"errors"
	"slices"

	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/queue/ids"
	"github.com/runnelmq/runnel/internal/queue/ledger"
	"github.com/runnelmq/runnel/internal/queue/rules"
	"github.com/runnelmq/runnel/internal/storage/jobtable"
)

// scanID finds the jobs with an id. Once an open one is known, the records that are left are its duplicates, unless
// they replace it. So it classifies only the partitions that have such a record to their ends.
func (r *Reader) scanID(
	ctx context.Context, query *Query, partitions []*ledger.Partition, locked func([]Job), yield func([]Job, error) bool,
) {
	catchUps := make([]*CatchUp, len(partitions))
	for i, p := range partitions {
		catchUps[i] = r.BeginCatchUp(ctx, p, TasksOfGet)
	}
	// All partitions advance together, so that a job near the start of one is not found after the backlog of another.
	for left := slices.Clone(catchUps); len(left) > 0; {
		if isOpen, err := r.HasOpenJob(ctx, query.ID); err != nil || isOpen {
			break // the error comes again below
		}
		for _, c := range left {
			c.advance(ctx)
		}
		left = slices.DeleteFunc(left, func(c *CatchUp) bool { return c.isDone })
	}
	for _, c := range catchUps {
		c.FinishIfReplacing(ctx)
	}
	for _, c := range catchUps {
		// A job that is known stays within reach if there is no room for the rest of the backlog.
		if errors.Is(c.err, errReserve) || errors.Is(c.err, kafka.ErrReadOnly) {
			if isOpen, _ := r.HasOpenJob(ctx, query.ID); isOpen {
				c.err = nil
			}
		}
	}

	for i, p := range partitions {
		jobs, err := r.selectID(ctx, p, query, locked)
		if errors.Is(err, ledger.ErrHistoryPending) {
			if err = r.queue.AwaitHistory(ctx); err == nil {
				jobs, err = r.selectID(ctx, p, query, locked)
			}
		}
		if len(jobs) > 0 && !yield(jobs, nil) {
			return
		}
		if err := p.WrapError(cmp.Or(catchUps[i].result(), err)); err != nil && !yield(nil, err) {
			return
		}
	}
}

// HasOpenJob reports whether the queue knows an open job with the id.
func (r *Reader) HasOpenJob(ctx context.Context, id string) (bool, error) {
	q := r.queue
	if err := q.LockWithin(ctx); err != nil {
		return false, err
	}
	defer q.Unlock()
	for _, t := range q.Topics {
		if t.Jobs == nil {
			continue
		}
		owner, found, err := t.Jobs.Owner(id)
		if err != nil {
			return false, err
		}
		if found && owner.IsOpen() && int(owner.Partition) < len(t.Partitions) {
			p := t.Partitions[owner.Partition]
			if p.IsUsable() {
				return ids.HasOpenJob(p, id, owner.Offset)
			}
		}
	}
	return false, nil
}

// selectID returns the partition's jobs with the query's id.
func (r *Reader) selectID(ctx context.Context, p *ledger.Partition, query *Query, locked func([]Job)) (selected []Job, err error) {
	q := p.Queue
	for more := true; more; {
		if err := q.LockWithin(ctx); err != nil {
			return nil, err
		}
		if more = !p.IsDeleted && r.round.Maintain(p, TasksOfGet); more {
			q.UnlockAndSave()
		}
	}
	defer q.UnlockAndSave()
	if p.IsDeleted || !p.IsUsable() || len(query.ID) > jobtable.MaxID {
		return nil, p.Failed()
	}

	jobs, err := jobsWithID(p, query)
	if errors.Is(err, ledger.ErrHistoryPending) {
		return nil, err
	}
	s := newSelector(p, query)
	for _, job := range jobs {
		selected, _ = s.appendSelected(selected, job, job.Offset, job.End())
	}
	if locked != nil {
		locked(selected)
	}
	return selected, err
}

// jobsWithID returns the partition's unfinished jobs with the query's id by offset, and then the accepted one unless the
// query gets that from the history.
func jobsWithID(p *ledger.Partition, query *Query) (jobs []jobtable.Job, err error) {
	q, id := p.Queue, query.ID
	if p.Table.Spans(jobtable.ByOffset)+p.Table.Spans(jobtable.AcceptedIDs) == 0 {
		return nil, nil
	}
	var locations []jobtable.Location
	if p.HasDead() { // the search costs more than all the rest
		if locations, err = p.Topic.Jobs.DeadWithID(id); err != nil {
			return nil, err
		}
	}
	owner, found, err := p.Topic.Jobs.Owner(id)
	if err != nil {
		return nil, err
	}
	if found && owner.IsOpen() && !slices.Contains(locations, owner.Location) {
		locations = append(locations, owner.Location)
	}
	slices.SortFunc(locations, func(a, b jobtable.Location) int { return cmp.Compare(a.Offset, b.Offset) })

	for _, at := range locations {
		if at.Partition != p.TP.Partition {
			continue
		}
		job, err := currentJob(p, at.Offset)
		if err != nil {
			return nil, err
		}
		if job.State != jobtable.Finished {
			jobs = append(jobs, job)
		}
	}
	isAccepted := found && owner.List == jobtable.AcceptedIDs && owner.Partition == p.TP.Partition
	if !isAccepted || !q.IsInWindow(owner.Time, q.Now.Wall) || !query.Wants(jobtable.Accepted) {
		return jobs, nil
	}
	if query.hasHistory {
		if _, isInHistory, err := inHistory(p, owner.Offset); isInHistory || err != nil {
			return jobs, err
		}
	}
	return append(jobs, owner.AcceptedJob(id)), nil
}

// currentJob returns a single job. It does not wait for maintenance to reach one whose time has come.
func currentJob(p *ledger.Partition, offset int64) (jobtable.Job, error) {
	job, err := p.Table.GetSingle(offset)
	isDue := job.State == jobtable.Scheduled && !p.Rules().IsEarly(&job) ||
		job.State == jobtable.Retrying && job.RetryAt <= p.Steady()
	if err != nil || !isDue {
		return job, err
	}
	if _, err := p.Apply(job, job, rules.Event{Kind: rules.TimeCame}); err != nil {
		return job, err
	}
	return p.Table.GetSingle(offset)
}
