package stream

import (
	"context"
	"errors"
	"slices"
	"time"

	"github.com/runnelmq/runnel/internal/broker"
	"github.com/runnelmq/runnel/internal/kafka"
)

// armCommitTimer starts the timer for the next automatic commit, unless it is running. The timer saves a loop from reading the
// clock for each record, and ends a long wait for records in time for the commit. It is called when records are delivered; c.mu
// is held.
func (c *consumer) armCommitTimer() {
	if !c.mu.commitArmed && c.autoCommitEnabled() {
		c.mu.commitArmed = true
		c.e.b.Wheel().Schedule(&c.commitTimer, c.c.CommitInterval-time.Since(c.mu.lastCommit))
	}
}

// checkCommitInterval marks the automatic commit as due and wakes the poll, if CommitInterval has passed. commitTimer calls it.
func (c *consumer) checkCommitInterval() {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.mu.commitArmed = false
	switch {
	case c.mu.closed:
	case time.Since(c.mu.lastCommit) < c.c.CommitInterval: // a commit has come in between
		c.armCommitTimer()
	default:
		c.commitDue.Store(true)
		c.waiter.Wake()
	}
}

// noteRead counts the batches from pc.next up to an offset towards an early commit; c.mu is held.
func (c *consumer) noteRead(pc *partitionConsumer, to int64, bytes int) {
	if bound := pc.p.Topic().MaxBacklogBytes(); bound > 0 && c.autoCommitEnabled() {
		pc.earlyCommit.NoteRead(pc.next, to, int64(bytes), bound)
	}
}

// commitEarlyIfDue makes the automatic commit due if the records before the position, which are finished, take up too much of the topic's
// bound; c.mu is held.
func (c *consumer) commitEarlyIfDue(pc *partitionConsumer) {
	if pc.earlyCommit.IsDue(pc.position) {
		c.commitEarly(pc)
	}
}

func (c *consumer) commitEarly(pc *partitionConsumer) {
	pc.earlyCommit.NoteCommit(pc.position)
	c.mu.lastCommit = time.Time{}
	c.commitDue.Store(true)
	c.waiter.Wake()
}

// commitBetweenRecords makes the automatic commit between two records that Records has fetched together.
func (c *consumer) commitBetweenRecords(ctx context.Context) {
	if !c.polling.TryLock() {
		return // the next record tries again
	}
	defer c.endPoll()
	if err := c.maybeAutoCommit(ctx); err != nil && !loopEnds(ctx, err) {
		c.e.o.Logger.Warn("automatic commit failed; will retry at a later poll", "group", c.c.Group, "error", err)
	}
}

// commitResetPositions commits the positions that the reset policy gives all new partitions, before any record is delivered, and even if
// nothing was read. Otherwise, if this member failed, the next owner could start later and skip the records in between.
func (c *consumer) commitResetPositions(ctx context.Context) {
	if !c.commitsResets() {
		return
	}
	if c.hasUnstarted.Load() {
		c.hasUnstarted.Store(false)
		c.initStartPositions()
	}
	if !c.resetUncommitted.Load() {
		return
	}
	c.resetUncommitted.Store(false)
	if err := c.autoCommit(ctx); err != nil {
		c.resetUncommitted.Store(c.forProcess) // the consumer of Process makes no other commit that would cover them
		if !loopEnds(ctx, err) {
			c.e.o.Logger.Warn("cannot commit reset offsets; will retry", "group", c.c.Group, "error", err)
		}
	}
}

func (c *consumer) autoCommitEnabled() bool { return c.c.Group != "" && !c.c.ManualCommit }

// commitsResets reports whether the consumer commits the positions that the reset policy has chosen.
func (c *consumer) commitsResets() bool { return c.autoCommitEnabled() || c.forProcess }

