package kafka

import (
	"maps"
	"math"
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/test/kit"
)

// A bound belongs to its bucket, and durations outside all bounds count too.
func TestHistogram(t *testing.T) {
	var h Histogram
	var shared SharedHistogram
	kit.Eq(t, "median of nothing", h.Quantile(0.5), 0)
	for _, d := range []time.Duration{time.Second, 2 * time.Second, 2 * time.Second, 24 * time.Hour} {
		h.Observe(d)
		shared.Observe(d)
	}
	kit.Eq(t, "shared", shared.Snapshot(), h)
	buckets := maps.Collect(h.Buckets())
	kit.Eq(t, "buckets", []int64{buckets[time.Second/2], buckets[time.Second], buckets[6*time.Hour]}, []int64{0, 1, 3})
	kit.Eq(t, "median", h.Quantile(0.5), 1750*time.Millisecond)
	kit.Eq(t, "greatest", h.Quantile(1), 6*time.Hour)
	kit.Eq(t, "difference", h.Plus(h).Since(h), h)

	h.Observe(-time.Hour)
	kit.Eq(t, "count", h.Count(), 5)
	kit.Eq(t, "sum", h.Seconds(), 86405)
	h.Observe(math.MaxInt64)
	kit.Eq(t, "the sum holds more than a Duration", h.Seconds() > time.Duration(math.MaxInt64).Seconds(), true)
}
