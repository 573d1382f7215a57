package deadletter

import (
	"cmp"
	"context"
	"fmt"

	"github.com/runnelmq/runnel/internal/base/chans"
	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/queue/ledger"
	"github.com/runnelmq/runnel/internal/storage/jobtable"
)

// AwaitCopies waits until the copier has tried to copy those of the jobs that need a copy. If a copy is still missing, it returns the
// reason. It takes the lock.
func (c *Copier) AwaitCopies(ctx context.Context, jobs []ledger.Key) error {
	q := c.queue
	q.Mu.Lock()
	defer q.Mu.Unlock()
	for len(jobs) > 0 {
		p := jobs[0].Partition
		job, err := p.Table.GetSingle(jobs[0].Offset)
		switch {
		case err != nil && !p.IsDeleted:
			return kafka.OutcomeUnknown(err)
		case p.IsDeleted || (job.State != jobtable.CopyPending && job.State != jobtable.CopyFailed):
			jobs = jobs[1:]
		case c.stepDone == nil || job.State == jobtable.CopyFailed:
			return c.whyNoCopy(p)
		default:
			if err := c.awaitStep(ctx); err != nil {
				return kafka.OutcomeUnknown(err)
			}
		}
	}
	return nil
}

func (c *Copier) whyNoCopy(p *ledger.Partition) error {
	err := cmp.Or(c.of(p).failure.Err, p.BlockingError())
	if err == nil && c.queue.Stopped != nil { // alone, that error would say that the acknowledgement has had no effect
		err = kafka.OutcomeUnknown(c.queue.Stopped)
	}
	if err != nil {
		return fmt.Errorf("the dead record has no copy yet: %w", err)
	}
	return nil
}

// CatchUp waits until the copier has had a turn for the records that need a copy now, or ctx has ended. It takes the lock.
func (c *Copier) CatchUp(ctx context.Context) {
	c.queue.Mu.Lock()
	defer c.queue.Mu.Unlock()
	for i := 0; i < 2 && c.stepDone != nil; i++ { // the current step may have begun without them
		_ = c.awaitStep(ctx)
	}
}

// awaitStep releases the lock until the copier has ended its current step.
func (c *Copier) awaitStep(ctx context.Context) error {
	step := c.stepDone
	c.Hurry()
	c.queue.Mu.Unlock()
	defer c.queue.Mu.Lock()
	return chans.Await(ctx, step)
}

// HasUntriedCopies reports whether the copier is at work, and has met no failure. It takes the lock.
func (c *Copier) HasUntriedCopies() bool {
	q := c.queue
	q.Mu.Lock()
	defer q.Mu.Unlock()
	for _, p := range q.Partitions() {
		if p.IsRecovered && p.CopiesOwed() > 0 && c.of(p).failure.Err == nil {
			return c.stepDone != nil
		}
	}
	return false
}
