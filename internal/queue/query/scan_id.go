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

// maxIDLooks bounds how often scanID looks for an id that is passing from one job to the next.
const maxIDLooks = 10

// errBetweenJobs says that an id's job has just ended, and that the record of its next one is unread.
var errBetweenJobs = errors.New("the id is between two jobs")

// scanID yields the jobs that have an id at one moment.
func (r *Reader) scanID(
	ctx context.Context, query *Query, partitions []*ledger.Partition, locked func([]Job), yield func([]Job, error) bool,
) {
	found, err := r.findID(ctx, query, partitions, locked)
	if err != nil {
		yield(nil, err)
		return
	}
	for i, p := range partitions {
		if len(found[i].jobs) > 0 && !yield(found[i].jobs, nil) {
			return
		}
		if err := p.WrapError(found[i].err); err != nil && !yield(nil, err) {
			return
		}
	}
}

// findID returns a selection for each partition. It looks again if the id is between two jobs, or the history has yet to arrive.
func (r *Reader) findID(ctx context.Context, query *Query, partitions []*ledger.Partition, locked func([]Job)) ([]selection, error) {
	for looks := 1; ; looks++ {
		catchUps := r.catchUpForID(ctx, query.ID, partitions)
		if query.Topic != "" || query.Partition != nil { // a record in another partition may replace the job
			replacements := unreadReplacements{reader: r}
			replacements.readFor(ctx, []string{query.ID})
		}

		found, err := r.selectID(ctx, partitions, query, locked, looks >= maxIDLooks)
		switch {
		case errors.Is(err, errBetweenJobs):
			if copying, isCopy := r.queue.Host.(ledger.CopyingHost); isCopy && copying.CatchUp(ctx) != nil {
				looks = maxIDLooks // the next job is out of reach
			}
		case errors.Is(err, ledger.ErrHistoryPending):
			if err := r.queue.AwaitHistory(ctx); err != nil {
				return nil, err
			}
		default:
			for i := range found {
				found[i].err = cmp.Or(catchUps[i].result(), found[i].err)
			}
			return found, err
		}
	}
}

// catchUpForID reads the records that may have an id. Once an open job with the id is known, the remaining records are its duplicates,
// unless they replace it. From then on, only the partitions that have a replacement are classified to their ends.
func (r *Reader) catchUpForID(ctx context.Context, id string, partitions []*ledger.Partition) []*CatchUp {
	catchUps := make([]*CatchUp, len(partitions))
	for i, p := range partitions {
		catchUps[i] = r.BeginCatchUp(ctx, p, TasksOfGet)
	}
	// All partitions advance together, so that a job near the start of one is not found after the backlog of another.
	for left := slices.Clone(catchUps); len(left) > 0; {
		if isOpen, err := r.HasOpenJob(ctx, id); err != nil || isOpen {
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
			if isOpen, _ := r.HasOpenJob(ctx, id); isOpen {
				c.err = nil
			}
		}
	}
	return catchUps
}

// HasOpenJob reports whether the queue knows an open job with the id.
func (r *Reader) HasOpenJob(ctx context.Context, id string) (bool, error) {
	q := r.queue
	if err := q.LockWithin(ctx); err != nil {
		return false, err
	}
	defer q.Unlock()
	return hasOpenJob(q, id)
}

func hasOpenJob(q *ledger.Queue, id string) (bool, error) {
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

// selection is the jobs with an id in one partition.
type selection struct {
	jobs []Job
	err  error
}

// selectID returns a selection for each partition. It holds the lock for all of them, since an id can move between partitions.
// Errors: errBetweenJobs, unless isLast is set; ledger.ErrHistoryPending.
func (r *Reader) selectID(
	ctx context.Context, partitions []*ledger.Partition, query *Query, locked func([]Job), isLast bool,
) ([]selection, error) {
	q := r.queue
	for _, p := range partitions {
		if err := r.maintainForGet(ctx, p); err != nil {
			return nil, err
		}
	}
	if err := q.LockWithin(ctx); err != nil {
		return nil, err
	}
	defer q.UnlockAndSave()
	if !isLast && r.ids.HasSuccessor(query.ID) {
		if isOpen, err := hasOpenJob(q, query.ID); !isOpen && err == nil {
			return nil, errBetweenJobs
		}
	}

	found := make([]selection, len(partitions))
	for i, p := range partitions {
		found[i].jobs, found[i].err = selectIDIn(p, query, locked)
		if errors.Is(found[i].err, ledger.ErrHistoryPending) {
			return nil, found[i].err
		}
	}
	return found, nil
}

// maintainForGet does the partition's TasksOfGet. It takes the lock for each budget.
func (r *Reader) maintainForGet(ctx context.Context, p *ledger.Partition) error {
	for more := true; more; {
		if err := r.queue.LockWithin(ctx); err != nil {
			return err
		}
		more = !p.IsDeleted && r.round.Maintain(p, TasksOfGet)
		r.queue.UnlockAndSave()
	}
	return nil
}

// selectIDIn returns the partition's jobs with the query's id. It needs the lock.
func selectIDIn(p *ledger.Partition, query *Query, locked func([]Job)) (selected []Job, err error) {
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

// jobsWithID returns the partition's unfinished jobs with the query's id, by offset. It appends the accepted job with that id, unless the
// query gets that job from the history.
func jobsWithID(p *ledger.Partition, query *Query) (jobs []jobtable.Job, err error) {
	q, id := p.Queue, query.ID
	if p.Table.Spans(jobtable.ByOffset)+p.Table.Spans(jobtable.AcceptedIDs) == 0 {
		return nil, nil
	}
	var offsets []int64
	switch {
	case !p.HasDead() || !slices.ContainsFunc(rules.DeadStates, query.Wants): // the search costs more than all the rest
	case query.Offset != nil:
		if 0 <= *query.Offset && *query.Offset < p.Table.Next() {
			offsets = []int64{*query.Offset}
		}
	default:
		if offsets, err = ids.DeadIn(p, id, query.wantsLast); err != nil {
			return nil, err
		}
	}
	owner, found, err := p.Topic.Jobs.Owner(id)
	if err != nil {
		return nil, err
	}
	if found && owner.IsOpen() && owner.Partition == p.TP.Partition {
		offsets = append(offsets, owner.Offset)
	}
	slices.Sort(offsets)

	for _, offset := range slices.Compact(offsets) {
		job, err := currentJob(p, offset)
		if err != nil {
			return nil, err
		}
		if job.ID == id && job.State != jobtable.Finished {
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

// currentJob returns a single job. If the job is scheduled or retrying and its time has come, currentJob ends the wait itself, without
// waiting for maintenance.
func currentJob(p *ledger.Partition, offset int64) (jobtable.Job, error) {
	job, err := p.Table.GetSingle(offset)
	isDue := (job.State == jobtable.Scheduled && !p.Rules().IsEarly(&job)) ||
		(job.State == jobtable.Retrying && job.RetryAt <= p.Steady())
	if err != nil || !isDue {
		return job, err
	}
	if _, err := p.Apply(job, job, rules.Event{Kind: rules.TimeCame}); err != nil {
		return job, err
	}
	return p.Table.GetSingle(offset)
}
