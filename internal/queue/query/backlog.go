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

// ReadReplacements reads the durable records of each partition that has an unread replacement. It waits for no transaction, and skips
// what it cannot read.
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

// beginBacklogs returns a CatchUp for each partition that has unread durable records, and the total number of unread offsets.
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

// unreadOffsets returns how many offsets the queue has to read at most to reach end. After a rewind, some of them lie below the table's
// Next.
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

// CatchUp reads as much of the backlog as counts and pages can wait for. An unread record with an id may replace a job or be a duplicate,
// so counts and pages are exact only once such records have been read.
//
// It first calls CatchUpBriefly. Then, if at most maxWholeBacklog offsets are left, it reads the partitions that have records with ids.
// It stops after maxCatchUpTime, or after half of the time until ctx's deadline if that is shorter. Records that stay unread are no
// error.
func (r *Reader) CatchUp(ctx context.Context) error {
	if more, err := r.CatchUpBriefly(); !more {
		return err
	}
	backlogs, offsets, err := r.beginBacklogs(ctx)
	if offsets > maxWholeBacklog || err != nil {
		return err
	}

	ctx, cancel := context.WithTimeout(ctx, TimeToCatchUp(ctx, maxCatchUpTime))
	defer cancel()
	for _, c := range backlogs {
		if c.mayHaveIDs(ctx) {
			_ = c.Finish(ctx)
		}
	}
	return nil
}

// TimeToCatchUp returns limit, or half of the time until ctx's deadline if that is shorter. The other half is for the answer.
func TimeToCatchUp(ctx context.Context, limit time.Duration) time.Duration {
	if deadline, ok := ctx.Deadline(); ok {
		return min(limit, time.Until(deadline)/2)
	}
	return limit
}

// mayHaveIDs reports whether the bytes of kafka.HeaderJobID occur in the unread records, as far as these can be read.
func (c *CatchUp) mayHaveIDs(ctx context.Context) (occurs bool) {
	_ = c.searchUnread(ctx, func(b batch.Batch) bool {
		occurs = bytes.Contains(b, []byte(kafka.HeaderJobID))
		return !occurs
	})
	return occurs
}

// CatchUpBriefly loads all partitions, and does as much of the due work as takes some milliseconds. It reports whether the budget ran out
// first. It leaves out the records that are not durable.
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
