// Package stall notices that all workers of a queue wait for jobs of that queue, which none of them is free to run. It decides
// which wait has to fail. Nothing here is safe for concurrent use.
package stall

import (
	"slices"
	"time"
)

const (
	// Patience is how long all workers wait before one wait fails.
	Patience = 10 * time.Second
	// memory is how long after a stall further stalls fail at once. A backlog of such jobs would otherwise take Patience for each.
	memory = time.Minute
	// recheck is the time between two checks while the last stall is more recent than memory. An external worker can begin a wait
	// before its last job's acknowledgement has arrived, and is counted twice until then.
	recheck = 50 * time.Millisecond
)

// Detector tracks the waits of a queue's handlers. Worker and Wait are the types by which its caller identifies workers and waits. The
// zero value has no waits.
type Detector[Worker, Wait comparable] struct {
	waits      []wait[Worker, Wait] // oldest first
	lastChange time.Time
	lastStall  time.Time
}

type wait[Worker, Wait comparable] struct {
	worker Worker
	wait   Wait
}

// Add notes that a worker has begun to wait.
func (d *Detector[Worker, Wait]) Add(worker Worker, w Wait, now time.Time) {
	d.waits = append(d.waits, wait[Worker, Wait]{worker, w})
	d.lastChange = now
}

// Remove undoes Add.
func (d *Detector[Worker, Wait]) Remove(w Wait) {
	d.waits = slices.DeleteFunc(d.waits, func(other wait[Worker, Wait]) bool { return other.wait == w })
}

// NoteFreeWorker records that a worker was free at the time now, which restarts Patience. It is needed because a worker in another
// process is invisible between two of its calls.
func (d *Detector[Worker, Wait]) NoteFreeWorker(now time.Time) { d.lastChange = now }

// Check returns the wait that has to fail now, and removes it. workers is the number of workers that have a job or ask for one. isBlocked
// says whether a wait still holds up its worker.
func (d *Detector[Worker, Wait]) Check(now time.Time, workers int, isBlocked func(Worker, Wait) bool) (newest Wait, isStalled bool) {
	isDue := now.Sub(d.lastChange) >= Patience || d.hasJustStalled(now)
	if !isDue || len(d.waits) < workers {
		return newest, false
	}

	blocked := map[Worker]bool{}
	for _, w := range d.waits {
		if isBlocked(w.worker, w.wait) {
			blocked[w.worker] = true
			newest = w.wait
		}
	}
	if len(blocked) == 0 || len(blocked) < workers {
		return newest, false
	}
	d.lastStall = now
	d.Remove(newest)
	return newest, true
}

// NextCheck returns the time until Check has to be called again. If ok is false, no call is needed before the next Add.
func (d *Detector[Worker, Wait]) NextCheck(now time.Time) (_ time.Duration, ok bool) {
	left := Patience - now.Sub(d.lastChange)
	switch {
	case d.hasJustStalled(now):
		left = recheck
	case left <= 0:
		left = Patience
	}
	return left, len(d.waits) > 0
}

func (d *Detector[Worker, Wait]) hasJustStalled(now time.Time) bool {
	return now.Sub(d.lastStall) < memory
}
