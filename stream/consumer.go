package stream

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/runnelmq/runnel/group"
	"github.com/runnelmq/runnel/internal/base/chans"
	"github.com/runnelmq/runnel/internal/base/diskwatch"
	"github.com/runnelmq/runnel/internal/base/usercode"
	"github.com/runnelmq/runnel/internal/base/wheel"
	"github.com/runnelmq/runnel/internal/broker"
	"github.com/runnelmq/runnel/internal/client"
	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/storage/batch"
	"github.com/runnelmq/runnel/internal/storage/meta"
)

// consumer implements Consumer on an engine. Its polls run one at a time, and each takes these steps:
//
//  1. consumer_poll.go begins a due commit (consumer_commit_background.go), and takes part in a rebalance (consumer_group.go). Then it
//     reads the partitions in rotation, so that a busy one starves no other.
//  2. consumer_partition.go starts at the committed offset or by the reset policy (consumer_reset.go). It reads up to the log end, the
//     durable end or the last stable offset.
//  3. consumer_decode.go copies the batch and checks the copy, so that later changes to the file cannot affect it. With
//     Borrow, records usually point into the mapped file. A short poll after a seek reads only a part; see
//     batch.PartCache.
//  4. Interceptors run, and the position moves.
//  5. With nothing to return, the poll arms a timer, registers as a watcher, checks again and sleeps. If no record comes,
//     a loop closes its cursors and sleeps without the timer (consumer_idle.go).
//
// One queue keeps synchronous and asynchronous commits in order. Delivering a record arms a timer, which tells the poll
// when an automatic commit is due.
type consumer struct {
	e *Engine
	c ConsumerConfig
	// forProcess is set for the consumer of Process, whose transactions commit the progress. The consumer itself then commits
	// only position changes that pass no input record, such as a reset.
	forProcess bool
	// readsMarkers is set for a reader of committed records on a read-only engine. It judges transactions with a log.MarkerFilter,
	// and so works beside a writer. It does not follow the last stable offset there, so Lag goes by the log end.
	readsMarkers bool
	forProcessor bool // see client.ProcessorReader

	polling        chans.Mutex   // held to poll or to replace the assignment
	autoCommitting chans.Mutex   // held by the running automatic commit
	closing        chan struct{} // closed when Close begins
	waiter         *broker.Waiter
	topicWatch     broker.TopicWatch // of the subscribed or assigned topics
	waitTimer      wheel.Timer
	ended          chan struct{} // closed when Close has ended

	local               group.Local
	eager               bool // it has a listener, and an assignor that is not cooperative
	revokesInBackground bool // see revokeIdle
	pollTimer           wheel.Timer
	backoffTimer        wheel.Timer                    // wakes the poll when the heartbeat's backoff ends
	needsHeartbeat      atomic.Bool                    // the next poll sends one
	needsRebalance      atomic.Bool                    // a group.Planner has asked for one
	hasSurplus          atomic.Bool                    // there may be work for revokeIdle
	inHand              atomic.Pointer[TopicPartition] // of the last record of the running loop body
	created             time.Time
	busySince           atomic.Int64  // ns after created at which the application took over; notBusy while it polls
	inListener          usercode.Mark // the goroutine inside the listener
	inInterceptor       usercode.Mark // the holder of polling while inside an interceptor
	changing            atomic.Int32  // replaceSubscription calls that wait for or hold polling
	queuedPolls         atomic.Int32  // polls that wait for polling
	commitQueue         commitQueue
	commitTimer         wheel.Timer // sets commitDue, and wakes the poll
	bufferTimer         wheel.Timer // see dropIdleBuffers
	commitDue           atomic.Bool // an automatic commit is due, and records have been delivered
	closedByPanic       atomic.Bool // a Close of the consumer or the engine runs because of a panic
	resetUncommitted    atomic.Bool // the reset policy has set a position that is not committed yet
	hasUnstarted        atomic.Bool // initStartPositions may have work to do

	mu struct {
		sync.Mutex
		closing        bool // Close has begun; polls fail
		closed         bool
		sub            subscription
		changes        int64 // of topicWatch, at the last refreshAssignment
		member         membership
		activity       pollActivity
		inBody         bool                 // a loop body runs, and has not asked for the assignment
		revokingIdle   bool                 // revokeIdle holds polling
		unassigned     []*partitionConsumer // removed since the last poll; their records may still be borrowed
		partitions     []*partitionConsumer // assigned, sorted by topic and partition
		byTP           map[TopicPartition]*partitionConsumer
		nextPartition  int // index at which the next poll starts
		lastCommit     time.Time
		background     backgroundCommit
		commitArmed    bool // commitTimer is scheduled
		crashed        bool // see abandonLastPoll
		hasPolled      bool // the unfinished records are from Poll, and not from a loop
		oldStarts      client.OldStarts
		bookmarks      client.Bookmarks
		subscribedEnds subscribedEnds
		oldestCommits  map[meta.TopicID]int64 // see oldestCommit; nil: not read since the assignment has changed
		releaseOffsets func()                 // see holdOffsets

		spareRecords     []Record // memory for the next pollBuffer
		bufferTimerArmed bool
	}
	spans  []batch.Span // see decodeSpans; guarded by mu
	series batch.Series // see decodeSeries; guarded by polling
	arena  []byte       // see copyBytes; guarded by mu
	// decompressor is guarded by mu. It is not pooled: a zstd decoder holds a channel, and using one across the
	// border of a synctest bubble is fatal.
	decompressor batch.Decompressor
	watching     []*partitionConsumer // partitions that the waiting poll watches; guarded by polling
	room         int                  // what is left of MaxBytes in the running poll; guarded by polling
	runs         []fetchedRun         // result of the last readPartitions; guarded by polling
}

