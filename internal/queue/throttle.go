package queue

import (
	"context"
	"sync"
	"sync/atomic"
	"time"
)

// throttle makes the producers of records with an id or a due time wait while an open queue is behind with classifying
// them, as an insert waits for the indexes of a database. Each such record takes a credit, and rounds grant them.
type throttle struct {
	isOn   atomic.Bool // the queue is open
	credit atomic.Int64

	classified int64 // such records since the last grant; Queue.mu guards it

	mu      sync.Mutex // a leaf
	granted *grant     // the next one; nil: no producer waits for it
}

// grant is the end of a wait for credit.
type grant struct {
	done     chan struct{}
	caughtUp bool // the queue has nothing left that it could classify
}

const (
	// MaxThrottleWait ends a wait for a round. The caller may itself be what keeps the queue from making one.
	MaxThrottleWait = 100 * time.Millisecond
	// minThrottleDeadline is the time that a producer keeps for itself. With less until its deadline, it does not wait.
	minThrottleDeadline = 30 * time.Second
)

// Throttle is called for records with an id or a due time that go to a topic, or that a transaction has just committed
// there. It waits while an open queue of the topic is too far behind, but not after ctx has ended.
func (c *Coordinator) Throttle(ctx context.Context, topic string, records int64) {
	for _, q := range c.QueuesOf(topic) {
		if !q.throttle.isOn.Load() {
			continue
		}
		if left := q.throttle.credit.Add(-records); left < 0 {
			q.awaitCredit(ctx, min(records, -left))
		}
	}
}

// awaitCredit follows the overdrawing of the credit. Each grant forgives that, so that one producer's debt does not hold up
// the others. A single record therefore waits for one round.
func (q *Queue) awaitCredit(ctx context.Context, records int64) {
	t := &q.throttle
	for owed := records; owed > 0 && t.isOn.Load(); {
		if deadline, ok := ctx.Deadline(); ok && time.Until(deadline) < minThrottleDeadline {
			return
		}
		next := t.nextGrant()
		q.wake()
		timer := time.NewTimer(MaxThrottleWait)
		select {
		case <-next.done:
			timer.Stop()
		case <-ctx.Done():
			timer.Stop()
			return
		case <-timer.C:
			limit := q.coordinator.limits().Credit
			t.credit.Store(limit)
			if records == 1 {
				return
			}
			owed -= limit
			continue
		}
		if next.caughtUp || records == 1 {
			return
		}
		owed -= max(t.credit.Swap(0), 1)
	}
}

func (t *throttle) nextGrant() *grant {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.granted == nil {
		t.granted = &grant{done: make(chan struct{})}
	}
	return t.granted
}

func (t *throttle) hasWaiters() bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.granted != nil
}

// grant follows the classifying of a round. A queue that is behind grants half of what it has done, so it catches up.
func (t *throttle) grant(limit int64, caughtUp bool) {
	if !caughtUp && t.classified == 0 {
		return
	}
	credit := limit
	if !caughtUp {
		credit = min(max(t.credit.Load(), 0)+t.classified/2, limit)
	}
	t.credit.Store(credit)
	t.classified = 0

	t.mu.Lock()
	defer t.mu.Unlock()
	if t.granted != nil {
		t.granted.caughtUp = caughtUp
		close(t.granted.done)
		t.granted = nil
	}
}
