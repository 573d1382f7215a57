package stats

import (
	"testing"
	"time"

	_ "github.com/runnelmq/runnel/internal/test/kit"
)

// median and spread are correct for odd and even counts, and do not reorder their input.
func TestMedianAndSpread(t *testing.T) {
	for _, c := range []struct {
		values         []float64
		median, spread float64
	}{
		{[]float64{2}, 2, 1},
		{[]float64{4, 2}, 3, 2},
		{[]float64{9, 1, 3}, 3, 9},
		{[]float64{8, 2, 4, 6}, 5, 4},
		{[]float64{5, 5, 1, 5, 10}, 5, 10},
	} {
		before := append([]float64(nil), c.values...)
		if m, s := Median(c.values), Spread(c.values); m != c.median || s != c.spread {
			t.Errorf("%v: median %v, spread %v", c.values, m, s)
		}
		for i, v := range before { // the rounds stay in order
			if c.values[i] != v {
				t.Errorf("%v has become %v", before, c.values)
			}
		}
	}
}

// percentile picks the right sample, including at 0 and 1.
func TestPercentile(t *testing.T) {
	values := make([]time.Duration, 100)
	for i := range values {
		values[i] = time.Duration(i)
	}
	for p, want := range map[float64]time.Duration{0: 0, 0.5: 50, 0.99: 99, 1: 99} {
		if got := Percentile(values, p); got != want {
			t.Errorf("%v: %d, want %d", p, got, want)
		}
	}
}

// Percentiles are never too low, and at most 1/64 too high, at every magnitude.
func TestHistogram(t *testing.T) {
	for unit := time.Nanosecond; unit < 1000*time.Hour; unit *= 3 {
		var h Histogram
		for i := range time.Duration(1000) {
			h.Add((i + 1) * unit)
		}
		for _, q := range []int64{1, 500, 990, 1000} {
			if got, want := h.Quantile(q), time.Duration(q)*unit; got < want || got > want+want/64 {
				t.Fatalf("quantile %d: %v, want %v", q, got, want)
			}
		}
	}
}
