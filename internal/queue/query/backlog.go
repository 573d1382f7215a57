package query

import (
	"bytes"
	"context"
	"time"

	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/queue/ledger"
	"github.com/runnelmq/runnel/internal/storage/batch"
	"github.com/runnelmq/runnel/internal/storage/jobtable"
)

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
				offsets += unreadOffsets(p, p.Bounds.Durable)
			}
		}
	}
	return backlogs, offsets, nil
}

// unreadOffsets returns how many offsets the queue has to read at most to reach end. A rewind leaves some below the table's next one.
func unreadOffsets(p *ledger.Partition, end int64) int64 {
	return max(end-p.Table.Next(), 0) + p.Table.Count(jobtable.Unclassified.Index())
}

const (
	// shortCatchUp is the budget of CatchUpBriefly. It is for some thousand jobs, whatever Limits says.
	shortCatchUp = 4096 * ledger.JobCost
	// maxWholeBacklog is the number of offsets up to which Reader.CatchUp reads all of a backlog.
	maxWholeBacklog = 100_000
	// maxCatchUpTime ends that reading, since records may be large and disks slow.
	maxCatchUpTime = 3 * time.Second
)

// CatchUp is for counts and pages. An unread record with an id may replace a job or be a duplicate, so they are exact only once those
// have been read. But they must not wait for a long backlog. So after CatchUpBriefly, it reads the partitions with such records only if
// at most maxWholeBacklog offsets are left, and for at most maxCatchUpTime. It leaves the caller half of the time until its deadline.
// What stays unread is no error.
func (r *Reader) CatchUp(ctx context.Context) error {
	if more, err := r.CatchUpBriefly(); !more {
		return err
	}
	backlogs, offsets, err := r.beginBacklogs(ctx)
	if offsets > maxWholeBacklog || err != nil {
		return err
	}

	limit := maxCatchUpTime
	if deadline, ok := ctx.Deadline(); ok {
		limit = min(limit, time.Until(deadline)/2)
	}
	ctx, cancel := context.WithTimeout(ctx, limit)
	defer cancel()
	for _, c := range backlogs {
		if c.mayHaveIDs(ctx) {
			_ = c.Finish(ctx)
		}
	}
	return nil
}

// mayHaveIDs reports whether the name of the header of ids occurs in the unread records, as far as they can be read.
func (c *CatchUp) mayHaveIDs(ctx context.Context) (occurs bool) {
	_ = c.searchUnread(ctx, func(b batch.Batch) bool {
		occurs = bytes.Contains(b, []byte(kafka.HeaderJobID))
		return !occurs
	})
	return occurs
}

// CatchUpBriefly is for callers that can wait only some milliseconds. It loads all partitions, and does a bounded amount of the work
// that is due. It reports whether the budget has ended it. It leaves out the records that are not durable.
func (r *Reader) CatchUpBriefly() (more bool, _ error) {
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
	return !q.HasBudget(), nil
}
