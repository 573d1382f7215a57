package wait

import (
	"fmt"
	"time"

	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/queue/lease"
)

// This file joins package stall to the leases and the callers of Wait.

// NoteFreeWorker says that a worker has ended its job, or its wait for one.
func (ws *Waits) NoteFreeWorker() { ws.stalls.NoteFreeWorker(ws.queue.Now.Time) }

// StopTimer cancels the timer that checks for stalls. Call it when the queue has stopped.
func (ws *Waits) StopTimer() { ws.queue.Clock.Cancel(&ws.stallTimer) }

// addHandlerWait tells the stall detector that a handler waits for an open job, and checks for a stall.
func (ws *Waits) addHandlerWait(handler *lease.Lease, w *watch) {
	ws.stalls.Add(handler, w, time.Now())
	ws.checkStall()
}

func (ws *Waits) checkStallOnTimer() {
	if ws.queue.Lock() == nil {
		defer ws.queue.UnlockAndSave()
		ws.checkStall()
	}
}

// checkStall fails the newest wait if all workers are blocked, and sets the timer for the next check.
func (ws *Waits) checkStall() {
	now := time.Now()
	workers := ws.leases.Len() + ws.otherWorkers()
	isBlocked := func(l *lease.Lease, w *watch) bool { return !l.HasEnded() && len(w.changed) == 0 }
	if newest, isStalled := ws.stalls.Check(now, workers, isBlocked); isStalled {
		newest.isStalled = true
		newest.signal()
	}
	if delay, ok := ws.stalls.NextCheck(now); ok && ws.queue.Stopped == nil {
		ws.queue.Clock.Schedule(&ws.stallTimer, delay)
	}
}

func (ws *Waits) stallError() error {
	return fmt.Errorf("%w: all workers of queue %q wait for its jobs, and none is free to run them; in a handler, use job.All, "+
		"which waits without a worker", kafka.ErrInvalidConfig, ws.queue.Name)
}
