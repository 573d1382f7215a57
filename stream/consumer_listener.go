package stream

import (
	"context"
	"slices"
	"time"

	"github.com/runnelmq/runnel/internal/base/diskwatch"
	"github.com/runnelmq/runnel/internal/kafka"
)

// RebalanceListener is notified when the group changes a consumer's assignment (ConsumerRebalanceListener). It runs inside a
// poll, Subscribe, Assign, Unsubscribe or Close of the consumer, on the calling goroutine. Client.Close runs it on another
// goroutine. The listener may use the consumer but must not poll. While it runs, a Close on another goroutine waits until its
// context ends at most, and a call that replaces the subscription waits for up to MaxPollInterval. A callback that exceeds
// MaxPollInterval removes the member from its group. A panic is recovered and logged.
type RebalanceListener interface {
	// Assigned is called after partitions are added to the assignment. Unlike in Kafka, it is not called if a rebalance
	// adds none.
	Assigned(tps []TopicPartition)
	// Revoked is called before partitions are removed. The consumer owns them until it returns, so it can still commit.
	Revoked(tps []TopicPartition)
	// Lost is called when the consumer no longer owns partitions: it exceeded MaxPollInterval, another instance fenced
	// it, or their topic was deleted. Their offsets can no longer be committed. A Close that runs because of a panic
	// also calls Lost, in place of Revoked.
	Lost(tps []TopicPartition)
}

// notifyLost reports the lost partitions to the listener.
func (c *consumer) notifyLost(context.Context) error {
	c.mu.Lock()
	tps := c.mu.member.lost
	c.mu.member.lost = nil
	c.mu.Unlock()
	c.callListener(RebalanceListener.Lost, tps)
	return nil
}

// notifyGivingUpAll tells the listener of a member that all its partitions are about to be removed. After a panic they are lost
// rather than revoked, because many listeners commit in Revoked.
func (c *consumer) notifyGivingUpAll() {
	c.mu.Lock()
	tps := c.assigned()
	inGroup := c.mu.member.id != ""
	crashed := c.mu.crashed
	c.mu.Unlock()
	switch {
	case !inGroup:
	case crashed:
		c.callListener(RebalanceListener.Lost, tps)
	default:
		c.callListener(RebalanceListener.Revoked, tps)
	}
}

// callListener calls a method of the listener. No lock is held except c.polling, and not even that if Close timed out
// waiting for it. Nested calls, caused by the listener itself, do nothing.
func (c *consumer) callListener(method func(l RebalanceListener, tps []TopicPartition), tps []TopicPartition) {
	if c.c.Listener == nil || len(tps) == 0 || c.e.killed.Load() || !c.inListener.TrySet() {
		return
	}
	defer c.inListener.Clear()
	defer func() {
		if v := recover(); v != nil {
			c.e.o.Logger.Error("rebalance listener panicked", "group", c.c.Group, "panic", v)
		}
	}()
	defer c.beginUserCallback()()
	method(c.c.Listener, slices.Clone(tps))
}

// inCallback reports whether this goroutine is inside a listener or interceptor call of a poll.
func (c *consumer) inCallback() bool {
	return c.inListener.IsCurrent() || c.inInterceptor.IsCurrent()
}

// pollActivity is the state that enforces MaxPollInterval. A poll only reads the clock once; the timer computes the
// remaining time when it fires.
type pollActivity struct {
	on            bool
	last          diskwatch.Span // since the last activity
	progress      int            // completed loop iterations; each counts as a poll
	seen          int
	lastPartition *partitionConsumer // partition of the last delivered record
	inCallback    bool               // the running poll is in application code
}

// checksPerPollInterval is how often the timer samples progress, which has no timestamp. A stalled loop is detected up
// to one sample late.
const checksPerPollInterval = 8

// startPollTimer starts enforcing MaxPollInterval; c.mu is held.
func (c *consumer) startPollTimer() {
	if p := &c.mu.activity; !p.on {
		p.on = true
		p.last = c.e.b.Disk().Span(time.Now())
		p.seen = p.progress
		c.e.b.Wheel().Schedule(&c.pollTimer, c.c.MaxPollInterval/checksPerPollInterval)
	}
}

// stopPollTimer stops enforcing MaxPollInterval; c.mu is held.
func (c *consumer) stopPollTimer() {
	c.mu.activity.on = false
	c.e.b.Wheel().Cancel(&c.pollTimer)
}

// recordPoll notes that the consumer has polled; c.mu is held.
func (c *consumer) recordPoll() {
	if p := &c.mu.activity; p.on {
		p.last, p.seen = c.e.b.Disk().Span(time.Now()), p.progress
		c.busySince.Store(int64(p.last.Began.Sub(c.created)))
	}
}

const notBusy = -1

// busyFor returns how long the consumer has been running the application's code. It takes no lock.
func (c *consumer) busyFor() time.Duration {
	since := c.busySince.Load()
	if since == notBusy {
		return 0
	}
	return time.Since(c.created) - time.Duration(since)
}

// isPolling reports whether a poll is running, and is not in the application's code; c.mu is held.
func (c *consumer) isPolling() bool {
	return len(c.polling) > 0 && (!c.mu.revokingIdle || c.queuedPolls.Load() > 0) && !c.mu.activity.inCallback
}

// beginUserCallback marks the poll as running application code until end is called. MaxPollInterval applies to that
// time too.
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
		c.busySince.Store(notBusy)
	}
}

// checkPollTimeout removes the member from its group if it has exceeded MaxPollInterval. pollTimer calls it.
func (c *consumer) checkPollTimeout() {
	c.mu.Lock()
	defer c.unlockAndSendLeaves()
	p := &c.mu.activity
	if !p.on {
		return
	}
	c.mu.subscribedEnds.dropIfExpired()
	if c.isPolling() || p.progress != p.seen { // polling, or making progress
		p.last, p.seen = c.e.b.Disk().Span(time.Now()), p.progress
	}
	limit := c.c.MaxPollInterval
	if left := p.last.Left(limit); left > 0 {
		c.e.b.Wheel().Schedule(&c.pollTimer, min(left, limit/checksPerPollInterval))
		return
	}
	c.mu.member.evicted = c.reportPollTimeout(time.Since(p.last.Began))
	c.loseAndLeaveGroup()
}

// reportPollTimeout reports and returns the timeout error, which names the last delivered record; c.mu is held.
func (c *consumer) reportPollTimeout(elapsed time.Duration) *PollTimeoutError {
	e := &PollTimeoutError{Member: c.mu.member.id, Offset: kafka.NoOffset, Elapsed: elapsed, Limit: c.c.MaxPollInterval}
	if pc := c.mu.activity.lastPartition; pc != nil {
		e.TopicPartition, e.Offset = pc.tp, pc.position-1
	}
	c.e.o.Logger.Warn("member removed from consumer group: MaxPollInterval exceeded", "group", c.c.Group, "error", e)
	c.e.pollTimeouts.add(c, e)
	if event := c.e.o.Events.PollTimeout; event != nil {
		event(c.c.Group, e.Member, e.TopicPartition, e.Offset, e.Elapsed)
	}
	return e
}
