package harness

import (
	"os"
	"path/filepath"
	"runtime"
	"slices"
	"time"

	"github.com/runnelmq/runnel/internal/tool/host"
	"github.com/runnelmq/runnel/internal/tool/stats"
)

// A Sample holds the figures of one measurement. What was not measured is missing.
type Sample map[Metric]float64

// Show returns a figure with its unit, or "" if it is missing.
func (s Sample) Show(m Metric) string {
	value, ok := s[m]
	if !ok {
		return ""
	}
	return m.Format(value)
}

// SetRate sets the figures that follow from the time that a number of records took.
func (s Sample) SetRate(records int, took time.Duration) {
	took = max(took, 1) // some clocks are coarse
	s[Seconds] = took.Seconds()
	s[Rate] = float64(records) / took.Seconds()
	s[PerRecord] = float64(took) / float64(records)
}

// SetRatio sets a figure to one count divided by another. A count that is not positive is unknown, and sets nothing.
func (s Sample) SetRatio(m Metric, count, per int64) {
	if count > 0 && per > 0 {
		s[m] = float64(count) / float64(per)
	}
}

// tails are the high percentiles. One call in so many is slower.
var tails = map[Metric]int{P99: 100, P999: 1000}

// SetLatencies sets the percentiles of single calls, and sorts took. It leaves out a tail that has too few calls.
func (s Sample) SetLatencies(took []time.Duration) {
	if len(took) == 0 {
		return
	}
	slices.Sort(took)
	s[P50] = float64(stats.Percentile(took, 0.5))
	s[Slowest] = float64(took[len(took)-1])
	for tail, oneIn := range tails {
		if len(took) > oneIn {
			s[tail] = float64(stats.Percentile(took, 1-1/float64(oneIn)))
		}
	}
}

// SetDelaysFromDue sets a figure from the times between when records were due and their arrival, and sorts those. A sender that has
// stalled sends the following records late, which the latencies of their calls do not show.
func (s Sample) SetDelaysFromDue(delays []time.Duration) {
	if len(delays) > 0 {
		slices.Sort(delays)
		s[DueP99] = float64(stats.Percentile(delays, 0.99))
	}
}

// SetUsage records what the process and its directory hold now.
func (s Sample) SetUsage(dir string) {
	s[Goroutines] = float64(runtime.NumGoroutine())
	if resident := host.Memory(os.Getpid()); resident > 0 {
		s[Memory] = float64(resident)
		s[OpenFiles] = float64(host.OpenFiles())
	}
	runtime.GC()
	s[Heap] = float64(memStats().HeapAlloc)
	_ = filepath.WalkDir(dir, func(_ string, entry os.DirEntry, err error) error {
		if err == nil && !entry.IsDir() {
			s[DiskFiles]++
		}
		return nil // files may disappear during the walk
	})
}

// A Series holds the samples of one side of a row, one for each round.
type Series []Sample

// Values returns a figure from the rounds that have it.
func (s Series) Values(m Metric) []float64 {
	var values []float64
	for _, sample := range s {
		if value, ok := sample[m]; ok {
			values = append(values, value)
		}
	}
	return values
}

// Median returns the median of each figure.
func (s Series) Median() Sample {
	medians := Sample{}
	for _, sample := range s {
		for m := range sample {
			medians[m] = stats.Median(s.Values(m))
		}
	}
	for tail := range tails {
		// Rounds that had too few calls are the slow ones, so the median of the others would flatter.
		if len(s.Values(tail)) < len(s) {
			delete(medians, tail)
		}
	}
	return medians
}

// Overlaps reports whether the ranges of a figure in two series overlap. Then their difference may be noise.
func (s Series) Overlaps(other Series, m Metric) bool {
	ours, theirs := s.Values(m), other.Values(m)
	if len(ours) == 0 || len(theirs) == 0 {
		return false
	}
	return slices.Min(ours) <= slices.Max(theirs) && slices.Min(theirs) <= slices.Max(ours)
}
