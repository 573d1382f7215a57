// Package stats summarizes measurements, for the benchmarks and for runnel perf.
//
// It imports nothing of the module: a comparison of two commits copies it into both, with the benchmarks.
package stats

import (
	"slices"
	"time"
)

// Median returns the middle value, or the mean of the two in the middle. It does not reorder values.
func Median(values []float64) float64 {
	sorted := slices.Sorted(slices.Values(values))
	n := len(sorted)
	if n%2 == 1 {
		return sorted[n/2]
	}
	return (sorted[n/2-1] + sorted[n/2]) / 2
}

// Spread returns the greatest value divided by the least.
func Spread(values []float64) float64 { return slices.Max(values) / slices.Min(values) }

// Percentile returns the value below which the given share of the sorted values lies. For more values than fit into
// memory, use a Histogram.
func Percentile(sorted []time.Duration, share float64) time.Duration {
	return sorted[min(int(share*float64(len(sorted))), len(sorted)-1)]
}
