package main

import (
	"fmt"
	"os"
	"path/filepath"
	"runtime"
	"slices"
	"strings"
	"time"

	"github.com/dustin/go-humanize"

	"github.com/runnelmq/runnel/bench/internal/machine"
	"github.com/runnelmq/runnel/bench/internal/stats"
)

// A metric names a figure, with its unit.
type metric string

const (
	rate          metric = "records_per_second"
	perRecord     metric = "ns_per_record"
	perRead       metric = "ns_per_record_read"
	p50           metric = "p50_ns"
	p99           metric = "p99_ns"
	p999          metric = "p999_ns"
	diskPerSync   metric = "disk_bytes_per_sync"
	diskPerRecord metric = "disk_bytes_per_record"
	openTime      metric = "open_ns"
	setupTime     metric = "setup_ns"
	binaryBytes   metric = "binary_bytes"
	modules       metric = "modules"
	memory        metric = "memory_bytes"
	heap          metric = "live_heap_bytes"
	openFiles     metric = "open_files"
	diskFiles     metric = "files_on_disk"
	goroutines    metric = "goroutines"
	verified      metric = "records_verified"
)

// A sample holds the figures of one trial.
type sample map[metric]float64

func (s sample) setRate(records int, took time.Duration) {
	took = max(took, 1) // some clocks are coarse
	s[rate], s[perRecord] = float64(records)/took.Seconds(), float64(took)/float64(records)
}

// setPercentiles leaves out a tail for which there are too few values.
func (s sample) setPercentiles(took []time.Duration) {
	slices.Sort(took)
	for m, oneIn := range map[metric]int{p50: 2, p99: 100, p999: 1000} {
		if len(took) > oneIn || m == p50 && len(took) > 0 {
			s[m] = float64(stats.Percentile(took, 1-1/float64(oneIn)))
		}
	}
}

// setUsage records what the process and its directory hold now.
func (s sample) setUsage(dir string) {
	s[goroutines] = float64(runtime.NumGoroutine())
	if n := machine.Memory(os.Getpid()); n > 0 {
		s[memory], s[openFiles] = float64(n), float64(machine.OpenFiles())
	}
	runtime.GC()
	var m runtime.MemStats
	runtime.ReadMemStats(&m)
	s[heap] = float64(m.HeapAlloc)
	_ = filepath.WalkDir(dir, func(_ string, d os.DirEntry, err error) error {
		if err == nil && !d.IsDir() {
			s[diskFiles]++
		}
		return nil // files may disappear during the walk
	})
}

// values returns a figure from the samples that have it.
func values(samples []sample, m metric) (all []float64) {
	for _, s := range samples {
		if v, ok := s[m]; ok {
			all = append(all, v)
		}
	}
	return all
}

func medians(samples []sample) sample {
	result := sample{}
	for _, s := range samples {
		for m := range s {
			result[m] = stats.Median(values(samples, m))
		}
	}
	for _, tail := range []metric{p99, p999} {
		if len(values(samples, tail)) < len(samples) { // the slow rounds would not count
			delete(result, tail)
		}
	}
	return result
}

// format shows a value of the metric with its unit.
func (m metric) format(v float64) string {
	switch name := string(m); {
	case m == rate:
		return scaled(v, 1000, " /s", " k/s", " M/s", " G/s")
	case strings.HasPrefix(name, "ns_") || strings.HasSuffix(name, "_ns"):
		return scaled(v, 1000, " ns", " µs", " ms", " s")
	case strings.Contains(name, "bytes"):
		return formatBytes(v)
	}
	return formatCount(v)
}

func formatBytes(v float64) string { return scaled(v, 1024, " B", " KiB", " MiB", " GiB") }
func formatCount(v float64) string { return humanize.Comma(int64(v)) }

// scaled shows three digits of a value, in the largest unit that fits.
func scaled(v, step float64, units ...string) string {
	for v >= step-0.5 && len(units) > 1 {
		v, units = v/step, units[1:]
	}
	if v >= 100 {
		return fmt.Sprintf("%.0f%s", v, units[0])
	}
	return fmt.Sprintf("%.3g%s", v, units[0])
}

func plural(n int, noun string) string {
	if n != 1 {
		noun += "s"
	}
	return fmt.Sprint(n, " ", noun)
}
