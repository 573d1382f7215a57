package intake

import (
	"context"
	"sync"
	"sync/atomic"
	"time"
)

// Throttle makes the producers of records with an id or a due time wait while an open queue is behind with classifying
// them, as an insert waits for the indexes of a database. Each such record takes a credit, and rounds grant them.
type Throttle struct {
	wake  func()
	limit func() int64

	isOn   atomic.Bool // the queue is open
	credit atomic.Int64

	classified int64 // records with an id or a due time since the last grant; the queue's lock guards it

	mu      sync.Mutex // a leaf
	granted *grant     // the next one; nil: no producer waits for it
}

// grant is the end of a wait for credit.
type grant struct {
	done     chan struct{}
	caughtUp bool // the queue has nothing left that it could classify
}

const (
	// MaxThrottleWait limits how long a producer waits for one round, since the producer may itself be what keeps the queue from running
	// a round.
	MaxThrottleWait = 100 * time.Millisecond
	// MinThrottleDeadline is the time that a producer keeps for its own work. If less is left until its deadline, it is not throttled.
	MinThrottleDeadline = 30 * time.Second
)

// NewThrottle returns a throttle that is off. wake asks for a round, and limit returns ledger.Limits.Credit. Neither may need the
// queue's lock.
func NewThrottle(wake func(), limit func() int64) *Throttle {
	return &Throttle{wake: wake, limit: limit}
}

// SetOn says whether the queue is open.
func (t *Throttle) SetOn(on bool) { t.isOn.Store(on) }

// Take takes one credit for each record. It blocks while the queue is too far behind, or until ctx ends. The caller must not hold the
// queue's lock.
func (t *Throttle) Take(ctx context.Context, records int64) {
	if !t.isOn.Load() {
		return
	}
	if left := t.credit.Add(-records); left < 0 {
		t.awaitCredit(ctx, min(records, -left))
	}
}

// awaitCredit blocks a producer that has overdrawn the credit, until the queue has caught up or has granted enough credit for its
// records. Each grant resets a negative credit, so that one producer's debt does not hold up the others. A single record therefore waits
// for only one round.
func (t *Throttle) awaitCredit(ctx context.Context, records int64) {
	for owed := records; owed > 0 && t.isOn.Load(); {
		if deadline, ok := ctx.Deadline(); ok && time.Until(deadline) < MinThrottleDeadline {
			return
		}
		next := t.nextGrant()
		t.wake()
		timer := time.NewTimer(MaxThrottleWait)
		select {
		case <-next.done:
			timer.Stop()
		case <-ctx.Done():
			timer.Stop()
			return
		case <-timer.C:
			limit := t.limit()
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

func (t *Throttle) nextGrant() *grant {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.granted == nil {
		t.granted = &grant{done: make(chan struct{})}
	}
	return t.granted
}

// HasWaiters reports whether a producer waits for the next grant.
func (t *Throttle) HasWaiters() bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.granted != nil
}

// NoteClassified counts a record with an id or a due time. It needs the queue's lock.
func (t *Throttle) NoteClassified() { t.classified++ }

// Grant gives the producers new credit, and wakes those that wait. Each round calls it after classifying. A queue that has caught up
// grants the full limit. A queue that is behind grants half as many records as it has classified, so that it catches up.
func (t *Throttle) Grant(limit int64, caughtUp bool) {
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
