package queue

import (
	"cmp"
	"context"
	"errors"
	"fmt"

	"github.com/runnelmq/runnel/internal/kafka"
)

// A call of Jobs covers every job whose produce or commit had returned. So it first has the queue do the work that the
// budget has put off. That changes no result, and the lock is released after each budget.

// lockWithin is lock, unless ctx has ended.
func (q *Queue) lockWithin(ctx context.Context) error {
	if err := kafka.ContextError(ctx); err != nil {
		return err
	}
	return q.lock()
}

// unlockAndSave is unlock for a call that may have changed jobs on its way. A round stores them, and finds those that
// are ready now.
func (q *Queue) unlockAndSave() {
	if q.hasUnsaved() && !q.readOnly {
		q.commitWithin(commitDelay)
	}
	q.unlock()
}

// catchUp brings one partition up to the moment at which it began.
type catchUp struct {
	partition *partition
	tasks     taskSet
	goal      goal
	isDone    bool
	err       error
}

// beginCatchUp notes how far the log reaches, and makes that durable. It takes mu.
func (p *partition) beginCatchUp(ctx context.Context, tasks taskSet) *catchUp {
	q := p.queue
	c := &catchUp{partition: p, tasks: tasks}
	if c.err = q.lockWithin(ctx); c.err != nil {
		c.isDone = true
		return c
	}
	c.isDone = p.deleted || !p.refresh()
	bounds := p.bounds
	c.goal = p.goalBehindTxns(bounds.End)
	c.err = p.failure.err
	q.unlockAndSave()

	switch {
	case c.isDone || bounds.Durable >= bounds.End:
	case q.readOnly:
		c.goal.end = bounds.Durable
	default:
		c.err = p.log.Sync(bounds.End)
		c.isDone = c.err != nil
	}
	return c
}

// goalBehindTxns returns the goal for an offset that the log has reached.
func (p *partition) goalBehindTxns(end int64) goal {
	g := goal{end: end, passesTxns: true}
	if p.bounds.Stable < end {
		g.openTxns = p.log.OpenTxns()
	}
	return g
}

// errReserve ends a call that would use up the disk's reserve.
var errReserve = fmt.Errorf("%w: the queue reads its backlog only as workers need it, until there is space again",
	kafka.ErrDiskFull)

// maxReadOnlyKeys bounds the memory of a read-only queue, which cannot store what it classifies.
const maxReadOnlyKeys = 2_000_000

// step does one budget of the work. mu is held.
func (c *catchUp) step() {
	p := c.partition
	q := p.queue
	if c.isDone {
		return
	}
	if p.deleted {
		c.isDone = true
		return
	}

	more := p.maintain(c.tasks)
	if !more && p.isUsable() {
		// A partition that has been reopened meanwhile may have lost its end.
		c.goal.end = min(c.goal.end, max(p.bounds.Durable, p.staged))
		if !p.mayClassifyAhead() {
			if unread, _ := p.firstUnclassified(); unread < c.goal.end {
				c.isDone = true
				c.err = cmp.Or(q.storeFailure.err, errReserve)
				return
			}
		}
		before := p.changes
		more = p.classify(&c.goal) || p.changes != before // what it has classified may have its tasks
	}

	c.err = p.failed()
	if q.readOnly && p.table != nil && p.topic.jobs.YoungKeys() > maxReadOnlyKeys {
		c.err = fmt.Errorf("%w: too many jobs have come or become due since the queue last ran", kafka.ErrReadOnly)
	}
	c.isDone = !more || c.err != nil
}

// advance is step with the lock. It waits for the store if too much is in memory.
func (c *catchUp) advance(ctx context.Context) {
	q := c.partition.queue
	err := q.lockWithin(ctx)
	if err == nil {
		c.step()
		err = q.unlockAndBound(ctx, c.partition.topic)
	}
	if err != nil {
		c.isDone = true
		c.err = err
	}
}

// finish advances to the end, and returns the error.
func (c *catchUp) finish(ctx context.Context) error {
	for !c.isDone {
		c.advance(ctx)
	}
	return c.result()
}

// result returns the error, except that of a topic that has been deleted meanwhile: it has no jobs.
func (c *catchUp) result() error {
	if errors.Is(c.err, kafka.ErrUnknownTopic) {
		return nil
	}
	return c.err
}

// unlockAndBound is unlockAndSave for a call that changes many jobs of a topic. It keeps pace with the store.
func (q *Queue) unlockAndBound(ctx context.Context, t *topic) error {
	isFull := t.jobs != nil && t.jobs.IsFull() && !q.readOnly
	q.unlockAndSave()
	if !isFull {
		return nil
	}
	return kafka.Certain(q.Flush(ctx))
}

// shortCatchUp is the budget of CatchUp. It is for some thousand jobs, whatever Limits says.
const shortCatchUp = 4096 * jobCost

// CatchUp is for callers that can wait only some milliseconds. It loads all partitions, and does a bounded amount of the
// work that is due. It leaves out the records that are not durable.
func (q *Queue) CatchUp() error {
	if err := q.lock(); err != nil {
		return err
	}
	defer q.unlockAndSave()
	q.budget = shortCatchUp
	for _, p := range q.partitions() {
		if !p.isUsable() {
			continue
		}
		c := catchUp{partition: p, tasks: allTasks, goal: p.goalBehindTxns(p.bounds.End)}
		for !c.isDone && q.hasBudget() {
			c.step()
		}
	}
	return nil
}