// NewConsumer returns a consumer of this engine.
func (e *Engine) NewConsumer(ctx context.Context, c ConsumerConfig) (Consumer, error) {
	ctx = usercode.OrBackground(ctx)
	if c.Listener != nil { // it runs on the caller's goroutine
		return e.newConsumer(ctx, c, false)
	}
	c.Topics = slices.Clone(c.Topics)
	return diskwatch.Result(ctx, e.b.Disk(), func() (Consumer, error) { return e.newConsumer(ctx, c, false) },
		func(c Consumer) { _ = c.Close(context.Background()) })
}

func (e *Engine) newConsumer(ctx context.Context, c ConsumerConfig, forProcess bool) (Consumer, error) {
	if err := c.Validate(); err != nil {
		return nil, err
	}
	if err := e.b.QueueAdmin.CheckNotQueue(c.Group); err != nil {
		return nil, err
	}
	c.setDefaults()
	c.ManualCommit = c.ManualCommit || e.o.ReadOnly
	co := &consumer{e: e, c: c, forProcess: forProcess, waiter: broker.NewWaiter(),
		readsMarkers: e.o.ReadOnly && c.Isolation == ReadCommitted, forProcessor: client.ProcessorReaderOf(ctx).Name != "",
		polling: make(chans.Mutex, 1), autoCommitting: make(chans.Mutex, 1), closing: make(chan struct{}),
		ended: make(chan struct{}), created: time.Now()}
	co.topicWatch.Waiter = co.waiter
	co.waitTimer.Init(co.waiter.Wake)
	co.pollTimer.Init(co.checkPollTimeout)
	co.backoffTimer.Init(co.waiter.Wake)
	co.commitTimer.Init(co.checkCommitInterval)
	co.bufferTimer.Init(co.dropIdleBuffers)
	co.local = group.Local{Assignors: toGroupAssignors(c.Assignors), Notify: co.requestHeartbeat, Busy: co.busyFor}
	co.attachPlanner()
	co.revokesInBackground = (co.autoCommitEnabled() || forProcess) && c.Listener == nil && len(c.Interceptors) == 0
	if co.revokesInBackground {
		co.local.InHand = co.inHand.Load
	}
	co.eager = c.Listener != nil && slices.ContainsFunc(c.Assignors, func(a Assignor) bool { return !a.Cooperative() })
	co.mu.member.epoch = -1
	co.mu.lastCommit = time.Now()
	if err := e.register(co); err != nil {
		return nil, err
	}
	if len(c.Topics) > 0 {
		if err := co.Subscribe(c.Topics...); err != nil {
			return nil, errors.Join(err, co.Close(client.WithoutGrace(ctx)))
		}
	}
	return co, nil
}

// lockToPoll locks c.mu, or returns ErrClosed without holding it. Unlike lockIfOpen, it fails as soon as Close begins.
func (c *consumer) lockToPoll() error {
	c.mu.Lock()
	if c.mu.closing {
		c.mu.Unlock()
		return kafka.ErrClosed
	}
	return nil
}

// lockIfOpen locks c.mu, or returns ErrClosed without holding it.
func (c *consumer) lockIfOpen() error {
	c.mu.Lock()
	if c.mu.closed {
		c.mu.Unlock()
		return kafka.ErrClosed
	}
	return nil
}

func (c *consumer) Paused() (tps []TopicPartition) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, pc := range c.mu.partitions {
		if pc.suspended() {
			tps = append(tps, pc.tp)
		}
	}
	return tps
}

func (c *consumer) Pause(tps ...TopicPartition) { c.setPaused(tps, true) }

func (c *consumer) Resume(tps ...TopicPartition) { c.setPaused(tps, false) }

func (c *consumer) setPaused(tps []TopicPartition, paused bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, tp := range tps {
		if pc := c.mu.byTP[tp]; pc != nil {
			if paused && !pc.paused {
				pc.pausedAt = time.Now()
			}
			pc.paused = paused
			if !paused {
				pc.failure = nil
			}
		}
	}
	c.waiter.Wake()
}

// clearDamage resumes a partition that stopped at corrupt data, after SkipCorrupt has skipped some of it.
func (c *consumer) clearDamage(tp TopicPartition) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if pc := c.mu.byTP[tp]; pc != nil && errors.Is(pc.failure, kafka.ErrCorrupt) {
		pc.failure = nil
		c.waiter.Wake()
	}
}

