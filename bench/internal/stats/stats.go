// Package stats summarizes measurements.
package stats

import (
	"slices"
	"time"
)

// Median returns the middle value, or the mean of both that are in the middle.
func Median(values []float64) float64 {
	s := slices.Sorted(slices.Values(values))
	n := len(s)
	if n%2 == 1 {
		return s[n/2]
	}
	return (s[n/2-1] + s[n/2]) / 2
}

// Spread returns the greatest value divided by the least.
func Spread(values []float64) float64 { return slices.Max(values) / slices.Min(values) }

// Percentile returns the value below which the share p of the values lies; values are sorted.
func Percentile(values []time.Duration, p float64) time.Duration {
	return values[min(int(p*float64(len(values))), len(values)-1)]
}
