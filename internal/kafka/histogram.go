package kafka

import (
	"iter"
	"math"
	"sync/atomic"
	"time"
)

// bucketBounds are the buckets' inclusive upper bounds. They reach from a sync of a fast disk to a job of hours.
var bucketBounds = [...]time.Duration{
	100 * time.Microsecond, 250 * time.Microsecond, 500 * time.Microsecond,
	time.Millisecond, 2500 * time.Microsecond, 5 * time.Millisecond,
	10 * time.Millisecond, 25 * time.Millisecond, 50 * time.Millisecond,
	100 * time.Millisecond, 250 * time.Millisecond, 500 * time.Millisecond,
	time.Second, 2500 * time.Millisecond, 5 * time.Second, 10 * time.Second, 30 * time.Second,
	time.Minute, 5 * time.Minute, 15 * time.Minute, time.Hour, 6 * time.Hour,
}

// bucketOf returns the number of d's bucket. The last one has no bound.
func bucketOf(d time.Duration) int {
	for i, bound := range &bucketBounds {
		if d <= bound {
			return i
		}
	}
	return len(bucketBounds)
}

// Histogram counts durations in fixed buckets from 100 µs to 6 h. It is a plain value, and empty when zero.
type Histogram struct {
	counts  [len(bucketBounds) + 1]int64
	seconds float64 // a time.Duration would overflow after ten million jobs that have each waited for a quarter hour
}

// Observe adds a duration. A negative one counts as 0.
func (h *Histogram) Observe(d time.Duration) {
	h.counts[bucketOf(d)]++
	h.seconds += float64(max(d, 0)) / float64(time.Second)
}

// Count returns the number of durations.
func (h Histogram) Count() (n int64) {
	for _, count := range h.counts {
		n += count
	}
	return n
}

// Seconds returns the sum of the durations.
func (h Histogram) Seconds() float64 { return h.seconds }

// Buckets yields each upper bound in rising order, with the number of durations that are at most that long.
func (h Histogram) Buckets() iter.Seq2[time.Duration, int64] {
	return func(yield func(time.Duration, int64) bool) {
		var upTo int64
		for i, bound := range bucketBounds {
			upTo += h.counts[i]
			if !yield(bound, upTo) {
				return
			}
		}
	}
}

// Quantile estimates the duration that the share q, from 0 to 1, does not exceed. Like Prometheus, it interpolates
// within a bucket, and returns at most the last bound. It returns 0 for an empty histogram.
func (h Histogram) Quantile(q float64) time.Duration {
	total := h.Count()
	if total == 0 || math.IsNaN(q) {
		return 0
	}
	rank := min(max(q, 0), 1) * float64(total)
	var lower time.Duration
	var below int64
	for bound, upTo := range h.Buckets() {
		if upTo > below && float64(upTo) >= rank {
			share := (rank - float64(below)) / float64(upTo-below)
			return lower + time.Duration(share*float64(bound-lower))
		}
		lower = bound
		below = upTo
	}
	return lower
}

// Plus returns the durations of both histograms.
func (h Histogram) Plus(other Histogram) Histogram {
	for i, count := range other.counts {
		h.counts[i] += count
	}
	h.seconds += other.seconds
	return h
}

// Since returns the durations that were added after an earlier snapshot of the same histogram.
func (h Histogram) Since(before Histogram) Histogram {
	for i, count := range before.counts {
		h.counts[i] -= count
	}
	h.seconds -= before.seconds
	return h
}

// SharedHistogram is a Histogram that goroutines fill without a lock. Its sum holds 292 years.
type SharedHistogram struct {
	counts [len(bucketBounds) + 1]atomic.Int64
	nanos  atomic.Int64
}

// Observe adds a duration, which is not negative.
func (s *SharedHistogram) Observe(d time.Duration) {
	s.counts[bucketOf(d)].Add(1)
	s.nanos.Add(int64(d))
}

// Snapshot returns the durations so far. A duration that is being added may be missing from the sum.
func (s *SharedHistogram) Snapshot() (h Histogram) {
	for i := range s.counts {
		h.counts[i] = s.counts[i].Load()
	}
	h.seconds = time.Duration(s.nanos.Load()).Seconds()
	return h
}
