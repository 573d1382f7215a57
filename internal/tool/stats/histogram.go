package stats

import (
	"math/bits"
	"time"
)

// Durations below 128 ns have a bucket each. Above that, each doubling has 64 buckets.
const (
	keptBits           = 7
	bucketsPerDoubling = 1 << (keptBits - 1)
	doublings          = 58 // enough for any time.Duration
)

// A Histogram summarizes any number of durations in fixed memory. The zero value is empty.
type Histogram struct {
	buckets [doublings * bucketsPerDoubling]int64
	count   int64
	sum     float64
	max     time.Duration
}

// Add counts a duration, which must not be negative.
func (h *Histogram) Add(d time.Duration) { h.AddTimes(d, 1) }

// AddTimes counts a duration n times, which is at least once.
func (h *Histogram) AddTimes(d time.Duration, n int64) {
	droppedBits := max(bits.Len64(uint64(d))-keptBits, 0)
	h.buckets[droppedBits*bucketsPerDoubling+int(d>>droppedBits)] += n
	h.count += n
	h.sum += float64(d) * float64(n)
	h.max = max(h.max, d)
}

// Merge counts all durations of another histogram.
func (h *Histogram) Merge(other *Histogram) {
	for bucket, n := range other.buckets[:] {
		h.buckets[bucket] += n
	}
	h.count += other.count
	h.sum += other.sum
	h.max = max(h.max, other.max)
}

// Count returns the number of durations.
func (h *Histogram) Count() int64 { return h.count }

// Mean returns the average. The histogram must not be empty.
func (h *Histogram) Mean() time.Duration { return time.Duration(h.sum / float64(h.count)) }

// Max returns the longest duration.
func (h *Histogram) Max() time.Duration { return h.max }

// Quantile returns the duration that perMille thousandths do not exceed. It is at most 1/64 too high, never too low.
func (h *Histogram) Quantile(perMille int64) time.Duration {
	left := (h.count*perMille + 999) / 1000
	for bucket, n := range h.buckets[:] {
		left -= n
		if left <= 0 {
			return min(longestIn(bucket), h.max)
		}
	}
	return h.max
}

// longestIn returns the longest duration that falls into a bucket.
func longestIn(bucket int) time.Duration {
	droppedBits := max(bucket/bucketsPerDoubling-1, 0)
	kept := time.Duration(bucket - droppedBits*bucketsPerDoubling)
	return (kept+1)<<droppedBits - 1
}

// A Latency sums up a histogram. Its percentiles are up to 1/64 too high.
type Latency struct {
	Avg  time.Duration `json:"avg"`
	P50  time.Duration `json:"p50"`
	P95  time.Duration `json:"p95"`
	P99  time.Duration `json:"p99"`
	P999 time.Duration `json:"p99_9"`
	Max  time.Duration `json:"max"`
}

// Latency returns nil if the histogram is empty.
func (h *Histogram) Latency() *Latency {
	if h.count == 0 {
		return nil
	}
	return &Latency{Avg: h.Mean(), P50: h.Quantile(500), P95: h.Quantile(950), P99: h.Quantile(990), P999: h.Quantile(999), Max: h.max}
}
