package main

import (
	"cmp"
	"context"
	"fmt"
	"strings"

	"github.com/runnelmq/runnel/bench/internal/harness"
	"github.com/runnelmq/runnel/internal/tool/stats"
)

// A sample is the measurement of one side of a workload in one round.
type sample struct {
	harness.Sample
	read int    // records that were read back and found to be what was sent
	how  string // what a limit has been given to work with
}

// runnelLabel is the label of the first side.
const runnelLabel = "Runnel"

// A side is one of the implementations that a workload compares. Its run does the work once, from a clean start, and
// returns an error unless everything it wrote was read back.
type side struct {
	label string
	run   func(ctx context.Context) (sample, error)
}

// measure lets the sides of a workload alternate, rounds times. The first side is Runnel.
func measure(ctx context.Context, e *env, w *workload, rounds int) (_ *result, err error) {
	job, err := w.prepare(ctx, e, w)
	if err != nil {
		return nil, err
	}
	defer func() {
		failed := job.close()
		if err == nil {
			err = failed
		}
	}()
	e.counters = harness.Counters{}
	if w.Synced { // other writes reach the disk at any time
		e.counters.Dir = e.dir
	}
	sides := make([]harness.Side, len(job.sides))
	labels := make([]string, len(job.sides))
	for i, s := range job.sides {
		sides[i] = harness.Side{Label: s.label, Run: func(ctx context.Context) (harness.Sample, error) {
			taken, err := s.run(ctx)
			if err != nil {
				return nil, err
			}
			if want := w.written(e); taken.read != want {
				return nil, fmt.Errorf("%d records read back of %d", taken.read, want)
			}
			labels[i] = strings.TrimSuffix(s.label+"; "+taken.how, "; ")
			taken.Sample[harness.Verified] = float64(taken.read)
			return taken.Sample, nil
		}}
	}
	outcomes, err := harness.Rounds{Count: rounds}.Run(ctx, w.Name, sides)
	if err != nil {
		return nil, err
	}
	all := make([]figures, len(outcomes))
	for i, outcome := range outcomes {
		all[i] = summarize(labels[i], outcome.Series, w.records(e))
	}
	return newResult(e, w, all), nil
}

// summarize computes a side's figures from its rounds.
func summarize(label string, rounds harness.Series, records int) figures {
	medians := rounds.Median()
	f := figures{
		Label: label, Seconds: rounds.Values(harness.Seconds), Median: medians[harness.Seconds],
		Allocs: medians[harness.Allocs], PerSync: medians[harness.DiskPerSync],
		P50: medians[harness.P50], P99: cmp.Or(medians[harness.P99], medians[harness.Slowest]), All: medians,
	}
	f.Spread = stats.Spread(f.Seconds)
	f.Rate = float64(records) / f.Median
	f.Each = f.Median / float64(records) * 1e9
	return f
}
