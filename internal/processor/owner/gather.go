package owner

import (
	"runtime"
	"sync/atomic"
	"time"

	"github.com/runnelmq/runnel/internal/base/gather"
)

// callers keeps the callers of Update together in one transaction. Most of them call again at once, and would otherwise split
// into two groups that commit in turns.
type callers struct {
	waiter   gather.Waiter
	arrived  atomic.Int64 // in the open batch
	expected atomic.Int64 // for that batch
	waiting  atomic.Int64 // for the outcome of any batch

	// Only the committer uses these.
	sealed     int64
	sealedAt   time.Time
	lastSeen   time.Time // when a batch with callers was last sealed
	commitTime time.Duration
}

// arrive counts a caller of the open batch.
func (c *callers) arrive() {
	if c.arrived.Add(1) == c.expected.Load() {
		c.waiter.Wake()
	}
}

// yield lets other goroutines run while a caller waits. With all cores busy, the committer would otherwise wait for the loop's time
// slice of 10 ms after each sync.
func (c *callers) yield() {
	if c.waiting.Load() > 0 {
		runtime.Gosched()
	}
}

func (c *callers) noteSeal() {
	c.sealed = c.arrived.Swap(0)
	c.sealedAt = time.Now()
	if c.sealed > 0 {
		c.lastSeen = c.sealedAt
	}
}

// noteOutcome expects the callers of the sealed batch back, besides those that have come since.
func (c *callers) noteOutcome() {
	c.expected.Store(c.sealed + c.arrived.Load())
	c.commitTime = time.Since(c.sealedAt)
}

// gather waits for the expected callers, as long as the wait is worthwhile.
func (c *callers) gather() {
	expected := c.expected.Load()
	c.waiter.Wait(gather.Callers{
		Expected: int(expected), Arrived: func() int { return int(c.arrived.Load()) }, SyncTime: c.commitTime,
		Pending: func() bool { return c.arrived.Load() < expected }, MayStayAway: true,
	})
}