// autoCommit commits the positions that are above the committed offsets, if automatic commits are enabled. Automatic
// commits run one at a time and never move an offset back. For Process they cover only the offsets in resetTo.
func (c *consumer) autoCommit(ctx context.Context) error {
	if !c.commitsResets() || (c.forProcess && !c.hasUncommittedReset()) {
		return nil
	}
	cs, err := c.commitAdvancedPositions(ctx)
	c.interceptAutoCommit(c.takeUnreportedCommit())
	if err == nil && !c.forProcess {
		c.interceptAutoCommit(cs)
	}
	return err
}

// interceptAutoCommit calls OnCommit for an automatic commit, on the goroutine that is polling or replacing the assignment.
func (c *consumer) interceptAutoCommit(cs []broker.Commit) {
	if len(c.c.Interceptors) > 0 && len(cs) > 0 {
		c.commitQueue.callbacks.Settle() // OnCommit is called for earlier commits first
		defer c.inInterceptor.Set()()
		c.interceptCommit(cs)
	}
}

// commitPastMarkers marks the positions that have moved past markers or aborted records, so that the idle poll commits them in
// its next step. Otherwise, once retention removed those records, the next run of Process would find its offset out of range.
// This is safe because Process has either committed all earlier input, or has moved the position back to it.
func (c *consumer) commitPastMarkers() {
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, pc := range c.mu.partitions {
		if pc.position > pc.covered {
			pc.covered = pc.position
			c.noteReset(pc)
		}
	}
}

// retriesReset reports whether one of these partitions has a reset position that is not committed yet. If so, it makes the next
// poll retry that commit.
func (c *consumer) retriesReset(partitions Offsets) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	for tp := range partitions {
		if pc := c.mu.byTP[tp]; pc != nil && pc.resetTo >= 0 {
			c.resetUncommitted.Store(true)
			return true
		}
	}
	return false
}

func (c *consumer) hasUncommittedReset() bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return slices.ContainsFunc(c.mu.partitions, func(pc *partitionConsumer) bool { return pc.resetTo >= 0 })
}

// commitAdvancedPositions performs the automatic commit and returns its offsets.
func (c *consumer) commitAdvancedPositions(ctx context.Context) ([]broker.Commit, error) {
	if err := c.autoCommitting.LockWithin(ctx); err != nil {
		return nil, err
	}
	defer c.autoCommitting.Unlock()
	end, err := c.commitQueue.beginSync(ctx, true) // earlier commits determine the committed offsets
	if err != nil {
		return nil, err
	}
	defer end()
	taken, err := c.takePositions()
	if err != nil {
		return nil, err
	}
	return c.commitTaken(ctx, taken)
}

// takenPositions is what an automatic commit may commit.
type takenPositions struct {
	id      committer
	offsets []broker.Commit
	of      []*partitionConsumer // for each offset
}

// takePositions begins an automatic commit.
func (c *consumer) takePositions() (taken takenPositions, _ error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.mu.lastCommit = time.Now()
	taken.id = c.committer()
	for _, pc := range c.mu.partitions {
		if pc.pinned && c.mu.revokingIdle { // the loop body may still seek back
			continue
		}
		o, ok, err := c.finishedOffset(pc)
		if err := c.skipOrFail(pc, err); err != nil {
			return taken, err
		}
		if ok {
			pc.earlyCommit.NoteCommit(o.Offset)
			taken.offsets, taken.of = append(taken.offsets, o), append(taken.of, pc)
		}
	}
	return taken, nil
}

// skipOrFail returns err if it should fail the whole automatic commit. Any other error only leaves out the partition.
func (c *consumer) skipOrFail(pc *partitionConsumer, err error) error {
	if err == nil || isTransient(err) || errors.Is(err, kafka.ErrClosed) {
		return err
	}
	c.logSkippedCommit(pc.tp, err)
	return nil
}

