package member

import (
	"cmp"
	"time"

	"github.com/runnelmq/runnel/internal/storage/meta"
)

// wish is a worker's values for meta.QueueSettings.
type wish struct {
	MaxAttempts int32
	Lease       time.Duration
	DeadLetter  string

	PerKey      int32
	RatePerKey  float64
	MaxOpenJobs int64
	MaxWait     time.Duration

	MaxOpenJobsPerKey int64

	DedupWindow, KeepDead, KeepFinished time.Duration
	KeepValues, HoldLateUndos           bool
}

func wishOf(settings *meta.Queue) (w wish) {
	meta.CopyQueueSettings(&w, settings)
	return w
}

// with returns the settings that keep what each of two workers relies on: the lower of each limit, and the more of all that the queue
// grants or keeps. Of two dead-letter topics it takes that of w.
func (w wish) with(other wish) wish {
	if w.MaxAttempts >= 0 && (other.MaxAttempts < 0 || other.MaxAttempts > w.MaxAttempts) { // negative: no limit
		w.MaxAttempts = other.MaxAttempts
	}
	w.Lease = max(w.Lease, other.Lease)
	w.DeadLetter = cmp.Or(w.DeadLetter, other.DeadLetter)
	w.PerKey = lowerLimit(w.PerKey, other.PerKey)
	w.RatePerKey = lowerLimit(w.RatePerKey, other.RatePerKey)
	w.MaxOpenJobs = lowerLimit(w.MaxOpenJobs, other.MaxOpenJobs)
	w.MaxOpenJobsPerKey = lowerLimit(w.MaxOpenJobsPerKey, other.MaxOpenJobsPerKey)
	w.MaxWait = lowerLimit(w.MaxWait, other.MaxWait)
	w.KeepValues = w.KeepValues || other.KeepValues
	w.HoldLateUndos = w.HoldLateUndos || other.HoldLateUndos
	return w.withMemoryOf(other)
}

// withMemoryOf is with for only the settings that say how long ids and jobs are remembered.
func (w wish) withMemoryOf(other wish) wish {
	w.DedupWindow = max(w.DedupWindow, other.DedupWindow)
	w.KeepFinished = max(w.KeepFinished, other.KeepFinished)
	if w.KeepDead != 0 && (other.KeepDead == 0 || other.KeepDead > w.KeepDead) { // 0: for ever
		w.KeepDead = other.KeepDead
	}
	return w
}

// lowerLimit returns the lower of two limits, where 0 means none.
func lowerLimit[T cmp.Ordered](a, b T) T { return min(cmp.Or(a, b), cmp.Or(b, a)) }
