package query

import (
	"cmp"
	"context"
	"errors"
	"fmt"

	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/queue/ledger"
	"github.com/runnelmq/runnel/internal/queue/records"
	"github.com/runnelmq/runnel/internal/storage/batch"
)

// CatchUp classifies and maintains one partition, until it covers the records that existed when the CatchUp began.
type CatchUp struct {
	reader    *Reader
	partition *ledger.Partition
	tasks     Tasks
	goal      ledger.Goal
	isDone    bool
	err       error
}

// CatchUpTo returns a CatchUp that does TasksOfGet, and classifies up to end. The log must have reached end. It needs the lock.
func (r *Reader) CatchUpTo(p *ledger.Partition, end int64) *CatchUp {
	return &CatchUp{reader: r, partition: p, tasks: TasksOfGet, goal: p.GoalBehindTxns(end)}
}

// BeginCatchUp returns a CatchUp whose goal is the current end of the log, and syncs the log up to that end. An error is kept in the
// CatchUp.
func (r *Reader) BeginCatchUp(ctx context.Context, p *ledger.Partition, tasks Tasks) *CatchUp {
	q := p.Queue
	c := &CatchUp{reader: r, partition: p, tasks: tasks}
	if c.err = q.LockWithin(ctx); c.err != nil {
		c.isDone = true
		return c
	}
	c.isDone = p.IsDeleted || !p.Refresh()
	r.ids.NoteLookup(p)
	bounds := p.Bounds
	c.goal = p.GoalBehindTxns(bounds.End)
	c.err = p.Failure.Err
	q.UnlockAndSave()

	switch {
	case c.isDone || bounds.Durable >= bounds.End:
	case q.IsReadOnly:
		c.goal.End = bounds.Durable
	default:
		c.err = kafka.Certain(q.Clock.Disk.Detach(ctx, func() error { return p.Log.Sync(bounds.End) })) // no job has changed yet
		c.isDone = c.err != nil
	}
	return c
}

// errReserve ends a call that would use up the disk's reserve.
var errReserve = fmt.Errorf("%w: the queue reads its backlog only as workers need it, until there is space again",
	kafka.ErrDiskFull)

// maxReadOnlyKeys bounds the memory of a read-only queue, which cannot store what it classifies.
const maxReadOnlyKeys = 2_000_000

// Step does one budget of the work. It needs the lock.
func (c *CatchUp) Step() {
	p := c.partition
	q := p.Queue
	if c.isDone {
		return
	}
	if p.IsDeleted {
		c.isDone = true
		return
	}

	more := c.reader.round.Maintain(p, c.tasks)
	if !more && p.IsUsable() {
		// A partition that has been reopened meanwhile may have lost its end.
		c.goal.End = min(c.goal.End, max(p.Bounds.Durable, p.Staged))
		if !c.reader.round.MayClassifyAhead(p) {
			if unread, _ := p.FirstUnclassified(); unread < c.goal.End {
				c.isDone = true
				c.err = cmp.Or(q.StoreFailure.Err, errReserve)
				return
			}
		}
		before := p.Changes
		c.goal, more = c.reader.round.Classify(p, c.goal)
		more = more || p.Changes != before // what it has classified may have its tasks
	}

	c.err = p.Failed()
	if q.IsReadOnly && p.Table != nil && p.Topic.Jobs.YoungKeys() > maxReadOnlyKeys {
		c.err = fmt.Errorf("%w: too many jobs have come or become due since the queue last ran", kafka.ErrReadOnly)
	}
	c.isDone = !more || c.err != nil
}

// advance takes the lock and calls Step. It then waits for a commit if too many changes are in memory.
func (c *CatchUp) advance(ctx context.Context) {
	q := c.partition.Queue
	err := q.LockWithin(ctx)
	if err == nil {
		c.Step()
		err = q.UnlockAndFlushIfFull(ctx, c.partition.Topic)
	}
	if err != nil {
		c.isDone = true
		c.err = err
	}
}

// Finish advances to the end, and returns the error. It takes the lock.
func (c *CatchUp) Finish(ctx context.Context) error {
	for !c.isDone {
		c.advance(ctx)
	}
	return c.result()
}

// FinishIfReplacing calls Finish if one of the remaining records may replace a job.
func (c *CatchUp) FinishIfReplacing(ctx context.Context) {
	if c.mayReplace(ctx) {
		_ = c.Finish(ctx) // the caller asks for the result
	}
}

// mayReplace reports whether a record that is left may replace a job. It takes the lock.
func (c *CatchUp) mayReplace(ctx context.Context) bool {
	q := c.partition.Queue
	for !c.isDone {
		if err := q.LockWithin(ctx); err != nil {
			c.err = err
			return false
		}
		isKnown, mayReplace := c.reader.ids.SearchReplacements(c.partition, c.goal.End)
		q.Unlock()
		if isKnown {
			return mayReplace
		}
	}
	return false
}

// searchUnread passes the unread batches below the goal to fn, until that returns false. It classifies nothing. It takes the lock for
// each budget, and fn runs with it.
func (c *CatchUp) searchUnread(ctx context.Context, fn func(batch.Batch) (more bool)) error {
	q := c.partition.Queue
	for next := int64(0); next < c.goal.End; {
		err := q.LockWithin(ctx)
		if err == nil {
			next, err = c.searchStep(next, fn)
			q.Unlock()
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// searchStep does as much of searchUnread as one budget allows, and returns the offset at which to continue.
func (c *CatchUp) searchStep(from int64, fn func(batch.Batch) (more bool)) (int64, error) {
	p := c.partition
	if p.IsDeleted || !p.IsUsable() {
		return c.goal.End, nil
	}
	unread, err := p.FirstUnclassified()
	for from = max(from, unread); from < c.goal.End && p.Queue.HasBudget() && err == nil; {
		var b *records.Batch
		if b, from, err = p.BatchAt(from); err == nil && b != nil && !fn(b.Batch) {
			return c.goal.End, nil
		}
	}
	return from, err
}

// result returns the error of the CatchUp. It returns nil if the topic has been deleted meanwhile, since such a topic simply has no jobs.
func (c *CatchUp) result() error {
	if errors.Is(c.err, kafka.ErrUnknownTopic) {
		return nil
	}
	return c.err
}
