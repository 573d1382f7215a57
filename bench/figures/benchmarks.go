package main

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"

	"github.com/runnelmq/runnel/bench/internal/harness"
	"github.com/runnelmq/runnel/internal/tool/stats"
)

// benchmarks holds the output of Go benchmarks.
type benchmarks struct {
	values  map[measured][]float64
	missing error // names the figures that were asked for in vain
}

// measured names a figure. The benchmark's name lacks its prefix, its number of jobs and its number of processors.
type measured struct{ benchmark, unit string }

var resultLine = regexp.MustCompile(`(?m)^Benchmark(\S+?)(?:/\d+[kM])?(?:-\d+)?[ \t]+\d+[ \t]+(.*)$`)

func readBenchmarks(results string) (*benchmarks, error) {
	entries, err := os.ReadDir(results)
	if err != nil {
		return nil, err
	}
	var output []byte
	for _, entry := range entries {
		if filepath.Ext(entry.Name()) != benchmarkSuffix {
			continue
		}
		text, err := os.ReadFile(filepath.Join(results, entry.Name()))
		if err != nil {
			return nil, err
		}
		output = append(output, text...)
	}
	return parseBenchmarks(string(output)), nil
}

func parseBenchmarks(output string) *benchmarks {
	b := &benchmarks{values: map[measured][]float64{}}
	for _, line := range resultLine.FindAllStringSubmatch(output, -1) {
		for fields := strings.Fields(line[2]); len(fields) >= 2; fields = fields[2:] {
			if value, err := strconv.ParseFloat(fields[0], 64); err == nil {
				key := measured{line[1], fields[1]}
				b.values[key] = append(b.values[key], value)
			}
		}
	}
	return b
}

// show returns the median of a figure, in the form that its unit asks for.
func (b *benchmarks) show(benchmark, unit string) string {
	values := b.values[measured{benchmark, unit}]
	if len(values) == 0 {
		b.missing = errors.Join(b.missing, fmt.Errorf("the benchmark %s has not reported %s", benchmark, unit))
		return ""
	}
	median := stats.Median(values)
	switch {
	case strings.HasPrefix(unit, "ms-"):
		return harness.PerRecord.Format(median * 1e6)
	case strings.HasPrefix(unit, "MiB-"):
		return fmt.Sprintf("%.1f MiB", median)
	case strings.HasPrefix(unit, "of-"):
		return fmt.Sprintf("%.2f", median)
	case strings.HasSuffix(unit, "/s"):
		return harness.Rate.Format(median)
	}
	return harness.PerRecord.Format(median)
}

// backlogBenchmarks returns the pattern of the benchmarks in backlogTable, for a number of jobs such as 1M.
func backlogBenchmarks(jobs string) string {
	return strings.ReplaceAll("QueueHotKey$/ids/^N$|QueueDueAtOnce/keys=10/^N$|QueueHotKeyCancel/plain/^N$|"+
		"QueueRandomIDs/^N$|QueueBacklog/scheduled|SleepingWorkflows", "^N$", "^"+jobs+"$")
}

func (b *benchmarks) backlogTable() string {
	table := harness.Table{Head: []string{"A million jobs", "What is measured", "Result", "Benchmark"}}
	add := func(jobs, what, benchmark, unit string) {
		name, _, _ := strings.Cut(benchmark, "/")
		table.Add(jobs, what, b.show(benchmark, unit), "`"+name+"`")
	}
	add("have random ids", "the rate at which they are enqueued", "QueueRandomIDs", "jobs/s")
	add("are scheduled", "the heap, beyond that of an empty queue", "QueueBacklog/scheduled", "MiB-heap-more")
	add("are scheduled", "the time for `Open` and `NewQueue`", "QueueBacklog/scheduled", "ms-open")
	add("have ids and one key", "the delay of a job with another key", "QueueHotKey/ids", "ms-other-key")
	add("of ten keys come due at once", "the delay of the first job", "QueueDueAtOnce/keys=10", "ms-first")
	add("of ten keys come due at once", "the delay of a job with another key", "QueueDueAtOnce/keys=10", "ms-other-key")
	add("have one key", "the time to cancel them", "QueueHotKeyCancel/plain", "ms-cancel")
	add("have saved a step and sleep", "the heap", "SleepingWorkflows", "MiB-heap-more")
	return table.Compact()
}

func (b *benchmarks) overloadTable() string {
	table := harness.Table{Head: []string{"Offered, times the capacity", "Wait, p50", "Wait, p99", "Share of the capacity that is used"}}
	for _, factor := range []string{"2", "10"} {
		show := func(unit string) string { return b.show("QueueOverload/load="+factor, unit) }
		table.Add(factor, show("ms-wait-p50"), show("ms-wait-p99"), show("of-capacity"))
	}
	return table.Compact()
}

func (b *benchmarks) tracingTable() string {
	table := harness.Table{Head: []string{"Call", "Not wrapped", "Wrapped, no SDK", "With the SDK"}}
	for _, call := range []string{"Produce", "Records", "Run"} {
		show := func(setup string) string { return b.show("Overhead/"+call+"/"+setup, "ns/op") }
		table.Add("`"+call+"`", show("plain"), show("noSDK"), show("SDK"))
	}
	return table.Compact()
}

func (b *benchmarks) testingTable() string {
	return fmt.Sprintf("In a test, `streamtest.New` opens an engine in %s.\n", b.show("New", "ns/open-p50"))
}
