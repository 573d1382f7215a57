package queue

import (
	"fmt"
	"time"

	"github.com/runnelmq/runnel/internal/kafka"
)

// This file joins package stall to the leases and the callers of Wait.

// addHandlerWait follows the finding that a handler waits for an open job.
func (q *Queue) addHandlerWait(handler *Lease, w *watch) {
	q.stalls.Add(handler, w, time.Now())
	q.checkStall()
}

func (q *Queue) checkStallOnTimer() {
	if q.lock() == nil {
		defer q.unlockAndSave()
		q.checkStall()
	}
}

// checkStall fails the newest wait if no worker can go on, and sets the timer for the next check.
func (q *Queue) checkStall() {
	now := time.Now()
	workers := len(q.leases) + len(q.requests) + q.sessions // a Kafka client's handlers are never seen to wait
	isBlocked := func(l *Lease, w *watch) bool { return !l.ended && len(w.changed) == 0 }
	if newest, isStalled := q.stalls.Check(now, workers, isBlocked); isStalled {
		newest.isStalled = true
		newest.signal()
	}
	if delay, ok := q.stalls.NextCheck(now); ok && q.stopped == nil {
		q.clock.schedule(&q.stallTimer, delay)
	}
}

func (q *Queue) stallError() error {
	return fmt.Errorf("%w: all workers of queue %q wait for its jobs, and none is free to run them; in a handler, use job.All, "+
		"which waits without a worker", kafka.ErrInvalidConfig, q.name)
}
