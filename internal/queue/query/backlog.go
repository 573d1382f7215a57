package query

import (
	"context"

	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/queue/ledger"
)

// An unread record may end a job that the queue has read, by replacing it, or be no job at all, as a duplicate. So a call that shows
// jobs before it has read the whole backlog has to read that much of it first. Otherwise it would show one id as several jobs.

// ReadReplacements reads the durable records of each partition that has an unread replacement. It waits for no transaction, and passes
// over what it cannot read.
func (r *Reader) ReadReplacements(ctx context.Context) error {
	backlogs, _, err := r.beginBacklogs(ctx)
	if err != nil {
		return err
	}
	for _, c := range backlogs {
		c.FinishIfReplacing(ctx)
	}
	return kafka.ContextError(ctx)
}

// beginBacklogs returns a catching up for each partition that has durable records to read, and the number of their offsets.
func (r *Reader) beginBacklogs(ctx context.Context) (backlogs []*CatchUp, offsets int64, _ error) {
	q := r.queue
	if err := q.LockWithin(ctx); err != nil {
		return nil, 0, err
	}
	defer q.UnlockAndSave()
	for _, t := range q.Topics {
		for _, p := range q.UsedPartitions(t) {
			if !p.IsUsable() {
				continue
			}
			r.ids.NoteLookup(p)
			if !p.HasRead(p.Bounds.Durable - 1) {
				backlogs = append(backlogs, r.CatchUpTo(p, p.Bounds.Durable))
				offsets += max(p.Bounds.Durable-p.Table.Next(), 0)
			}
		}
	}
	return backlogs, offsets, nil
}

const (
	// shortCatchUp is the budget of the first step of Reader.CatchUp. It is for some thousand jobs, whatever Limits says.
	shortCatchUp = 4096 * ledger.JobCost
	// maxWholeBacklog is the number of offsets up to which Reader.CatchUp reads all of a backlog with ids. That takes seconds.
	maxWholeBacklog = 100_000
)

// CatchUp is for counts and pages, which must not wait for a long backlog. It loads all partitions, and does a bounded amount of the
// work that is due. If the queue has ids, it goes on to read the whole backlog, or of a very long one the replacements. It leaves out
// the records that are not durable.
func (r *Reader) CatchUp(ctx context.Context) error {
	mayHaveUnreadIDs, err := r.catchUpBriefly()
	if !mayHaveUnreadIDs {
		return err
	}
	backlogs, offsets, err := r.beginBacklogs(ctx)
	for _, c := range backlogs {
		if offsets <= maxWholeBacklog {
			_ = c.Finish(ctx) // what cannot be read counts as ready
		} else {
			c.FinishIfReplacing(ctx)
		}
	}
	return err
}

// catchUpBriefly does the work of shortCatchUp. It reports whether that was too little, in a queue that has ids.
func (r *Reader) catchUpBriefly() (mayHaveUnreadIDs bool, _ error) {
	q := r.queue
	if err := q.Lock(); err != nil {
		return false, err
	}
	defer q.UnlockAndSave()
	q.SetBudget(shortCatchUp)
	for _, p := range q.Partitions() {
		if !p.IsUsable() {
			continue
		}
		r.ids.NoteLookup(p)
		c := CatchUp{reader: r, partition: p, tasks: AllTasks, goal: p.GoalBehindTxns(p.Bounds.End)}
		for !c.isDone && q.HasBudget() {
			c.Step()
		}
	}
	return !q.HasBudget() && r.ids.HasMetID(), nil
}
