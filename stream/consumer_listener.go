package stream

import (
	"context"
	"slices"
	"time"

	"github.com/runnelmq/runnel/internal/kafka"
)

// RebalanceListener hears of partitions that come and go with the group (ConsumerRebalanceListener). It is called by
// the goroutine that polls, from within the poll, or by the one that calls Subscribe, Assign, Unsubscribe or Close. It
// may use the consumer, but for polling; other goroutines that change or close the consumer wait for it. What takes
// longer than MaxPollInterval puts the member out of its group. A panic in it is contained and logged.
type RebalanceListener interface {
	// Assigned: these partitions have been added to the assignment. Where a rebalance adds none it is not called, unlike
	// Kafka's.
	Assigned(tps []TopicPartition)
	// Revoked: these partitions are about to be given up. They are the consumer's until Revoked returns, so that commits
	// work.
	Revoked(tps []TopicPartition)
	// Lost: these partitions are not the consumer's any more: it has not polled for too long, another instance has fenced
	// it, or their topic is gone. What is not committed cannot be committed any more.
	Lost(tps []TopicPartition)
}

// notifyLost tells the listener what was taken away.
func (c *consumer) notifyLost(context.Context) error {
	c.mu.Lock()
	tps := c.mu.member.lost
	c.mu.member.lost = nil
	c.mu.Unlock()
	c.callListener(RebalanceListener.Lost, tps)
	return nil
}

// callListener calls the listener, without locks but for c.polling, which Close may have waited for in vain.
func (c *consumer) callListener(method func(l RebalanceListener, tps []TopicPartition), tps []TopicPartition) {
	if c.c.Listener == nil || len(tps) == 0 || !c.listenerGoroutine.CompareAndSwap(0, goroutine()) { // it may call what leads here
		return
	}
	defer c.listenerGoroutine.Store(0)
	defer func() {
		if v := recover(); v != nil {
			c.e.o.Logger.Error("rebalance listener panicked", "group", c.c.Group, "panic", v)
		}
	}()
	defer c.beginUserCallback()()
	method(c.c.Listener, slices.Clone(tps))
}

// inCallback reports whether this goroutine polls, and calls the listener or an interceptor.
func (c *consumer) inCallback() bool {
	return isThis(&c.listenerGoroutine) || isThis(&c.interceptorGoroutine)
}

// pollActivity watches that a member of a group polls. A poll costs it one look at the clock; the timer finds out by
// itself how much time is left.
type pollActivity struct {
	on            bool
	last          time.Time // when the consumer was last heard of
	progress      int       // records that Records has yielded, which is as good as a poll
	seen          int
	lastPartition *partitionConsumer // whose record was handed over last
	inCallback    bool               // the poll that runs has called code of the user
}

// checksPerPollInterval is how often the timer looks within the interval for progress of Records, of which it does not know when it
// was. It finds out that there is none so much too late.
const checksPerPollInterval = 8

// startPollTimer begins to watch; c.mu is held.
func (c *consumer) startPollTimer() {
	if p := &c.mu.activity; !p.on {
		p.on, p.last, p.seen = true, time.Now(), p.progress
		c.e.b.Wheel().Schedule(&c.pollTimer, c.c.MaxPollInterval/checksPerPollInterval)
	}
}

// stopPollTimer ends the watch; c.mu is held.
func (c *consumer) stopPollTimer() {
	c.mu.activity.on = false
	c.e.b.Wheel().Cancel(&c.pollTimer)
}

// recordPoll notes that the consumer has polled; c.mu is held.
func (c *consumer) recordPoll() {
	if p := &c.mu.activity; p.on {
		p.last, p.seen = time.Now(), p.progress
	}
}

// beginUserCallback notes that a poll calls code of the user, which is not to take longer than the interval either, until
// end is called.
func (c *consumer) beginUserCallback() (end func()) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.recordPoll()
	c.mu.activity.inCallback = true
	return func() {
		c.mu.Lock()
		defer c.mu.Unlock()
		c.recordPoll()
		c.mu.activity.inCallback = false
	}
}

// checkPollTimeout is what the timer does: a member that has not polled for too long is out of the group.
func (c *consumer) checkPollTimeout() {
	c.mu.Lock()
	defer c.unlockAndSendLeaves()
	p := &c.mu.activity
	if !p.on {
		return
	}
	if len(c.polling) > 0 && !p.inCallback || p.progress != p.seen { // it is at it
		p.last, p.seen = time.Now(), p.progress
	}
	limit := c.c.MaxPollInterval
	elapsed := time.Since(p.last)
	if left := limit - elapsed; left > 0 {
		c.e.b.Wheel().Schedule(&c.pollTimer, min(left, limit/checksPerPollInterval))
		return
	}
	c.mu.member.evicted = c.reportPollTimeout(elapsed)
	c.loseAndLeaveGroup()
}

// reportPollTimeout says what a member that has not polled for so long had in hand; c.mu is held.
func (c *consumer) reportPollTimeout(elapsed time.Duration) *PollTimeoutError {
	e := &PollTimeoutError{Member: c.mu.member.id, Offset: kafka.NoOffset, Elapsed: elapsed, Limit: c.c.MaxPollInterval}
	if pc := c.mu.activity.lastPartition; pc != nil {
		e.TopicPartition, e.Offset = pc.tp, pc.position-1
	}
	c.e.o.Logger.Warn("member removed from consumer group: MaxPollInterval exceeded", "group", c.c.Group, "error", e)
	return e
}
