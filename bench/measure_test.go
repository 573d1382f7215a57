package main

import (
	"errors"
	"testing"

	"github.com/runnelmq/runnel/bench/internal/harness"
	"github.com/runnelmq/runnel/stream"
)

// Each record counts once, however the rounds divide them. A figure that no round measured is omitted.
func TestSummarize(t *testing.T) {
	f := summarize("x", harness.Series{
		{harness.Seconds: 2, harness.Allocs: 1, harness.P50: 10, harness.P99: 40},
		{harness.Seconds: 4, harness.Allocs: 2, harness.P50: 20, harness.P99: 50},
		{harness.Seconds: 1, harness.Allocs: 9, harness.P50: 30, harness.P99: 90},
	}, 1000)
	if f.Label != "x" || f.Median != 2 || f.Spread != 4 || f.Rate != 500 || f.Each != 2e6 || f.Allocs != 2 ||
		f.P50 != 20 || f.P99 != 50 {
		t.Errorf("%+v", f)
	}
	if want := []float64{2, 4, 1}; len(f.Seconds) != 3 || f.Seconds[0] != want[0] || f.Seconds[1] != want[1] ||
		f.Seconds[2] != want[2] {
		t.Errorf("seconds of the rounds: %v", f.Seconds)
	}
}

// A callback that never runs, runs twice or reports an error is noticed.
func TestPromises(t *testing.T) {
	failed := errors.New("failed")
	for _, c := range []struct {
		name    string
		offsets []int64
		err     error
		ok      bool
	}{
		{"all", []int64{0, 1, 2}, nil, true},
		{"one is missing", []int64{0, 1}, nil, false},
		{"one too many", []int64{0, 1, 2, 3}, nil, false},
		{"one twice", []int64{0, 1, 1}, nil, false},
		{"two exchanged", []int64{0, 2, 1}, nil, false},
		{"an error", []int64{0, 1, 2}, failed, false},
	} {
		var p receiptCounter
		for i, offset := range c.offsets {
			var err error
			if i == 1 {
				err = c.err
			}
			p.promise(stream.Receipt{Offset: offset}, err)
		}
		if err := p.check(3); (err == nil) != c.ok || c.err != nil && !errors.Is(err, c.err) {
			t.Errorf("%s: %v", c.name, err)
		}
	}
}
