package main

import (
	"testing"

	"github.com/runnelmq/runnel/internal/test/kit"
)

const output = `goos: linux
BenchmarkQueue/keys=10/1M-2   	       1	  1500 ms-first	 42000 jobs/s
BenchmarkNew   	 100	 30 ns/op
BenchmarkNew   	 100	 10 ns/op
BenchmarkNew   	 100	 20 ns/op
PASS
`

func TestBenchmarkFigures(t *testing.T) {
	b := parseBenchmarks(output)
	kit.Eq(t, "a time", b.show("Queue/keys=10", "ms-first"), "1.5 s")
	kit.Eq(t, "a rate", b.show("Queue/keys=10", "jobs/s"), "42 k/s")
	kit.Eq(t, "a median", b.show("New", "ns/op"), "20 ns")
	kit.Check(t, b.missing)
	b.show("New", "jobs/s")
	kit.Eq(t, "a missing figure is an error", b.missing != nil, true)
}

// No output makes the tables panic.
func FuzzBenchmarks(f *testing.F) {
	f.Add(output)
	f.Fuzz(func(_ *testing.T, text string) { parseBenchmarks(text).backlogTable() })
}
