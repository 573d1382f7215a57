package stream

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/runnelmq/runnel/group"
	"github.com/runnelmq/runnel/internal/broker"
	"github.com/runnelmq/runnel/internal/kafka"
)

// maybeAutoCommit commits what earlier polls delivered, if CommitInterval has passed. After a storage failure a later
// poll retries.
func (c *consumer) maybeAutoCommit(ctx context.Context) error {
	if !c.autoCommitEnabled() { // avoids reading the clock
		return nil
	}
	c.mu.Lock()
	due := time.Since(c.mu.lastCommit) >= c.c.CommitInterval
	c.mu.Unlock()
	if !due {
		return nil
	}
	err := c.autoCommit(ctx)
	if errors.Is(err, kafka.ErrMetaFailed) || errors.Is(err, kafka.ErrPartitionFailed) || isCommitRejected(err) {
		// Keep reading: the error is temporary, the engine has reported it, and the next commit covers these offsets.
		c.e.o.Logger.Warn("automatic commit failed; will retry at a later poll", "group", c.c.Group, "error", err)
		return nil
	}
	return err
}

// commitResetPositions commits positions set by ResetLatest before any record is delivered, even if nothing was read.
// Otherwise, if this member failed, the next owner would start at a later log end and skip the records in between.
func (c *consumer) commitResetPositions(ctx context.Context) {
	if !c.autoCommitEnabled() || !c.resetUncommitted.Load() {
		return
	}
	c.resetUncommitted.Store(false)
	if err := c.autoCommit(ctx); err != nil {
		c.e.o.Logger.Warn("cannot commit reset offsets; will retry with the next automatic commit", "group", c.c.Group,
			"error", err)
	}
}

func (c *consumer) autoCommitEnabled() bool { return c.c.Group != "" && !c.c.ManualCommit }

// autoCommit commits the positions that are above the committed offsets, if automatic commits are enabled. Automatic
// commits run one at a time and never move an offset back.
func (c *consumer) autoCommit(ctx context.Context) error {
	if !c.autoCommitEnabled() {
		return nil
	}
	cs, err := c.commitAdvancedPositions(ctx)
	if err == nil && len(c.c.Interceptors) > 0 {
		// This goroutine is polling or replacing the assignment.
		defer c.interceptorGoroutine.Store(c.interceptorGoroutine.Swap(goroutineID()))
		c.interceptCommit(cs)
	}
	return err
}