func (c *consumer) Group() GroupMetadata {
	c.mu.Lock()
	defer c.mu.Unlock()
	id := c.identity()
	return GroupMetadata{Group: id.Group, MemberID: id.MemberID, InstanceID: c.c.InstanceID, Generation: id.Generation}
}

func (c *consumer) Close(ctx context.Context) error {
	ctx, done := c.e.grace.Extend(usercode.OrBackground(ctx))
	defer done()
	if err := c.commitQueue.checkNotInCallback(); err != nil {
		return err
	}
	if usercode.Unwinding() {
		c.closedByPanic.Store(true)
	}
	c.mu.Lock()
	commits := c.autoCommitEnabled() && !c.mu.closing
	c.mu.Unlock()
	ctx, cancel := c.e.limitClose(ctx)
	defer cancel()
	if !commits {
		return c.close(ctx)
	}
	return c.e.confirm(ctx, c.close(ctx))
}

func (c *consumer) insideCallback() bool {
	return c.inCallback() || c.commitQueue.callbacks.IsCurrent()
}

// close commits, leaves the group and frees the consumer. Unlike Close, it may be called in a callback of CommitAsync.
func (c *consumer) close(ctx context.Context) error {
	c.mu.Lock()
	if c.mu.closing {
		c.mu.Unlock()
		if c.insideCallback() { // the first Close waits for this callback
			return nil
		}
		return cmp.Or(chans.Await(ctx, c.ended), c.e.errIfKilled())
	}
	defer close(c.ended)
	c.mu.closing = true
	close(c.closing)
	c.waiter.Wake()
	c.mu.Unlock()
	err := c.stopPolling(ctx)
	defer c.leaveAndFree(ctx, err == nil) // even if the listener calls runtime.Goexit
	if c.closedByPanic.Load() {
		c.abandonLastPoll() // only now, because another goroutine may have polled meanwhile
	}
	if err == nil {
		err = errors.Join(c.waitForCommits(ctx), c.commitBeforeRevoke(ctx))
		err = cmp.Or(err, c.commitQueue.callbacks.Flush(ctx))
	}
	_ = c.notifyLost(ctx)
	c.notifyGivingUpAll()
	c.warnOfLastPoll(nil)
	return err
}

// leaveAndFree leaves the group and frees what the consumer holds. Unless pollEnded, an interceptor may still be reading
// borrowed records, which must stay mapped until it returns.
func (c *consumer) leaveAndFree(ctx context.Context, pollEnded bool) {
	c.mu.Lock()
	defer c.unlockAndSendLeavesWithin(ctx)
	c.mu.closed = true
	c.e.b.Catalog.Watch(&c.topicWatch, nil, nil)
	c.e.b.Wheel().Cancel(&c.backoffTimer)
	c.e.b.Wheel().Cancel(&c.commitTimer)
	c.e.b.Wheel().Cancel(&c.bufferTimer)
	c.dropBuffers()
	c.leaveGroup()
	c.setAssignment(nil)
	if pollEnded || !c.c.Borrow {
		c.closeUnassigned()
	} else {
		go c.freeAfterPoll()
	}
	c.e.unregister(c)
}

func (c *consumer) freeAfterPoll() {
	c.polling.Lock()
	c.mu.Lock()
	defer c.mu.Unlock()
	c.closeUnassigned()
}

// abandonLastPoll logs the unfinished records, and has the listener told that their partitions are lost. It is called when a
// panicking goroutine closes or unsubscribes the consumer.
func (c *consumer) abandonLastPoll() {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.mu.crashed = true
	abandoned := client.Spans{}
	for _, pc := range c.mu.partitions {
		if pc.processing >= 0 {
			abandoned[pc.tp] = client.Span{First: pc.processing, Last: max(pc.processing, pc.position-1)}
		}
	}
	client.LogAbandoned(c.e.o.Logger, c.c.Group, abandoned)
}

// warnOfLastPoll logs the records of the last Poll that stay uncommitted because the consumer gives up their partitions, which are
// all but kept.
func (c *consumer) warnOfLastPoll(kept []*broker.Partition) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.warnOfLastPollLocked(kept)
}

// warnOfLastPollLocked is warnOfLastPoll with c.mu held.
func (c *consumer) warnOfLastPollLocked(kept []*broker.Partition) {
	if !c.autoCommitEnabled() || !c.mu.hasPolled || c.mu.crashed {
		return
	}
	left := client.Spans{}
	for _, pc := range c.mu.partitions {
		if pc.processing < 0 || slices.Contains(kept, pc.p) {
			continue
		}
		// A transaction may have committed them, so the store is asked. If it cannot answer, the commit has failed and says so.
		if committed, _, err := c.e.b.Offsets.CommittedOffset(c.c.Group, pc.p); err == nil {
			left[pc.tp] = client.Span{First: max(pc.processing, committed.Offset), Last: min(pc.lastRead, pc.position-1)}
		}
	}
	client.LogUncommitted(c.e.o.Logger, c.c.Group, left)
}

// stopPolling waits for the running poll to deliver its records and blocks further polls. In a callback of that poll it
// returns at once.
func (c *consumer) stopPolling(ctx context.Context) error {
	if c.inCallback() {
		return nil
	}
	return c.polling.LockWithin(ctx)
}
