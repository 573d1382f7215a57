// Package runnelstate does the rows of the suites catalog.State and catalog.Shards with stream/state, and the first also without any
// state as their limit. It has default settings, a Dir, and values in JSON.
package runnelstate

import (
	"context"
	"errors"
	"log/slog"
	"path/filepath"
	"time"

	"github.com/runnelmq/runnel/bench/internal/catalog"
	"github.com/runnelmq/runnel/bench/internal/harness"
	"github.com/runnelmq/runnel/bench/internal/usage"
	"github.com/runnelmq/runnel/bench/store"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/state"
)

var (
	events  = state.Input[usage.Event]{Topic: "events", Time: func(e usage.Event) time.Time { return time.UnixMilli(e.At) }}
	seen    = state.Table[bool]{Name: "seen", Keep: usage.Keep}
	totals  = state.Table[usage.Sum]{Name: "totals"}
	minutes = state.Window[usage.Sum]{Name: "minutes", Size: usage.Minute * time.Millisecond, Grace: -1}
)

// Measure is the script of a processor.
func Measure(ctx context.Context, r catalog.Row, c store.Config, d time.Duration) (harness.Sample, error) {
	switch r.Headline {
	case harness.OpenTime:
		return measureRestart(ctx, r, c.Dir)
	case harness.WritingMemory:
		return measureMemory(ctx, r, c.Dir)
	}
	return withEngine(c.Dir, func(engine *stream.Engine) (harness.Sample, error) {
		if r.Kind == catalog.Updates {
			return measureUpdates(ctx, engine, r, c.Dir, d)
		}
		return measureEvents(ctx, engine, r, c.Dir)
	})
}

func withEngine(dir string, work func(*stream.Engine) (harness.Sample, error)) (harness.Sample, error) {
	engine, err := stream.Open(filepath.Join(dir, "log"), nil)
	if err != nil {
		return nil, err
	}
	sample, err := work(engine)
	return sample, errors.Join(err, engine.Close())
}

func cacheIn(dir string) string { return filepath.Join(dir, "cache") }

func newProcessor(engine *stream.Engine, dir string) (*state.Processor, error) {
	// The clock stands still without events, so that no window closes while the results are read.
	return state.New(engine, state.Config{Name: "bench", Dir: cacheIn(dir), Strict: true, Idle: -1, Logger: slog.New(slog.DiscardHandler)})
}

// start runs a processor until stop is called. The processor's other methods return the error of Run.
func start(ctx context.Context, p interface{ Run(context.Context) error }) (stop func()) {
	ctx, cancel := context.WithCancel(ctx)
	done := make(chan struct{})
	go func() {
		defer close(done)
		_ = p.Run(ctx)
	}()
	return func() {
		cancel()
		<-done
	}
}

// awaitEvents returns when so many events have been handled, and that is synced.
func awaitEvents(ctx context.Context, p *state.Processor, count int) error {
	return p.Wait(ctx, stream.Receipt{Topic: events.Topic, Offset: int64(count - 1)})
}

func addToTotal(tx *state.Tx, e usage.Event) {
	total, _ := totals.Get(tx, e.Customer)
	total.Add(e)
	totals.Put(tx, e.Customer, total)
}

func sum(_ context.Context, tx *state.Tx, r state.Record[usage.Event]) error {
	addToTotal(tx, r.Value)
	return nil
}

func meter(_ context.Context, tx *state.Tx, r state.Record[usage.Event]) error {
	e := r.Value
	if _, isRepeated := seen.Get(tx, e.ID); isRepeated {
		return nil
	}
	seen.Put(tx, e.ID, true)
	addToTotal(tx, e)
	minutes.Add(tx, e.Customer, r.Time, func(s *usage.Sum) { s.Add(e) })
	return nil
}

func fill(ctx context.Context, engine *stream.Engine, r catalog.Row) error {
	return usage.Fill(ctx, engine, events.Topic, r.Records, func(i int) usage.Event { return usage.EventOf(r, i) })
}

func measureEvents(ctx context.Context, engine *stream.Engine, r catalog.Row, dir string) (harness.Sample, error) {
	if err := fill(ctx, engine, r); err != nil {
		return nil, err
	}
	p, err := newProcessor(engine, dir)
	if err != nil {
		return nil, err
	}
	var results usage.Results
	if r.Meter {
		events.Handle(p, meter)
		// A handler that ran twice would fail the verification, but only a failed commit makes it do so.
		minutes.Handle(p, func(_ context.Context, _ *state.Tx, closed state.Windowed[usage.Sum]) error {
			results.AddMinute(closed.Key, closed.Start.UnixMilli(), closed.Value)
			return nil
		})
	} else {
		events.Handle(p, sum)
	}

	stopwatch := harness.Start(harness.Counters{Dir: dir, Settle: true})
	defer start(ctx, p)()
	if err := awaitEvents(ctx, p, r.Records); err != nil {
		return nil, err
	}
	sample := stopwatch.Stop(r.Records)

	if err := p.View(ctx, func(v *state.View) error {
		addState(&results, v)
		return nil
	}); err != nil {
		return nil, err
	}
	sample[harness.Verified] = float64(r.Records)
	return sample, results.Verify(r)
}

// addState adds all that a view has to the results.
func addState(results *usage.Results, v *state.View) {
	for open := range minutes.Scan(v, state.Range{}) {
		results.AddMinute(open.Key, open.Start.UnixMilli(), open.Value)
	}
	for id := range seen.Scan(v, state.Range{}) {
		results.AddID(id)
	}
	for customer, total := range totals.Scan(v, state.Range{}) {
		results.AddTotal(customer, total)
	}
}