// commitAdvancedPositions performs the automatic commit and returns its offsets.
func (c *consumer) commitAdvancedPositions(ctx context.Context) ([]broker.Commit, error) {
	select {
	case c.autoCommitting <- struct{}{}:
		defer func() { <-c.autoCommitting }()
	case <-ctx.Done():
		return nil, kafka.ContextError(ctx)
	}
	end, err := c.commitQueue.beginSync(ctx, true) // earlier commits determine the committed offsets
	if err != nil {
		return nil, err
	}
	defer end()
	c.mu.Lock()
	c.mu.lastCommit = time.Now()
	id := c.committer()
	var cs []broker.Commit
	for _, pc := range c.mu.partitions {
		if pc.pinned && c.mu.releasing { // the loop body may still seek back
			continue
		}
		o, due, err := c.autoCommitOffset(pc)
		if isTransient(err) || errors.Is(err, kafka.ErrClosed) {
			c.mu.Unlock()
			return nil, err
		}
		if err != nil {
			c.logSkippedCommit(pc.tp, err)
		} else if due {
			cs = append(cs, o)
		}
	}
	c.mu.Unlock()
	// A partition that cannot be synced does not block the commit of the others. Reading it reports the error.
	good := cs[:0]
	for i, err := range broker.WaitDurable(ctx, cs) {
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
	return good, c.sendCommit(ctx, id, good)
}

// logSkippedCommit logs that an automatic commit omits a partition. Reading the partition reports the error.
func (c *consumer) logSkippedCommit(tp TopicPartition, err error) {
	c.e.o.Logger.Warn("automatic commit skipped a partition", "group", c.c.Group, "partition", tp, "error", err)
}

// autoCommitOffset returns the offset for an automatic commit of pc, and whether one is due; c.mu is held.
func (c *consumer) autoCommitOffset(pc *partitionConsumer) (o broker.Commit, due bool, err error) {
	if pc.position < 0 || pc.p.Topic().Deleted() {
		return o, false, nil
	}
	if err := c.refreshLogHandle(pc); err != nil {
		return o, false, err
	}
	o = broker.Commit{Partition: pc.p, Offset: pc.position, LeaderEpoch: pc.epoch, Log: pc.handle}
	if pc.processing >= 0 {
		o.Offset = min(o.Offset, pc.processing)
	}
	if pc.committed == unknownOffset {
		if c.e.b.PendingOffsetTxn(c.c.Group, pc.p) != "" {
			return o, false, nil // the committed offset is unknown until the transaction ends
		}
		at, ok, err := c.e.b.CommittedOffset(c.c.Group, pc.p)
		if err != nil {
			return o, false, err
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
	if o.Offset <= least {
		return o, false, nil
	}
	_, end, _, err := pc.p.Bounds()
	return o, o.Offset <= end, err
}

// commitSync commits cs after all earlier asynchronous commits. id is the consumer's identity when cs was collected.
func (c *consumer) commitSync(ctx context.Context, id committer, cs []broker.Commit) error {
	end, err := c.commitQueue.beginSync(ctx, false)
	if err != nil {
		return err
	}
	err = c.sendCommit(ctx, id, cs)
	end()
	if err == nil {
		c.interceptCommit(cs)
	}
	return err
}

// committer is the identity under which offsets are committed.
type committer struct {
	group.Identity
	notMember bool // the consumer subscribes in a group but is not a member
}

// committer returns the consumer's current identity; c.mu is held.
func (c *consumer) committer() committer {
	return committer{c.identity(), c.needsMembership() && c.mu.member.id == ""}
}

// sendCommit sends a commit to the broker and caches the committed offsets.
func (c *consumer) sendCommit(ctx context.Context, id committer, cs []broker.Commit) error {
	if c.c.Group == "" {
		return fmt.Errorf("%w: the consumer has no Group", kafka.ErrInvalidGroup)
	}
	if err := ctx.Err(); err != nil {
		return err
	}
	if id.notMember { // even if cs is empty: an evicted member has lost its positions
		return fmt.Errorf("%w: the consumer is not currently a member of group %s",
			kafka.ErrUnknownMember, kafka.Printable(c.c.Group))
	}
	if len(cs) == 0 {
		return nil
	}
	err := c.e.b.CommitOffsets(ctx, id.Identity, cs)
	if errors.Is(err, kafka.ErrIllegalGeneration) { // releaseIdle may have overtaken this commit
		if rest := c.withoutReleased(cs); len(rest) < len(cs) {
			return c.sendCommit(ctx, id, rest)
		}
	}
	if err == nil {
		c.e.pollTimeouts.onCommit(c.c.Group, cs)
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	if isCommitRejected(err) && c.mu.closed {
		return kafka.ErrClosed // it has left the group meanwhile
	}
	if errors.Is(err, kafka.ErrFenced) && c.mu.member.id != id.MemberID && c.mu.member.fatal == nil {
		// The consumer fenced itself by rejoining under a new member id.
		return fmt.Errorf("%w: %s", kafka.ErrUnknownMember, kafka.Printable(id.MemberID))
	}
	if err != nil && !errors.Is(err, kafka.ErrOutcomeUnknown) {
		return err
	}
	for _, o := range cs {
		if pc := c.mu.byTP[o.Partition.TopicPartition()]; pc != nil && pc.p == o.Partition {
			pc.committed = o.Offset
			if err != nil {
				pc.committed = unknownOffset
			}
		}
	}
	return err
}

func (c *consumer) Commit(ctx context.Context) error {
	id, cs, err := c.positionCommits()
	if err != nil {
		return err
	}
	return c.commitSync(ctx, id, cs)
}

// positionCommits returns the identity and the offsets for Commit.
func (c *consumer) positionCommits() (id committer, cs []broker.Commit, err error) {
	if err := c.lockIfOpen(); err != nil {
		return id, nil, err
	}
	defer c.mu.Unlock()
	for _, pc := range c.mu.partitions {
		if pc.position < 0 || pc.p.Topic().Deleted() {
			continue
		}
		if err := c.refreshLogHandle(pc); err != nil {
			return id, nil, err
		}
		cs = append(cs, broker.Commit{Partition: pc.p, Offset: pc.position, LeaderEpoch: pc.epoch, Log: pc.handle})
	}
	return c.committer(), cs, nil
}

func (c *consumer) CommitRecords(ctx context.Context, rs ...Record) error {
	o := Offsets{}
	for i := range rs {
		r := &rs[i]
		tp := TopicPartition{Topic: r.Topic, Partition: r.Partition}
		if c.isLost(r) {
			return fmt.Errorf("%s: %w: the partition failed and lost the record at offset %d",
				tp, kafka.ErrOffsetOutOfRange, r.Offset)
		}
		if at, ok := o[tp]; !ok || r.Offset+1 > at.Offset {
			o[tp] = OffsetMetadata{Offset: r.Offset + 1, LeaderEpoch: r.LeaderEpoch}
		}
	}
	return c.CommitOffsets(ctx, o)
}

// isLost reports whether this consumer delivered r and the partition has lost it since.
func (c *consumer) isLost(r *Record) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	pc := c.mu.byTP[TopicPartition{Topic: r.Topic, Partition: r.Partition}]
	if pc == nil || pc.position < 0 || c.refreshLogHandle(pc) != nil {
		return false // the commit reports any error
	}
	return r.Offset >= pc.lost.from && r.Offset < pc.lost.to && r.LeaderEpoch < pc.handle.Epoch()
}

func (c *consumer) CommitOffsets(ctx context.Context, o Offsets) error {
	id, cs, err := c.commitsOf(o)
	if err != nil {
		return err
	}
	return c.commitSync(ctx, id, cs)
}

// commitsOf returns the identity and the offsets for CommitOffsets. A member may commit only its assigned partitions:
// the offset of a revoked one belongs to the next owner.
func (c *consumer) commitsOf(o Offsets) (id committer, cs []broker.Commit, err error) {
	if err := c.lockIfOpen(); err != nil {
		return id, nil, err
	}
	defer c.mu.Unlock()
	id = c.committer()
	cs = make([]broker.Commit, 0, len(o))
	for tp, at := range o {
		p, err := c.e.b.Partition(tp)
		if err != nil {
			return id, nil, err
		}
		switch pc := c.mu.byTP[tp]; {
		case pc != nil && pc.p != p: // the topic was deleted and created again
			return id, nil, pc.p.DeletedError()
		case pc == nil && c.needsMembership() && !id.notMember:
			return id, nil, fmt.Errorf("%w: %s", kafka.ErrNotAssigned, tp)
		}
		cs = append(cs, at.toCommit(p))
	}
	return id, cs, nil
}

func (c *consumer) Committed(ctx context.Context, tps ...TopicPartition) (Offsets, error) {
	if c.c.Group == "" {
		return nil, fmt.Errorf("%w: the consumer has no Group", kafka.ErrInvalidGroup)
	}
	if err := ctx.Err(); err != nil {
		return nil, err
	}
	if err := c.lockIfOpen(); err != nil {
		return nil, err
	}
	c.mu.Unlock()
	if len(tps) == 0 {
		tps = c.Assignment()
	}
	out := Offsets{}
	for _, tp := range tps {
		p, err := c.e.b.Partition(tp)
		if err != nil {
			return nil, err
		}
		o, ok, err := c.e.b.CommittedOffset(c.c.Group, p)
		if err != nil {
			return nil, err
		}
		if ok {
			out[tp] = OffsetMetadata{o.Offset, o.LeaderEpoch, o.Metadata}
		}
	}
	return out, nil
}

// commitBeforeRevoke is the automatic commit before partitions are revoked. If the group rejects it, the next owner
// reads the uncommitted records again.
func (c *consumer) commitBeforeRevoke(ctx context.Context) error {
	err := c.autoCommit(ctx)
	if isCommitRejected(err) {
		c.e.o.Logger.Warn("cannot commit offsets before revoking partitions", "group", c.c.Group, "error", err)
		return nil
	}
	return err
}

// interceptCommit calls OnCommit. Interceptors may commit, so no other commit may still be waiting for this one.
func (c *consumer) interceptCommit(cs []broker.Commit) {
	if len(c.c.Interceptors) == 0 || len(cs) == 0 {
		return
	}
	o := offsetsOf(cs)
	for _, i := range c.c.Interceptors {
		c.e.callRecovering(func() { i.OnCommit(o) })
	}
}

// commitQueue orders a consumer's commits. One goroutine runs the asynchronous ones and exits when none is left.
type commitQueue struct {
	runner atomic.Int64 // id of that goroutine; 0: none
	sync.Mutex
	queue []*asyncCommit  // the first is in progress
	syncs []chan struct{} // one for each synchronous commit, closed when it ends
	auto  chan struct{}   // the automatic commit's entry in syncs; nil: none
}

type asyncCommit struct {
	o     Offsets
	id    committer
	cs    []broker.Commit
	err   error // if set when queued, the commit is not attempted
	done  func(Offsets, error)
	after []chan struct{} // synchronous commits in progress when this one was queued
	ended chan struct{}
}

func (c *consumer) CommitAsync(o Offsets, done func(Offsets, error)) {
	a := &asyncCommit{o: o, done: done, ended: make(chan struct{})}
	if o == nil {
		a.id, a.cs, a.err = c.positionCommits()
		a.o = offsetsOf(a.cs)
	} else {
		a.id, a.cs, a.err = c.commitsOf(o)
	}
	q := &c.commitQueue
	q.Lock()
	defer q.Unlock()
	a.after = slices.Clone(q.syncs)
	q.queue = append(q.queue, a)
	if len(q.queue) == 1 {
		go c.runAsyncCommits()
	}
}

// runAsyncCommits drains the queue. It merges the commits that arrived while the disk was busy, which bounds the
// queue's length.
func (c *consumer) runAsyncCommits() {
	self := goroutineID()
	c.commitQueue.runner.Store(self)
	defer c.commitQueue.runner.CompareAndSwap(self, 0) // the next runner may have started
	for due := c.commitQueue.nextGroup(0); len(due) > 0; due = c.commitQueue.nextGroup(len(due)) {
		for _, ended := range due[0].after {
			<-ended
		}
		merged, err := len(due) > 1, error(nil)
		if merged {
			err = c.sendCommit(context.Background(), due[0].id, mergeCommits(due))
			merged = err == nil || errors.Is(err, kafka.ErrOutcomeUnknown)
		}
		for _, a := range due {
			if merged {
				a.err = err
			} else if a.err == nil { // commit separately, so that one bad commit does not fail the others
				a.err = c.sendCommit(context.Background(), a.id, a.cs)
			}
			if a.err == nil {
				c.interceptCommit(a.cs)
			}
			if a.done != nil {
				c.e.callRecovering(func() { a.done(a.o, a.err) })
			}
			close(a.ended)
		}
	}
}

// nextGroup removes n commits from the queue. It returns the next commit and those after it that can be merged with it.
func (q *commitQueue) nextGroup(n int) []*asyncCommit {
	q.Lock()
	defer q.Unlock()
	q.queue = q.queue[n:]
	n = min(1, len(q.queue))
	for n < len(q.queue) && q.queue[0].canMergeWith(q.queue[n]) {
		n++
	}
	return q.queue[:n:n]
}

// canMergeWith reports whether both commits are valid, share an identity and have no synchronous commit between them.
func (a *asyncCommit) canMergeWith(b *asyncCommit) bool {
	return a.err == nil && b.err == nil && a.id == b.id && slices.Equal(a.after, b.after)
}

// mergeCommits concatenates the offsets of commits in order.
func mergeCommits(as []*asyncCommit) (cs []broker.Commit) {
	for _, a := range as {
		cs = append(cs, a.cs...)
	}
	return cs
}

// checkNotInCallback fails in a CommitAsync callback, where waiting for commits would deadlock.
func (q *commitQueue) checkNotInCallback() error {
	if isCurrentGoroutine(&q.runner) {
		return fmt.Errorf("cannot wait for commits in a CommitAsync callback: %w", kafka.ErrUnsupported)
	}
	return nil
}

// beginSync registers a synchronous commit until end is called. It waits for the earlier commits that this one must not
// overtake: the asynchronous ones and the automatic one. An automatic commit waits for all.
func (q *commitQueue) beginSync(ctx context.Context, auto bool) (end func(), err error) {
	if err := q.checkNotInCallback(); err != nil {
		return nil, err
	}
	q.Lock()
	ended := make(chan struct{})
	var before []chan struct{}
	switch {
	case auto:
		before = slices.Clone(q.syncs)
		q.auto = ended
	case q.auto != nil:
		before = append(before, q.auto)
	}
	if n := len(q.queue); n > 0 {
		before = append(before, q.queue[n-1].ended)
	}
	q.syncs = append(q.syncs, ended)
	q.Unlock()
	end = func() {
		q.Lock()
		defer q.Unlock()
		close(ended)
		if q.auto == ended {
			q.auto = nil
		}
		q.syncs = slices.DeleteFunc(q.syncs, func(c chan struct{}) bool { return c == ended })
	}
	for _, earlier := range before {
		select {
		case <-earlier:
		case <-ctx.Done():
			end()
			return nil, kafka.ContextError(ctx)
		}
	}
	return end, nil
}

// waitForCommits waits for all earlier commits.
func (c *consumer) waitForCommits(ctx context.Context) error {
	end, err := c.commitQueue.beginSync(ctx, true)
	if err == nil {
		end()
	}
	return err
}

func offsetsOf(cs []broker.Commit) Offsets {
	o := make(Offsets, len(cs))
	for _, x := range cs {
		o[x.Partition.TopicPartition()] = OffsetMetadata{x.Offset, x.LeaderEpoch, x.Metadata}
	}
	return o
}
