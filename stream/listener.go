package stream

import (
	"context"
	"fmt"
	"runtime"
	"slices"
	"sync/atomic"
)

// tellLost tells the listener what was taken away.
func (c *consumer) tellLost(context.Context) error {
	c.mu.Lock()
	tps := c.mu.member.lost
	c.mu.member.lost = nil
	c.mu.Unlock()
	c.tell(RebalanceListener.Lost, tps)
	return nil
}

// tell calls the listener, without locks but for c.polling, which Close may have waited for in vain.
func (c *consumer) tell(what func(l RebalanceListener, tps []TopicPartition), tps []TopicPartition) {
	if c.c.Listener == nil || len(tps) == 0 || !c.teller.CompareAndSwap(0, goroutine()) { // it may call what leads here
		return
	}
	defer c.teller.Store(0)
	defer func() {
		if v := recover(); v != nil {
			c.e.o.Logger.Error("rebalance listener panicked", "group", c.c.Group, "panic", v)
		}
	}()
	defer c.awayFromPoll()()
	what(c.c.Listener, slices.Clone(tps))
}

// inCallback reports whether this goroutine polls, and calls the listener or an interceptor.
func (c *consumer) inCallback() bool { return isThis(&c.teller) || isThis(&c.shower) }

// isThis reports whether g is this goroutine.
func isThis(g *atomic.Int64) bool {
	n := g.Load()
	return n != 0 && n == goroutine()
}

// goroutine is the number of this goroutine, which a stack trace begins with: "goroutine 7 [". Only calls from within a
// callback need it, to be told from those of others.
func goroutine() (n int64) {
	var buf [32]byte
	_, _ = fmt.Sscanf(string(buf[:runtime.Stack(buf[:], false)]), "goroutine %d", &n)
	return n
}
