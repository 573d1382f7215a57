// Package overload decides how many more jobs a queue takes under MaxOpenJobs and MaxWait. It is pure: the queue tells it what happens,
// under its lock, and package bound does the waiting and the refusals.
//
// A new job waits for the ready jobs that no idle worker is about to take, and one of those starts in each interval of the queue's Pace.
// For example, 8 workers and jobs of 100 ms give an interval of 12.5 ms, so 80 ready jobs are a wait of 1 s. That knows of an overload
// when it begins, where the wait of the oldest job would show it only one wait later. The oldest job decides only while no job starts.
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
	// OldestReady is how long the oldest ready job has waited. It is needed only if Pace.HasStalled.
	OldestReady time.Duration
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
func (b Bounds) Read(c Census, pace *Pace, now time.Time) bound.Reading {
	reading := bound.Reading{Room: bound.Unlimited, Full: b.FullError(), HoldsFor: longestHold}
	interval := pace.Interval(c, now)
	if b.MaxOpenJobs > 0 {
		reading.Room = b.MaxOpenJobs - c.Open
	}
	if b.MaxWait > 0 {
		if pace.HasStalled(b.MaxWait, now) && c.OldestReady > b.MaxWait {
			return bound.Reading{Full: b.waitError(), HoldsFor: longestHold} // nothing tells when the next job will start
		}
		if room := roomForWait(b.MaxWait, interval, c); room < reading.Room {
			reading.Room = room
			reading.Full = b.waitError()
		}
		if reading.Room > 0 {
			reading.HoldsFor = min(max(b.MaxWait/10, shortestHold), longestHold)
		}
		if reading.Room > 0 && !pace.isKnown() {
			reading.HoldsFor = shortestHold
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
