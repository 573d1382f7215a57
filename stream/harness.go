package stream

import (
	"maps"
	"slices"

	"github.com/runnelmq/runnel/internal/kafka"
)

// harness implements broker.Clients: what package streamtest does to an engine from outside.
type harness struct{ e *Engine }

func (h harness) Kill() {
	e := h.e
	e.mu.Lock()
	if !e.mu.closed {
		defer close(e.ended)
	}
	e.mu.closed = true
	e.killed.Store(true)
	clients := slices.Collect(maps.Keys(e.mu.clients))
	e.mu.Unlock()
	for _, c := range clients {
		c.kill()
	}
	_ = e.b.Close() // the disk refuses what it writes
}

// errIfKilled is for calls that have nothing to do after a Close. After a kill they must not report success.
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
	p.pool.disable(kafka.ErrClosed)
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
	q.mu.Lock()
	q.beginClose()
	q.mu.Unlock()
	q.abort()
	q.m.StopAcquiring()
}
