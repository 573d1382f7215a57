package broker

import (
	"context"
	"math"
	"sync"
	"sync/atomic"
	"time"

	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/wheel"
)

// CleanOptions says how old records are removed.
type CleanOptions struct {
	Interval time.Duration // between two rounds (log.retention.check.interval.ms, log.cleaner.backoff.ms)
	// bytes that compaction reads and writes a second; 0: no limit (log.cleaner.io.max.bytes.per.second)
	Rate   int64
	Memory int64 // bytes for the keys of a compaction (log.cleaner.dedupe.buffer.size)
}

// NoCleaning, as the Interval, turns off retention, compaction and expiry. It is for the runnel command.
const NoCleaning = time.Duration(math.MinInt64)

// doubtfulInterval is the time between two removals of segments that have expired only because of a clock jump.
const doubtfulInterval = 5 * time.Minute

// cleaner runs retention and compaction on one background goroutine. It runs a round when a segment is sealed, when
// settings change, and every Interval while a topic has a policy. Retention also runs during a compaction.
type cleaner struct {
	b      *Broker
	timer  wheel.Timer
	kick   chan struct{} // capacity 1
	ctx    context.Context
	cancel context.CancelFunc
	done   chan struct{}
	once   sync.Once

	txnsLeft atomic.Bool // transactional ids may have to expire

	// Only the cleaner's goroutine uses these.
	offsetsChecked, txnsChecked time.Time // last expiry check of offsets and of transactional ids
	clock                       jumpDetector
	jumped                      bool // the jump has been reported
	roundOwed                   bool // a compaction took a request for a round, and ran only retention
	limiter                     rateLimiter
}

// cleanerState is the cleaner's state for one partition.
type cleanerState struct {
	pending      atomic.Bool // changed since the last retention check
	rolled       atomic.Bool // changed since the last compaction check
	trimmed      atomic.Bool // the log start is above 0: earlier segments are removed under any policy
	due          int64       // time of the next retention check in ms, unless something changes
	lastDoubtful time.Time   // when the clock jump was noticed, or when it last caused a removal
}

// markPending makes the cleaner check the partition in its next round.
func (c *cleanerState) markPending() {
	c.pending.Store(true)
	c.rolled.Store(true)
}

func (c *cleaner) start(b *Broker) {
	c.b = b
	c.kick, c.done = make(chan struct{}, 1), make(chan struct{})
	c.ctx, c.cancel = context.WithCancel(context.Background())
	c.limiter = rateLimiter{rate: b.o.Clean.Rate}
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

// wake requests a round. It does nothing in a read-only broker, or with NoCleaning.
func (c *cleaner) wake() {
	if c.b.o.ReadOnly || c.b.o.Clean.Interval == NoCleaning {
		return
	}
	select {
	case c.kick <- struct{}{}:
	default:
	}
}

// onRoll is called, with the log locked, when a segment of p has been sealed.
func (c *cleaner) onRoll(p *Partition) {
	if cfg := p.t.config.Load(); cfg.Expires() || cfg.Compact || p.clean.trimmed.Load() {
		p.clean.markPending()
		c.wake()
	}
}

func (c *cleaner) run() {
	defer close(c.done)
	for {
		select {
		case <-c.ctx.Done():
			return
		case <-c.kick:
		}
		if c.runRound() {
			c.b.wheel.Schedule(&c.timer, max(c.b.o.Clean.Interval, time.Second))
		}
	}
}

// runRound runs each task once and reports whether a later round is needed.
func (c *cleaner) runRound() bool {
	offsets := c.expireOffsets()
	txns := c.expireTxns()
	expires := c.applyRetention()
	compacts := c.ctx.Err() == nil && c.compact()
	return offsets || txns || expires || compacts
}

// forEachPartition calls fn for the partitions that match policy or were trimmed, until the cleaner stops. It reports
// whether a later round is needed.
func (c *cleaner) forEachPartition(policy func(cfg *topicConfig) bool, fn func(p *Partition)) (any bool) {
	for _, t := range c.b.sortedTopics() {
		has := policy(t.config.Load())
		any = any || has
		for _, p := range t.Partitions() {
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

// rateLimiter limits the I/O rate of compaction.
type rateLimiter struct {
	rate  int64     // bytes a second; 0: no limit
	ready time.Time // when the bytes admitted so far are within the rate
}

// maxBurst is how far work may run ahead of the rate. Timers are not more precise than this.
const maxBurst = 20 * time.Millisecond

// wait accounts for n bytes, and sleeps if they exceed the rate.
func (p *rateLimiter) wait(ctx context.Context, n int) error {
	if p.rate <= 0 {
		return nil
	}
	cost := time.Duration(float64(n) / float64(p.rate) * float64(time.Second))
	now := time.Now()
	if p.ready.Before(now) {
		p.ready = now
	}
	p.ready = p.ready.Add(cost)
	ahead := p.ready.Sub(now)
	if ahead < maxBurst {
		return nil
	}
	t := time.NewTimer(ahead)
	defer t.Stop()
	select {
	case <-t.C:
		return nil
	case <-ctx.Done():
		return kafka.ErrClosed
	}
}
