package runnelstate

import (
	"context"
	"fmt"
	"sync/atomic"
	"time"

	"github.com/runnelmq/runnel/bench/internal/catalog"
	"github.com/runnelmq/runnel/bench/internal/harness"
	"github.com/runnelmq/runnel/bench/internal/usage"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/state"
)

// timeCalls lets the callers of a row pass events to call, each one after the other. It returns the row with as many Records as they
// have passed. A first call, before the clock starts, waits until the system is ready.
func timeCalls(r catalog.Row, dir string, d time.Duration, call func(usage.Event) error) (catalog.Row, harness.Sample, error) {
	if err := call(usage.EventOf(r, 0)); err != nil {
		return r, nil, err
	}
	var last atomic.Int64
	var isOver atomic.Bool
	stopwatch := harness.Start(harness.Counters{Dir: dir, Settle: true})
	defer time.AfterFunc(d, func() { isOver.Store(true) }).Stop()
	err := harness.Parallel(r.Clients, func(int) error {
		for {
			if err := call(usage.EventOf(r, int(last.Add(1)))); err != nil || isOver.Load() {
				return err
			}
		}
	})
	sample := stopwatch.Stop(int(last.Load()))
	r.Records = int(last.Load()) + 1
	sample[harness.Verified] = float64(r.Records)
	return r, sample, err
}

// measureUpdates adds each event to its customer's total with a call of Update.
func measureUpdates(ctx context.Context, engine *stream.Engine, r catalog.Row, dir string, d time.Duration) (harness.Sample, error) {
	p, err := newProcessor(engine, dir)
	if err != nil {
		return nil, err
	}
	defer start(ctx, p)()
	done, sample, err := timeCalls(r, dir, d, func(e usage.Event) error {
		return p.Update(ctx, func(_ context.Context, tx *state.Tx) error {
			addToTotal(tx, e)
			return nil
		})
	})
	if err != nil {
		return nil, err
	}

	var results usage.Results
	if err := p.View(ctx, func(v *state.View) error {
		for customer, total := range totals.Scan(v, state.Range{}) {
			results.AddTotal(customer, total)
		}
		return nil
	}); err != nil {
		return nil, fmt.Errorf("verify: %w", err)
	}
	return sample, results.Verify(done)
}
