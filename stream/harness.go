package stream

import (
	"maps"
	"slices"

	"github.com/runnelmq/runnel/internal/broker"
	"github.com/runnelmq/runnel/internal/kafka"
)

// harness implements broker.Clients: what package streamtest does to an engine from outside.
//
// A crash halts the disk, so that every later change fails with ErrClosed, and mutes the logger and the events. It then
// marks each client closed, closes the broker, and opens an image of the disk. A new kind of client needs a kill method
// that waits for nothing.
type harness struct{ e *Engine }

func (h harness) Kill() {
	e := h.e
	e.mu.Lock()
	if !e.mu.closed {
		close(e.closing)
		defer close(e.ended)
	}
	e.mu.closed = true
	e.killed.Store(true)
	clients := slices.Collect(maps.Keys(e.mu.clients))
	txns := slices.Collect(maps.Values(e.mu.queueTxns))
	e.mu.Unlock()
	e.b.Remote.Abandon()
	for _, c := range clients {
		c.kill()
	}
	for _, t := range txns {
		t.kill()
	}
	_ = e.b.Close() // the disk refuses what it writes
	e.processors.CloseCopies()
}

// errIfKilled returns ErrClosed if a test has killed the engine. Calls that succeed trivially after a Close use it, because they
// must not report success after a kill.
func (e *Engine) errIfKilled() error {
	if e.killed.Load() {
		return kafka.ErrClosed
	}
	return nil
}

// kill fails all records. Their callbacks still run, because the program may be waiting for them.
func (p *producer) kill() {
	if !p.closed.Swap(true) {
		defer close(p.ended)
	}
	p.interruptWaits(kafka.ErrClosed)
	p.forceClose.Store(true)
	p.cancel(kafka.ErrClosed)
	p.eachPartition(p.failAll)
	p.callbacks.startNow()
}

// kill ends polls. The cursors stay open, because a poll may still be using them.
func (c *consumer) kill() {
	c.mu.Lock()
	defer c.mu.Unlock()
	if !c.mu.closing {
		close(c.closing)
		close(c.ended)
	}
	c.mu.closing, c.mu.closed = true, true
	c.stopPollTimer()
	c.waiter.Wake()
}

// kill ends Run without a drain.
func (q *queueClient) kill() {
	q.life.BeginClose()
	q.life.Abort()
	q.member.StopAcquiring()
}

func (h harness) Rebalance(group string) int {
	return h.eachMember(group, nil, func(c *consumer) {
		c.mu.member.revokeAll = true
		c.requestHeartbeat(false)
	})
}

func (h harness) Evict(group string, ids []string) int {
	return h.eachMember(group, ids, func(c *consumer) {
		c.mu.member.evicted = c.reportPollTimeout(c.c.MaxPollInterval)
		c.loseAndLeaveGroup()
		c.waiter.Wake()
	})
}

// eachMember calls fn, with c.mu held, for the members with these ids, or for all. It returns their number.
func (h harness) eachMember(group string, ids []string, fn func(c *consumer)) (n int) {
	for _, c := range h.e.consumers(group) {
		c.mu.Lock()
		if id := c.mu.member.id; id != "" && !c.mu.closing && (len(ids) == 0 || slices.Contains(ids, id)) {
			fn(c)
			n++
		}
		c.unlockAndSendLeaves()
	}
	return n
}

func (h harness) Groups() (groups []string) {
	h.e.mu.Lock()
	defer h.e.mu.Unlock()
	for client := range h.e.mu.clients {
		if c, ok := client.(*consumer); ok && c.c.Group != "" {
			groups = append(groups, c.c.Group)
		}
	}
	slices.Sort(groups)
	return slices.Compact(groups)
}

func (h harness) Topics(group string) (topics []string) {
	for _, c := range h.e.consumers(group) {
		c.mu.Lock()
		topics = append(topics, c.subscribedTopics()...)
		c.mu.Unlock()
	}
	return topics
}

func (h harness) ResetsToStart(group string) bool {
	consumers := h.e.consumers(group)
	return len(consumers) > 0 && !slices.ContainsFunc(consumers, func(c *consumer) bool { return c.c.Reset.startsAtEnd() })
}

func (h harness) ResumeDamaged(tp TopicPartition) { h.e.resumeDamaged(tp) }

// Broker lets package internals find the engine behind a Client, even one that wraps it.
func (a admin) Broker() *broker.Broker { return a.e.b }

// mayDelay reports whether ProduceSync must go through the buffer, where delayBatch sees its record.
func (p *producer) mayDelay(pp *partitionProducer) bool {
	return p.e.b.Injection.Faults.MayDelay(pp.p.TopicPartition().Topic)
}

// delayBatch reports whether a fault delays the next batch. A delayed batch waits as it would for a retry. No lock is held during
// that wait, so virtual time can advance. pp.mu is held.
func (p *producer) delayBatch(pp *partitionProducer) bool {
	a := pp.mu.acc
	b := a.closed.all()[0]
	if b.offered || !p.mayDelay(pp) {
		return false
	}
	b.offered = true
	a.backingOff = p.e.b.Injection.Faults.Delay(pp.p.TopicPartition().Topic, int(b.b.Count()), func() { p.retryNow(pp) })
	return a.backingOff
}
