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

// maybeAutoCommit makes the automatic commit if its interval has passed: of what earlier polls have handed over. One that
// failed with the storage is made by a later poll.
func (c *consumer) maybeAutoCommit(ctx context.Context) error {
	if !c.autoCommitEnabled() { // nor looks at the clock
		return nil
	}
	c.mu.Lock()
	due := time.Since(c.mu.lastCommit) >= c.c.CommitInterval
	c.mu.Unlock()
	if !due {
		return nil
	}
	err := c.autoCommit(ctx)
	if errors.Is(err, kafka.ErrMetaFailed) || errors.Is(err, kafka.ErrPartitionFailed) || fenced(err) {
		// It passes by itself, the engine has reported it, and the next commit covers what this one should have: reading
		// goes on.
		c.e.o.Logger.Warn("automatic commit failed; will retry at a later poll", "group", c.c.Group, "error", err)
		return nil
	}
	return err
}

// commitResetPositions commits where the reset policy has put the consumer, before it hands over anything of there: whoever has
// the partition next, if this member fails, would begin at the end of then, and pass over what it had in hand.
func (c *consumer) commitResetPositions(ctx context.Context) {
	if !c.autoCommitEnabled() || !c.resetUncommitted.Load() {
		return
	}
	c.resetUncommitted.Store(false)
	if err := c.autoCommit(ctx); err != nil {
		// the next automatic one covers it
		c.e.o.Logger.Warn("cannot commit reset offsets; will retry with the next automatic commit", "group", c.c.Group, "error", err)
	}
}

func (c *consumer) autoCommitEnabled() bool { return c.c.Group != "" && !c.c.ManualCommit }

// autoCommit commits positions that lie above what is committed, if commits are automatic: one never goes back, and
// they run one at a time.
func (c *consumer) autoCommit(ctx context.Context) error {
	if !c.autoCommitEnabled() {
		return nil
	}
	cs, err := c.commitAdvancedPositions(ctx)
	if err == nil && len(c.c.Interceptors) > 0 {
		defer c.interceptorGoroutine.Store(c.interceptorGoroutine.Swap(goroutine())) // it polls, or changes what is polled
		c.interceptCommit(cs)
	}
	return err
}

