package workload

import (
	"math"
	"time"
)

// This file works out what the workers and the keys of a queue allow, whatever the target.

// RetryDelay is a queue's default delay after a first failure.
const RetryDelay = time.Second

// ZipfExponent gives the most frequent of 10 000 skewed keys 15 % of the records.
const ZipfExponent = 1.1

// queueFlag returns a flag that is set and that only a queue has, or "".
func (w Workload) queueFlag() string {
	switch {
	case w.JobTime > 0:
		return "--job-time"
	case w.PerKey > 0:
		return "--per-key"
	case w.HasJobIDs:
		return "--job-ids"
	case w.FailShare > 0:
		return "--fail-share"
	}
	return ""
}

// retryDelay returns RetryDelay if any job fails.
func (w Workload) retryDelay() time.Duration {
	if w.FailShare == 0 {
		return 0
	}
	return RetryDelay
}

// workSeconds returns how long a job keeps a worker on average, with its retry.
func (w Workload) workSeconds() float64 { return w.JobTime.Seconds() * (1 + w.FailShare) }

// BusyWorkers returns how many workers a rate keeps busy.
func (w Workload) BusyWorkers(rate float64) float64 { return rate * w.workSeconds() }

// LimitsKeys reports whether a job may have to wait for others of its key.
func (w Workload) LimitsKeys() bool { return w.PerKey > 0 && w.Keys != NoKeys }

// HottestShare returns the share of a topic's records that its most frequent key has.
func (w Workload) HottestShare() float64 {
	if w.Keys != SkewedKeys {
		return 1 / float64(w.KeyCount)
	}
	summed := min(w.KeyCount, 1000)
	weights := 0.0
	for rank := range summed {
		weights += math.Pow(float64(rank+1), -ZipfExponent)
	}
	// An integral stands for the rarer keys.
	beyond := func(rank int) float64 { return math.Pow(float64(rank)+0.5, 1-ZipfExponent) / (ZipfExponent - 1) }
	return 1 / (weights + beyond(summed) - beyond(w.KeyCount))
}

// KeyLimit returns the rate at which the hottest key keeps all its slots busy, which may be infinite. A job keeps its slot while it waits
// for its retry.
func (w Workload) KeyLimit() float64 {
	slotSeconds := w.workSeconds() + w.FailShare*RetryDelay.Seconds()
	if !w.LimitsKeys() || slotSeconds == 0 {
		return math.Inf(1)
	}
	return float64(w.Topics) * float64(w.PerKey) / slotSeconds / w.HottestShare()
}
