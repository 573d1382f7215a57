package broker

import (
	"context"
	"maps"
	"math"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/runnelmq/runnel/internal/base/chans"
	"github.com/runnelmq/runnel/internal/base/clockguard"
	"github.com/runnelmq/runnel/internal/base/wheel"
	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/storage/vfs"
)

// CleanOptions says how old records are removed.
type CleanOptions struct {
	Interval time.Duration // between two rounds (log.retention.check.interval.ms, log.cleaner.backoff.ms)
	// bytes that compaction reads and writes a second; 0: no limit (log.cleaner.io.max.bytes.per.second)
	Rate   int64
	Memory int64 // bytes for the keys of a compaction (log.cleaner.dedupe.buffer.size)
}

// NoCleaning, as the Interval, turns off retention, garbage collection, compaction and expiry. It is for the runnel command.
const NoCleaning = time.Duration(math.MinInt64)

// jumpRemovalInterval is the time between two removals of segments that have expired only because of a clock jump.
const jumpRemovalInterval = 5 * time.Minute

// cleaner runs retention, garbage collection and compaction on one background goroutine. It runs a round for one topic when a segment
// is sealed or the topic's settings change. It runs a round for all topics every Interval, as long as some topic has a cleanup policy.
// Long passes pause for other work: retention can run during GC or compaction, and GC during compaction.
type cleaner struct {
	b      *Broker
	timer  wheel.Timer
	kick   chan struct{} // capacity 1
	calls  chan func()   // see call
	ctx    context.Context
	cancel context.CancelFunc
	done   chan struct{}
	once   sync.Once

	// requested is what the next round covers. No other lock is taken under it.
	requested struct {
		sync.Mutex
		all    bool
		topics map[*Topic]struct{}
	}
	txnsLeft atomic.Bool // transactional ids may have to expire
	idle     idleTicks
	room     roomRequests

	// Only the cleaner's goroutine uses these.
	offsetsChecked, txnsChecked time.Time // last expiry check of offsets and of transactional ids
	clock                       clockguard.Detector
	runClock                    clockguard.Detector // like clock, but it knows only this run since its last jump; see keepAges
	seenJump, storedJump        clockguard.SeenJump
	jumped                      bool // the jump has been reported
	scheduled                   bool // the timer is set, or its round has yet to begin
	roundOwed                   bool // a pass took a request for a round, and ran only a part of it
	limiter                     vfs.RateLimiter
}

// cleanerState is the cleaner's state for one partition.
type cleanerState struct {
	pending         atomic.Bool // changed since the last retention check
	rolled          atomic.Bool // changed since the last compaction check
	trimmed         atomic.Bool // the log start is above 0: earlier segments are removed under any policy
	due             int64       // time of the next retention check in ms, unless something changes
	expires         int64       // log.Removed.Next of the last retention check
	lastJumpRemoval time.Time   // when the clock jump was noticed, or when it last caused a removal
	isPostponing    bool        // the last retention check has kept segments because of a clock jump

	deletedTo atomic.Int64 // the offset after the last deletion of state on a full disk; 0: not known yet
	shortage  *shortage    // nil unless the last compaction did not fit on the disk
}

// markPending makes the cleaner check the partition in its next round.
func (c *cleanerState) markPending() {
	c.pending.Store(true)
	c.rolled.Store(true)
}

func (c *cleaner) start(b *Broker) {
	c.b = b
	c.kick, c.done = make(chan struct{}, 1), make(chan struct{})
	c.calls = make(chan func())
	c.room.signal = make(chan struct{}, 1)
	c.ctx, c.cancel = context.WithCancel(context.Background())
	c.limiter = vfs.RateLimiter{Rate: b.o.Clean.Rate}
	c.runClock.Resume(clockguard.State{}, b.clock.reading(b.clock.millis()))
	c.timer.Init(c.wake)
	go c.run()
}

// stop ends the goroutine, in the middle of a compaction if need be.
func (c *cleaner) stop() {
	if c.cancel == nil {
		return
	}
	c.once.Do(func() {
		c.cancel()
		<-c.done
	})
}

// enabled reports whether rounds run at all: not in a read-only broker, or with NoCleaning.
func (c *cleaner) enabled() bool { return !c.b.o.ReadOnly && c.b.o.Clean.Interval != NoCleaning }