// commitAdvancedPositions makes the automatic commit, and returns what it was of.
func (c *consumer) commitAdvancedPositions(ctx context.Context) ([]broker.Commit, error) {
	select {
	case c.autoCommitting <- struct{}{}:
		defer func() { <-c.autoCommitting }()
	case <-ctx.Done():
		return nil, kafka.ContextError(ctx)
	}
	end, err := c.commitQueue.beginSync(ctx, true) // those before it have the last word about what is committed
	if err != nil {
		return nil, err
	}
	defer end()
	c.mu.Lock()
	c.mu.lastCommit = time.Now()
	id := c.committer()
	var cs []broker.Commit
	for _, pc := range c.mu.partitions {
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
	// A partition that cannot be made durable keeps no other from being committed; its own reader will hear of it.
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

// logSkippedCommit says that an automatic commit goes on without a partition: its own reader will hear of the reason.
func (c *consumer) logSkippedCommit(tp TopicPartition, err error) {
	c.e.o.Logger.Warn("automatic commit skipped a partition", "group", c.c.Group, "partition", tp, "error", err)
}

// autoCommitOffset returns what an automatic commit covers of a track; c.mu is held.
func (c *consumer) autoCommitOffset(pc *partitionConsumer) (o broker.Commit, due bool, err error) {
	if pc.position < 0 || pc.p.Topic().Deleted() {
		return o, false, nil
	}
	if err := c.refreshLogHandle(pc); err != nil {
		return o, false, err
	}
	o = broker.Commit{Partition: pc.p, Offset: pc.position, LeaderEpoch: pc.epoch, Life: pc.handle}
	if pc.processing >= 0 {
		o.Offset = min(o.Offset, pc.processing)
	}
	if pc.committed == unknownOffset {
		if c.e.b.PendingOffsetTxn(c.c.Group, pc.p) != "" {
			return o, false, nil // whether that lies higher shows when it is decided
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
		least = max(least, 0) // who reads nothing of an empty log begins there anyway
	}
	if o.Offset <= least {
		return o, false, nil
	}
	_, end, _, err := pc.p.Bounds()
	return o, o.Offset <= end, err
}

// commitSync commits as who the consumer was when cs was found, after the asynchronous commits that were there before.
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

// committer is who commits.
type committer struct {
	group.Identity
	notMember bool // it has to be a member and is none
}

// committer is who the consumer is; c.mu is held.
func (c *consumer) committer() committer {
	return committer{c.identity(), c.needsMembership() && c.mu.member.id == ""}
}

// sendCommit commits and remembers what is committed.
func (c *consumer) sendCommit(ctx context.Context, id committer, cs []broker.Commit) error {
	if c.c.Group == "" {
		return fmt.Errorf("%w: the consumer has no Group", kafka.ErrInvalidGroup)
	}
	if err := ctx.Err(); err != nil {
		return err
	}
	if id.notMember { // also with nothing to commit: who has been put out has lost what there was
		return fmt.Errorf("%w: the consumer is not currently a member of group %s", kafka.ErrUnknownMember, c.c.Group)
	}
	if len(cs) == 0 {
		return nil
	}
	err := c.e.b.CommitOffsets(ctx, id.Identity, cs)
	if errors.Is(err, kafka.ErrIllegalGeneration) && c.advanceGeneration(&id.Identity, cs) {
		err = c.e.b.CommitOffsets(ctx, id.Identity, cs)
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	if fenced(err) && c.mu.closed {
		return kafka.ErrClosed // it has left the group meanwhile
	}
	if errors.Is(err, kafka.ErrFenced) && c.mu.member.id != id.MemberID && c.mu.member.fatal == nil {
		// by itself, come back under another id
		return fmt.Errorf("%w: %s", kafka.ErrUnknownMember, id.MemberID)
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

// positionCommits is what Commit covers, and who commits it.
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
		cs = append(cs, broker.Commit{Partition: pc.p, Offset: pc.position, LeaderEpoch: pc.epoch, Life: pc.handle})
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

// isLost reports whether a record was handed over by this consumer and has been lost since.
func (c *consumer) isLost(r *Record) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	pc := c.mu.byTP[TopicPartition{Topic: r.Topic, Partition: r.Partition}]
	if pc == nil || pc.position < 0 || c.refreshLogHandle(pc) != nil {
		return false // what is wrong shows when the offset is committed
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

// commitsOf is what CommitOffsets covers, and who commits it. A member commits what it has: of what it has not any
// more, the next owner says where the group stands.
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
		case pc != nil && pc.p != p: // another topic of that name, with other records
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

// commitBeforeRevoke is the automatic commit before partitions are given up. If the group refuses it, somebody else reads again
// what it would have covered.
func (c *consumer) commitBeforeRevoke(ctx context.Context) error {
	err := c.autoCommit(ctx)
	if fenced(err) {
		c.e.o.Logger.Warn("cannot commit offsets before revoking partitions", "group", c.c.Group, "error", err)
		return nil
	}
	return err
}

// interceptCommit tells the interceptors of a commit, when nothing waits for it any more: they may commit.
func (c *consumer) interceptCommit(cs []broker.Commit) {
	if len(c.c.Interceptors) == 0 || len(cs) == 0 {
		return
	}
	o := offsetsOf(cs)
	for _, i := range c.c.Interceptors {
		c.e.contained(func() { i.OnCommit(o) })
	}
}

// commitQueue are the commits that nobody waits for, in order. One goroutine makes them, while there are some.
type commitQueue struct {
	runner atomic.Int64 // that goroutine, 0: none
	sync.Mutex
	queue []*asyncCommit  // the first one is being made
	syncs []chan struct{} // of the commits that somebody waits for, closed when they end
	auto  chan struct{}   // of those the automatic one, nil: none
}

type asyncCommit struct {
	o     Offsets
	id    committer
	cs    []broker.Commit
	err   error // it need not be tried
	done  func(Offsets, error)
	after []chan struct{} // commits that somebody waited for when it was made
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

// runAsyncCommits makes the commits that are queued: those that came while the disk was busy together, so that the queue is
// no longer than that.
func (c *consumer) runAsyncCommits() {
	self := goroutine()
	c.commitQueue.runner.Store(self)
	defer c.commitQueue.runner.CompareAndSwap(self, 0) // the next one may be there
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
			} else if a.err == nil { // what is wrong with one is not wrong with all
				a.err = c.sendCommit(context.Background(), a.id, a.cs)
			}
			if a.err == nil {
				c.interceptCommit(a.cs)
			}
			if a.done != nil {
				c.e.contained(func() { a.done(a.o, a.err) })
			}
			close(a.ended)
		}
	}
}

// nextGroup takes n commits out of the queue, and returns the first one that is left with those behind it that may be made
// together with it.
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

// canMergeWith reports whether nothing comes between two commits.
func (a *asyncCommit) canMergeWith(b *asyncCommit) bool {
	return a.err == nil && b.err == nil && a.id == b.id && slices.Equal(a.after, b.after)
}

// mergeCommits puts commits one after the other.
func mergeCommits(as []*asyncCommit) (cs []broker.Commit) {
	for _, a := range as {
		cs = append(cs, a.cs...)
	}
	return cs
}

// checkNotInCallback is the error of a call that waits for commits, in the callback of one of them: it would wait for itself.
func (q *commitQueue) checkNotInCallback() error {
	if isThis(&q.runner) {
		return fmt.Errorf("cannot wait for commits in a CommitAsync callback: %w", kafka.ErrUnsupported)
	}
	return nil
}

// beginSync notes that there is a commit that somebody waits for, until end is called, and waits for those before it
// that it must not overtake: the asynchronous ones, and the automatic one or, if it is that itself, all others.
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

// waitForCommits waits for the commits that were there before.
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
