package stream

import (
	"context"
	"errors"
	"time"

	"github.com/runnelmq/runnel/internal/base/chans"
	"github.com/runnelmq/runnel/internal/base/hidden"
	"github.com/runnelmq/runnel/internal/broker"
	"github.com/runnelmq/runnel/internal/client"
	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/storage/vfs"
)

// The commit at each CommitInterval does not hold up delivery. A poll takes its offsets and its place among the other commits, and another
// goroutine waits for the disk. A later poll reports the result, so that a program without other commits gets OnCommit on its
// polling goroutine. If another commit comes first, that one calls OnCommit for both.

// backgroundCommit is the state of those commits.
type backgroundCommit struct {
	ended      chan struct{}   // nil while none is running
	wakesPoll  bool            // the poll has not waited for the running one
	unreported []broker.Commit // committed, but not passed to OnCommit yet
	err        error           // not returned by a poll yet
}

// maybeAutoCommit begins to commit what earlier polls delivered, if CommitInterval has passed and the last such commit has ended.
// c.polling is held.
func (c *consumer) maybeAutoCommit(ctx context.Context) error {
	if !c.autoCommitEnabled() { // avoids reading the clock
		return nil
	}
	c.commitDue.Store(false)
	c.mu.Lock()
	b := c.mu.background
	due := time.Since(c.mu.lastCommit) >= c.c.CommitInterval
	c.mu.Unlock()
	if b.ended != nil || (!due && b.unreported == nil && b.err == nil) {
		return nil
	}
	if err := c.reportBackgroundCommit(); err != nil || !due || !c.autoCommitting.TryLock() {
		return err
	}

	taken, err := c.takePositions()
	if err != nil || len(taken.offsets) == 0 {
		c.autoCommitting.Unlock()
		return c.dropTemporary(err)
	}
	ended := c.commitInBackground(taken)
	// Storage in memory answers at once, unless a test has stalled it. Waiting for it gives tests the same result in each run.
	if !vfs.IsDisk(hidden.Of(&c.e.o).FS) {
		c.e.b.Disk().AwaitUnlessSilent(ctx, ended, 0)
	}
	c.mu.Lock()
	isRunning := c.mu.background.ended != nil
	c.mu.background.wakesPoll = isRunning
	c.mu.Unlock()
	if isRunning {
		return nil
	}
	return c.reportBackgroundCommit()
}

// commitInBackground commits the positions after all earlier commits, and then unlocks c.autoCommitting and closes ended.
func (c *consumer) commitInBackground(taken takenPositions) (ended chan struct{}) {
	ended = make(chan struct{})
	earlier, end := c.commitQueue.register(true)
	c.mu.Lock()
	c.mu.background.ended = ended
	c.mu.Unlock()
	c.e.backgroundCommits.Store(ended, c.c.Group)
	go func() {
		defer close(ended)
		defer c.e.backgroundCommits.Delete(ended)
		for _, commit := range earlier {
			<-commit
		}
		cs, err := c.commitTaken(context.Background(), taken)
		if err != nil || len(c.c.Interceptors) == 0 {
			cs = nil
		}
		err = c.dropTemporary(err)

		c.mu.Lock()
		defer c.mu.Unlock()
		if c.mu.background.wakesPoll {
			c.commitDue.Store(true)
			c.waiter.Wake()
		}
		c.mu.background = backgroundCommit{unreported: cs, err: err}
		end()
		c.autoCommitting.Unlock()
	}()
	return ended
}

// dropTemporary returns the error of an automatic commit, or logs it and returns nil if it is temporary. The engine has reported
// such an error, and the next commit covers these offsets.
func (c *consumer) dropTemporary(err error) error {
	if errors.Is(err, kafka.ErrMetaFailed) || errors.Is(err, kafka.ErrPartitionFailed) || client.IsCommitRejected(err) {
		c.e.o.Logger.Warn("automatic commit failed; will retry at a later poll", "group", c.c.Group, "error", err)
		return nil
	}
	return err
}

// reportBackgroundCommit calls OnCommit for the last commit, or returns its error, once. c.polling is held.
func (c *consumer) reportBackgroundCommit() error {
	c.interceptAutoCommit(c.takeUnreportedCommit())
	c.mu.Lock()
	defer c.mu.Unlock()
	err := c.mu.background.err
	c.mu.background.err = nil
	return err
}

// takeUnreportedCommit returns the offsets that the caller must pass to OnCommit before those of any later commit.
func (c *consumer) takeUnreportedCommit() []broker.Commit {
	c.mu.Lock()
	defer c.mu.Unlock()
	cs := c.mu.background.unreported
	c.mu.background.unreported = nil
	return cs
}

// awaitBackgroundCommit waits for the commit that is running, if there is one.
func (c *consumer) awaitBackgroundCommit(ctx context.Context) error {
	c.mu.Lock()
	ended := c.mu.background.ended
	c.mu.Unlock()
	if ended == nil {
		return nil
	}
	return chans.Await(ctx, ended)
}