// advancedAmong returns the taken offsets that are above the committed ones.
func (c *consumer) advancedAmong(taken takenPositions) (cs []broker.Commit, _ error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for i, o := range taken.offsets {
		pc := taken.of[i]
		due, err := c.isAboveCommitted(pc, o.Offset)
		if err := c.skipOrFail(pc, err); err != nil {
			return nil, err
		}
		if due {
			cs = append(cs, o)
		}
	}
	return cs, nil
}

// commitTaken ends an automatic commit, and returns its offsets. All earlier commits have ended.
func (c *consumer) commitTaken(ctx context.Context, taken takenPositions) ([]broker.Commit, error) {
	cs, err := c.advancedAmong(taken)
	if err != nil {
		return nil, err
	}
	// A partition that cannot be synced does not block the commit of the others. Reading it reports the error.
	good := cs[:0]
	for i, err := range broker.PrepareLogs(ctx, cs) {
		o := cs[i]
		if err == nil {
			good = append(good, o)
			continue
		}
		if ctx.Err() != nil || errors.Is(err, kafka.ErrClosed) {
			return nil, err
		}
		c.logSkippedCommit(o.Partition.TopicPartition(), err)
	}
	if len(good) == 0 {
		return nil, nil
	}
	return good, c.sendCommit(ctx, taken.id, good)
}

// logSkippedCommit logs that an automatic commit omits a partition. Reading the partition reports the error.
func (c *consumer) logSkippedCommit(tp TopicPartition, err error) {
	c.e.o.Logger.Warn("automatic commit skipped a partition", "group", c.c.Group, "partition", tp, "error", err)
}

// needsAutoCommit reports whether an automatic commit would advance the offset of pc, or cannot tell; c.mu is held.
func (c *consumer) needsAutoCommit(pc *partitionConsumer) bool {
	o, due, err := c.finishedOffset(pc)
	if due {
		due, err = c.isAboveCommitted(pc, o.Offset)
	}
	return due || err != nil
}

// finishedOffset returns the offset for an automatic commit of pc, if it has one; c.mu is held.
func (c *consumer) finishedOffset(pc *partitionConsumer) (o broker.Commit, ok bool, err error) {
	if pc.position < 0 || pc.p.Topic().Deleted() {
		return o, false, nil
	}
	if c.forProcess && (pc.resetTo < 0 || pc.processing >= 0) { // a running transaction may commit a later offset at any moment
		return o, false, nil
	}
	if err := c.refreshLogHandle(pc); err != nil {
		return o, false, err
	}
	o = broker.Commit{Partition: pc.p, Offset: pc.position, LeaderEpoch: pc.epoch, Log: pc.handle}
	if pc.processing >= 0 {
		o.Offset = min(o.Offset, pc.processing)
		pc.committed = unknownOffset // a transaction may have committed those records
	}
	if c.forProcess {
		o.Offset, o.LeaderEpoch = min(o.Offset, pc.resetTo), -1
		pc.committed = unknownOffset // transactions change it without the consumer
	}
	return o, true, nil
}

// isAboveCommitted reports whether an automatic commit of the offset would advance that of pc; c.mu is held.
func (c *consumer) isAboveCommitted(pc *partitionConsumer, offset int64) (bool, error) {
	if pc.committed == unknownOffset {
		if c.e.b.Transactions.WatchPendingOffset(c.c.Group, pc.p, c.waiter) != "" {
			return false, nil // the committed offset is unknown until the transaction ends
		}
		at, ok, err := c.e.b.Offsets.CommittedOffset(c.c.Group, pc.p)
		if err != nil {
			return false, err
		}
		pc.committed = kafka.NoOffset
		if ok {
			pc.committed = at.Offset
		}
	}
	least := pc.committed
	if c.c.Reset == ResetEarliest {
		least = max(least, 0) // no need to commit 0: the next owner starts there anyway
	}
	if offset <= least {
		pc.resetTo = -1
		return false, nil
	}
	_, end, _, err := pc.p.Bounds()
	return err == nil && offset <= end, err
}
