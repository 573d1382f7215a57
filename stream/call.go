package stream

import (
	"context"
	"errors"
	"sync"

	"github.com/runnelmq/runnel/internal/kafka"
)

// syncCall tracks what a blocked caller waits for: the records of ProduceSync or ProduceAll, or the batches of Flush.
type syncCall struct {
	mu struct {
		sync.Mutex
		remaining int
		out       []Result      // one per record; errPending until resolved
		done      chan struct{} // created when wait has to block
	}
}

// errPending marks a result that is still to come. No caller sees it.
var errPending = errors.New("pending")

// newSyncCall returns a call that collects its results in out.
func newSyncCall(out []Result) *syncCall {
	c := &syncCall{}
	c.mu.out = out
	c.mu.remaining = len(out)
	for i := range out {
		out[i].Err = errPending
	}
	return c
}

// resolve sets the i-th result, unless it is already set.
func (c *syncCall) resolve(i int, rec Receipt, err error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.mu.out == nil || c.mu.out[i].Err != errPending {
		return
	}
	c.mu.out[i] = Result{rec, err}
	c.decrementLocked()
}

// expect makes the call wait for one more call of done.
func (c *syncCall) expect() {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.mu.remaining++
}

func (c *syncCall) done() {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.decrementLocked()
}

func (c *syncCall) decrementLocked() {
	c.mu.remaining--
	if c.mu.remaining == 0 && c.mu.done != nil {
		close(c.mu.done)
	}
}

// wait blocks until nothing remains or ctx ends.
func (c *syncCall) wait(ctx context.Context) error {
	c.mu.Lock()
	if c.mu.remaining == 0 {
		c.mu.Unlock()
		return nil
	}
	if c.mu.done == nil {
		c.mu.done = make(chan struct{})
	}
	done := c.mu.done
	c.mu.Unlock()
	select {
	case <-done:
		return nil
	case <-ctx.Done():
		return kafka.ContextError(ctx)
	}
}

// abandon marks the outcome of unresolved records as unknown. The results belong to the caller afterwards, and resolve
// no longer touches them.
func (c *syncCall) abandon(err error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for i := range c.mu.out {
		if c.mu.out[i].Err == errPending {
			c.mu.out[i] = Result{Err: kafka.OutcomeUnknown(err)}
		}
	}
	c.mu.out = nil
}