// wake requests a round for all topics.
func (c *cleaner) wake() {
	if !c.enabled() {
		return
	}
	c.requested.Lock()
	defer c.requested.Unlock()
	c.requested.all = true
	c.signal()
}

// wakeFor requests a round for one topic. The cost of that round does not depend on the number of other topics.
func (c *cleaner) wakeFor(t *Topic) {
	if !c.enabled() {
		return
	}
	c.requested.Lock()
	defer c.requested.Unlock()
	if c.requested.topics == nil {
		c.requested.topics = map[*Topic]struct{}{}
	}
	c.requested.topics[t] = struct{}{}
	c.signal()
}

func (c *cleaner) signal() { chans.Signal(c.kick) }

// takeRequests returns the topics of the next round, sorted by name, and whether the round is for all topics.
func (c *cleaner) takeRequests() (topics []*Topic, all bool) {
	c.requested.Lock()
	all, some := c.requested.all, c.requested.topics
	c.requested.all = false
	c.requested.topics = nil
	c.requested.Unlock()
	if all {
		return c.b.Catalog.sortedTopics(), true
	}
	return slices.SortedFunc(maps.Keys(some), compareTopics), false
}

// onRoll asks the cleaner to check p, if the topic has a cleanup policy or p was trimmed. The log calls it, with its lock held, when it
// has sealed a segment.
func (c *cleaner) onRoll(p *Partition) {
	if cfg := p.t.config.Load(); cfg.Expires() || cfg.Compact || cfg.DeleteFinished || p.clean.trimmed.Load() {
		p.clean.markPending()
		c.wakeFor(p.t)
	}
}

func (c *cleaner) run() {
	defer close(c.done)
	for {
		select {
		case <-c.ctx.Done():
			return
		case fn := <-c.calls:
			fn()
			c.resumeOwedRound()
			continue
		case <-c.room.signal:
			c.makeRoom()
			c.resumeOwedRound()
			continue
		case <-c.kick:
		}
		topics, all := c.takeRequests()
		if all {
			c.scheduled = false
		}
		if again := c.runRound(topics); again {
			c.scheduleRound()
		}
	}
}

// call runs fn on the cleaner's goroutine, between two rounds. The context of fn also ends when the cleaner stops.
func (c *cleaner) call(ctx context.Context, fn func(context.Context) error) error {
	both, cancel := context.WithCancel(ctx)
	defer cancel()
	defer context.AfterFunc(c.ctx, cancel)()

	result := make(chan error, 1)
	var err error
	select {
	case c.calls <- func() { result <- fn(both) }:
		err = <-result
	case <-both.Done():
		err = kafka.ContextError(both)
	}
	if err != nil && c.ctx.Err() != nil {
		return kafka.ErrClosed
	}
	return err
}

// resumeOwedRound requests a full round if a pass has consumed such a request and run only a part of the round.
func (c *cleaner) resumeOwedRound() {
	if c.roundOwed {
		c.roundOwed = false
		c.wake()
	}
}

// scheduleRound sets the timer for the next round for all topics. It leaves a running timer alone, so that rounds for single topics do
// not postpone the full round.
func (c *cleaner) scheduleRound() {
	if !c.scheduled {
		c.setTimer()
		c.scheduled = true
	}
}

// runRound runs each task once and reports whether a later round is needed.
func (c *cleaner) runRound(topics []*Topic) bool {
	offsets := c.expireOffsets()
	txns := c.expireTxns()
	expires := c.applyRetention(topics)
	collects := c.collectGarbage(topics, c.throttleGC)
	compacts := c.ctx.Err() == nil && c.compact(topics)
	return offsets || txns || expires || collects || compacts
}

// forEachPartition calls fn for the used partitions that match policy or were trimmed, until the cleaner stops. It
// reports whether a later round is needed.
func (c *cleaner) forEachPartition(topics []*Topic, policy func(*topicConfig) bool, fn func(p *Partition)) (any bool) {
	for _, t := range topics {
		if t.Deleted() {
			continue
		}
		has := policy(t.config.Load())
		any = any || has
		for _, p := range t.UsedPartitions() {
			if c.ctx.Err() != nil {
				return true
			}
			if has || p.clean.trimmed.Load() {
				fn(p)
				any = any || p.clean.pending.Load() // it could not be done
			}
		}
	}
	return any
}

// Cleans reports whether retention and compaction run.
func (b *Broker) Cleans() bool { return !b.o.ReadOnly && b.o.Clean.Interval != NoCleaning }
