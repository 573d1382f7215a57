package client

import (
	"context"
	"sync"
	"sync/atomic"
	"time"
)

// Deadlines makes the contexts of handlers that run one after the other under one parent, which has no deadline. They behave like those
// of context.WithDeadline. But such a context costs a timer and an entry in its parent, which only a handler that looks at it needs. So it
// is made at the first look. Only one goroutine may call the methods of Deadlines.
type Deadlines struct {
	parent  context.Context
	current atomic.Pointer[lazyDeadline]
	cancel  context.CancelFunc // of the current context
	detach  func() bool
}

// NewDeadlines returns Deadlines for a parent. The caller must Close it.
func NewDeadlines(parent context.Context) *Deadlines {
	d := &Deadlines{parent: parent}
	d.cancel = func() { d.current.Swap(nil).cancel() }
	// Later on, a context could not tell whether its deadline or the end of its parent has come first.
	d.detach = context.AfterFunc(parent, func() {
		if c := d.current.Load(); c != nil {
			c.resolve()
		}
	})
	return d
}

// Next returns the context of the next handler. The caller must call cancel once, before it calls Next again.
func (d *Deadlines) Next(deadline time.Time) (_ context.Context, cancel context.CancelFunc) {
	c := &lazyDeadline{parent: d.parent, deadline: deadline}
	d.current.Store(c)
	if d.parent.Err() != nil {
		return context.WithDeadline(d.parent, deadline)
	}
	return c, d.cancel
}

// Close stops watching the parent.
func (d *Deadlines) Close() { d.detach() }

// lazyDeadline is a context that leaves its answers to one of package context, which it resolves to when it is first needed.
type lazyDeadline struct {
	parent   context.Context
	deadline time.Time
	wasAsked atomic.Bool // Err has been called

	mu          sync.Mutex // for changes of the rest
	isCancelled atomic.Bool
	resolved    atomic.Pointer[cancellable]
}

type cancellable struct {
	context.Context
	cancel context.CancelFunc
}

func (c *lazyDeadline) Deadline() (time.Time, bool) { return c.deadline, true }

func (c *lazyDeadline) Done() <-chan struct{} { return c.resolve().Done() }

// Err answers by itself only the first call, which QueueRun makes. A handler may ask in a loop, and the resolved context reads no clock.
func (c *lazyDeadline) Err() error {
	if c.resolved.Load() == nil && !c.wasAsked.Swap(true) && c.isUntouched() {
		return nil
	}
	return c.resolve().Err()
}

// Value also lets package context find the resolved context, for Cause and for derived contexts. It calls Done or Err before that.
func (c *lazyDeadline) Value(key any) any {
	if resolved := c.resolved.Load(); resolved != nil {
		return resolved.Value(key)
	}
	return c.parent.Value(key)
}

// isUntouched reports whether the context has neither been resolved nor has a reason to end.
func (c *lazyDeadline) isUntouched() bool {
	return c.resolved.Load() == nil && !c.isCancelled.Load() && c.parent.Err() == nil && time.Until(c.deadline) > 0
}

// resolve returns the context that answers from now on.
func (c *lazyDeadline) resolve() *cancellable {
	if resolved := c.resolved.Load(); resolved != nil {
		return resolved
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	if resolved := c.resolved.Load(); resolved != nil {
		return resolved
	}

	// If the parent had ended before the cancel or the deadline, the context would have been resolved then.
	resolved := new(cancellable)
	switch {
	case c.isCancelled.Load():
		resolved.Context, resolved.cancel = context.WithCancel(context.WithoutCancel(c.parent))
		resolved.cancel()
	case time.Until(c.deadline) <= 0:
		resolved.Context, resolved.cancel = context.WithDeadline(context.WithoutCancel(c.parent), c.deadline)
	default:
		resolved.Context, resolved.cancel = context.WithDeadline(c.parent, c.deadline)
	}
	c.resolved.Store(resolved)
	return resolved
}

func (c *lazyDeadline) cancel() {
	c.mu.Lock()
	isUntouched := c.isUntouched()
	c.isCancelled.Store(isUntouched)
	c.mu.Unlock()
	if !isUntouched {
		c.resolve().cancel()
	}
}
