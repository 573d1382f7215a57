package runnelstate

import (
	"context"
	"encoding/json"
	"fmt"
	"os"
	"runtime/debug"
	"time"

	"github.com/runnelmq/runnel/bench/internal/catalog"
	"github.com/runnelmq/runnel/bench/internal/harness"
	"github.com/runnelmq/runnel/bench/internal/usage"
	"github.com/runnelmq/runnel/internal/tool/host"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/state"
)

// A task is the work of a child on a large state: a sum for each key.
type task struct {
	Dir          string
	Keys, Events int
	// IsRestart says that an earlier child has written all keys. The goal is then the first answer of a View, and otherwise that all
	// keys are written.
	IsRestart bool
}

// event returns the i-th event. The keys come in no order, and none comes again before all have come.
func (t task) event(i int) usage.Event {
	e := usage.EventOf(catalog.Row{Keys: 1}, i%t.Keys)
	e.Customer = e.ID
	return e
}

func (t task) fill(ctx context.Context) error {
	_, err := withEngine(t.Dir, func(engine *stream.Engine) (harness.Sample, error) {
		return nil, usage.Fill(ctx, engine, events.Topic, t.Events, t.event)
	})
	return err
}

// measureRestart kills a processor that has written all keys and is still at work. It times the next process from its start.
func measureRestart(ctx context.Context, r catalog.Row, dir string) (harness.Sample, error) {
	t := task{Dir: dir, Keys: r.Keys, Events: r.Records}
	if err := t.fill(ctx); err != nil {
		return nil, err
	}
	victim, err := startChild(ctx, t)
	if err != nil {
		return nil, err
	}
	if _, err := victim.next(); err != nil {
		return nil, err
	}
	victim.kill()

	t.IsRestart = true
	began := time.Now()
	successor, err := startChild(ctx, t)
	if err != nil {
		return nil, err
	}
	defer successor.kill()
	if _, err := successor.next(); err != nil {
		return nil, err
	}
	took := time.Since(began)
	last, err := successor.next()
	return harness.Sample{harness.OpenTime: float64(took), harness.Verified: last[harness.Verified]}, err
}

// measureMemory lets one process write all keys, and another one rebuild the cache.
func measureMemory(ctx context.Context, r catalog.Row, dir string) (harness.Sample, error) {
	t := task{Dir: dir, Keys: r.Keys, Events: r.Records}
	if err := t.fill(ctx); err != nil {
		return nil, err
	}
	writing, err := t.complete(ctx)
	if err != nil {
		return nil, err
	}
	if err := os.RemoveAll(cacheIn(dir)); err != nil {
		return nil, err
	}
	t.IsRestart = true
	rebuilding, err := t.complete(ctx)
	if err != nil {
		return nil, err
	}
	return harness.Sample{
		harness.Rate:          float64(t.Keys) / writing[harness.Seconds],
		harness.WritingMemory: writing[harness.Memory],
		harness.RebuildTime:   rebuilding[harness.Seconds] * float64(time.Second),
		harness.RebuildMemory: rebuilding[harness.Memory],
		harness.Verified:      rebuilding[harness.Verified],
	}, nil
}

// complete returns the last figures of a child that has ended by itself.
func (t task) complete(ctx context.Context) (harness.Sample, error) {
	c, err := startChild(ctx, t)
	if err != nil {
		return nil, err
	}
	if _, err := c.next(); err != nil {
		return nil, err
	}
	figures, err := c.next()
	if err != nil {
		return nil, err
	}
	if err := c.cmd.Wait(); err != nil {
		return nil, fmt.Errorf("%w: %.2000s", err, &c.stderr)
	}
	return figures, nil
}

// do runs in the child. Its figures are the time until the goal, and the most memory that the process has gained until then.
func (t task) do(ctx context.Context, engine *stream.Engine, out *json.Encoder) error {
	peakGain := watchMemory()
	began := time.Now()
	p, err := newProcessor(engine, t.Dir)
	if err != nil {
		return err
	}
	events.Handle(p, sum)
	defer start(ctx, p)()
	if err := t.reachGoal(ctx, p); err != nil {
		return err
	}
	figures := harness.Sample{harness.Seconds: time.Since(began).Seconds(), harness.Memory: float64(peakGain())}
	if err := out.Encode(figures); err != nil {
		return err
	}

	if err := awaitEvents(ctx, p, t.Events); err != nil {
		return err
	}
	if err := p.View(ctx, t.verify); err != nil {
		return err
	}
	figures[harness.Verified] = float64(t.Events)
	return out.Encode(figures)
}

func (t task) reachGoal(ctx context.Context, p *state.Processor) error {
	if !t.IsRestart {
		return awaitEvents(ctx, p, t.Keys)
	}
	return p.View(ctx, func(v *state.View) error {
		last := t.event(t.Keys - 1).Customer
		if _, ok := totals.Get(v, last); !ok {
			return fmt.Errorf("verify: the first View lacks the key %s", last)
		}
		return nil
	})
}

func (t task) verify(v *state.View) error {
	var got, want usage.Results
	for key, total := range totals.Scan(v, state.Range{}) {
		got.AddTotal(key, total)
	}
	for first := range t.Keys {
		e := t.event(first)
		var total usage.Sum
		for i := first; i < t.Events; i += t.Keys {
			total.Add(e)
		}
		want.AddTotal(e.Customer, total)
	}
	if got != want {
		return fmt.Errorf("verify: the results are %+v, and should be %+v", got, want)
	}
	return nil
}

// watchMemory samples the process's memory until peakGain is called. That returns the peak, less the memory at the start.
func watchMemory() (peakGain func() int64) {
	debug.FreeOSMemory() // the processor would get the garbage of Open for free
	before := host.Memory(os.Getpid())
	peak := watchPeak()
	return func() int64 { return max(peak()-before, 0) }
}

// watchPeak samples the process's memory until the result is called, which returns the peak.
func watchPeak() func() int64 {
	const interval = 10 * time.Millisecond
	result := make(chan int64)
	go func() {
		for peak := int64(0); ; {
			peak = max(peak, host.Memory(os.Getpid()))
			select {
			case result <- peak:
				return
			case <-time.After(interval):
			}
		}
	}()
	return func() int64 { return <-result }
}
