// Package overload decides how many more jobs a queue takes under MaxOpenJobs and MaxWait. It is pure: the queue tells it what happens,
// under its lock, and package bound does the waiting and the refusals.
//
// A new job waits for the ready jobs that no idle worker is about to take, and one of those starts in each interval of the queue's Pace.
// For example, 8 workers and jobs of 100 ms give an interval of 12.5 ms, so 80 ready jobs are a wait of 1 s. That knows of an overload
// when it begins, where the wait of the oldest job would show it only one wait later. The oldest job decides only while no job starts.
//
// MaxWait refuses only for jobs that workers will start without the help of a new one. So it refuses nothing while the queue has no
// worker, and it leaves out the jobs that idle workers cannot start; see BusyPeriod.
package overload

import (
	"time"

	"github.com/runnelmq/runnel/internal/bound"
	"github.com/runnelmq/runnel/internal/kafka"
)

// Census is a queue at one moment. Records that the queue has not read count as ready.
type Census struct {
	Open, Ready int64
	// InWork counts the jobs that workers have, and Idle the jobs that waiting workers could take now.
	InWork, Idle int64
	// OldestReady is how long the oldest ready job has waited. It is needed only if Workload.HasStalled.
	OldestReady time.Duration
	HasWorkers  bool
}

// Workload is what a queue remembers of its workers.
type Workload struct {
	Pace Pace
	Busy BusyPeriod
}

// HasStalled reports whether the workers have been busy for longer than limit without starting a job.
func (w *Workload) HasStalled(limit time.Duration, now time.Time) bool {
	return min(w.Busy.lasts(now), now.Sub(w.Pace.lastStart)) > limit
}

// Bounds are a queue's name and limits. A limit of 0 is none.
type Bounds struct {
	Queue       string
	MaxOpenJobs int64
	MaxWait     time.Duration
}

// AreSet reports whether the queue has a bound.
func (b Bounds) AreSet() bool { return b.MaxOpenJobs > 0 || b.MaxWait > 0 }

// FullError returns the error of MaxWait if only that is set, and otherwise that of MaxOpenJobs.
func (b Bounds) FullError() kafka.FullError {
	if b.MaxOpenJobs == 0 && b.MaxWait > 0 {
		return b.waitError()
	}
	return kafka.FullError{Bound: kafka.MaxOpenJobs, Limit: b.MaxOpenJobs, Reader: b.Queue}
}

func (b Bounds) waitError() kafka.FullError {
	return kafka.FullError{Bound: kafka.MaxWait, Limit: int64(b.MaxWait), Reader: b.Queue}
}

// A reading holds for longestHold. Under MaxWait, jobs also become ready or late by themselves, so a reading with room holds for a tenth
// of that limit, and for shortestHold while the pace is not known.
const (
	shortestHold = 10 * time.Millisecond
	longestHold  = 500 * time.Millisecond
)

// Read returns how many more jobs fit under the tighter of the bounds.
func (b Bounds) Read(c Census, w *Workload, now time.Time) bound.Reading {
	reading := bound.Reading{Room: bound.Unlimited, Full: b.FullError(), HoldsFor: longestHold}
	interval := w.Pace.Interval(c, w.Busy.lasts(now))
	c.Ready = max(c.Ready-w.Busy.unstartable(b.MaxWait, now), 0)
	if b.MaxOpenJobs > 0 {
		reading.Room = b.MaxOpenJobs - c.Open
	}
	if b.MaxWait > 0 && c.HasWorkers {
		if c.Ready > 0 && w.HasStalled(b.MaxWait, now) && c.OldestReady > b.MaxWait {
			return bound.Reading{Full: b.waitError(), HoldsFor: longestHold} // nothing tells when the next job will start
		}
		if room := roomForWait(b.MaxWait, interval, c); room < reading.Room {
			reading.Room = room
			reading.Full = b.waitError()
		}
	}
	if b.MaxWait > 0 && reading.Room > 0 {
		reading.HoldsFor = shortestHold
		if w.Pace.runTime.isKnown() {
			reading.HoldsFor = min(max(b.MaxWait/10, shortestHold), longestHold)
		}
	}

	// The jobs beyond the bound must go first, and then one more. The pace says nothing about those that wait for a time, key or signal.
	if surplus := max(-reading.Room, 0) + 1; surplus <= c.Ready+c.InWork {
		reading.Full.RetryAfter = time.Duration(min(float64(surplus)*float64(interval), float64(longestAdvice)))
	}
	return reading
}

// longestAdvice keeps RetryAfter from overflowing.
const longestAdvice = 365 * 24 * time.Hour

// roomForWait returns how many more jobs would wait no longer than limit. A job with no ready one before it always fits.
func roomForWait(limit, interval time.Duration, c Census) int64 {
	if interval <= 0 {
		return bound.Unlimited
	}
	return min(int64(limit/interval), bound.Unlimited) + c.Idle - c.Ready + 1
}
