package runnelstate

import (
	"context"
	"encoding/json"
	"errors"
	"log/slog"
	"time"

	"github.com/runnelmq/runnel/bench/internal/harness"
	"github.com/runnelmq/runnel/bench/internal/usage"
	"github.com/runnelmq/runnel/internal/base/chans"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/state"
)

// serve runs in the child. It adds up the events, and answers those of the live load. Its sample is empty, and says that Ready has
// returned.
func (in instance) serve(ctx context.Context, client stream.Client, out *json.Encoder) error {
	answers := in.answers()
	firstLive := in.event(in.Row.Records).At
	shards, err := state.NewShards(client, in.config(in.Number), in.Row.Shards, func(p *state.Processor) {
		in.input().Handle(p, func(ctx context.Context, tx *state.Tx, r state.Record[usage.Event]) error {
			if r.Value.At >= firstLive {
				answers.Produce(tx, r.Value.Customer, answer{Event: int(r.Value.At - firstLive), Instance: in.Number})
			}
			return sum(ctx, tx, r)
		})
	})
	if err != nil {
		return err
	}
	go func() {
		if shards.Ready(ctx) == nil { // otherwise Run has ended
			_ = out.Encode(harness.Sample{}) // it fails only if the parent is gone
		}
	}()
	err = shards.Run(ctx)
	if ctx.Err() == nil {
		return err
	}
	return nil
}

// event is task.event with a time that tells the event's number.
func (f fleet) event(i int) usage.Event {
	e := task{Keys: f.Row.Keys}.event(i)
	e.At += int64(i - i%f.Row.Keys)
	return e
}

// A rollout starts and stops the instances of a fleet. Each begins with an empty Dir.
type rollout struct {
	fleet
	admin   stream.Admin
	running []*child // the oldest first
	started int
	stages  []stage
}

// measurePauses lets all instances but one write the keys. Under a live load, they then run for the time d, the last one joins, and each
// is replaced, as soon as Ready has returned on the one before.
//
// A shard moves in a join or a replacement if its output begins to come from another process. Up to 0.5 s of its pause is the wait
// for a heartbeat. A shard that stays is never stopped, but shares the cores with the loads of all instances.
func (f fleet) measurePauses(ctx context.Context, d time.Duration) (_ harness.Sample, err error) {
	if err := f.fill(ctx, f.event); err != nil {
		return nil, err
	}
	client, err := f.connect(ctx)
	if err != nil {
		return nil, err
	}
	defer client.Close()
	if err := client.Admin().CreateTopic(ctx, f.answers().Topic, stream.TopicConfig{Partitions: f.Row.Shards}); err != nil {
		return nil, err
	}
	r := &rollout{fleet: f, admin: client.Admin()}
	defer func() {
		err = errors.Join(err, harness.Parallel(len(r.running), func(i int) error { return r.running[i].stop() }))
	}()
	for range f.Row.Instances.Count - 1 {
		if err := r.add(ctx); err != nil {
			return nil, err
		}
	}

	if err := f.awaitBacklog(ctx, r.admin); err != nil {
		return nil, err
	}

	trips, err := f.underLoad(ctx, client, func(ctx context.Context) error { return r.runStages(ctx, d) })
	if err != nil {
		return nil, err
	}
	all := task{Keys: f.Row.Keys, Events: f.Row.Records + len(trips)}
	sample := pausesOf(trips, r.stages)
	sample[harness.Verified] = float64(all.Events)
	return sample, f.viewAll(ctx, client, all.verify)
}

// awaitBacklog returns when the events of fill are committed.
func (f fleet) awaitBacklog(ctx context.Context, admin stream.Admin) error {
	return pollUntil(ctx, func() (bool, error) {
		groups, err := admin.Groups(ctx, f.Name)
		if err != nil {
			return false, err
		}
		var handled int64
		for _, at := range groups[0].Offsets {
			handled += at.Offset
		}
		return handled >= int64(f.Row.Records), nil
	})
}

func (r *rollout) runStages(ctx context.Context, d time.Duration) error {
	if err := r.settle(ctx); err != nil {
		return err
	}
	r.begin(harness.SteadyPause, harness.SteadyPause)
	chans.Sleep(ctx, d)

	r.begin(harness.JoinMovedPause, harness.JoinStayedPause)
	if err := r.add(ctx); err != nil {
		return err
	}
	if err := r.settle(ctx); err != nil {
		return err
	}

	// As the guide says, the next instance stops as soon as Ready has returned on the last one.
	for range r.Row.Instances.Count {
		r.begin(harness.DeployMovedPause, harness.DeployStayedPause)
		oldest := r.running[0]
		r.running = r.running[1:]
		if err := oldest.stop(); err != nil {
			return err
		}
		if err := r.add(ctx); err != nil {
			return err
		}
	}
	return r.settle(ctx)
}

func (r *rollout) begin(moved, stayed harness.Metric) {
	r.stages = append(r.stages, stage{began: time.Now(), moved: moved, stayed: stayed})
}

// add starts an instance, and waits for its call of Ready.
func (r *rollout) add(ctx context.Context) error {
	r.started++
	c, _, err := instance{fleet: r.fleet, Number: r.started}.start(ctx)
	if err == nil {
		r.running = append(r.running, c)
	}
	return err
}

// settle waits until the shards have moved, and gives their new owners time to begin.
func (r *rollout) settle(ctx context.Context) error {
	if err := r.awaitSpread(ctx, r.admin, len(r.running)); err != nil {
		return err
	}
	chans.Sleep(ctx, 2*time.Second)
	return context.Cause(ctx)
}

// viewAll reads the state of all shards from the log.
func (f fleet) viewAll(ctx context.Context, client stream.Client, view func(*state.View) error) error {
	reader, err := state.New(client, state.Config{Name: f.Name, ReadOnly: true, Logger: slog.New(slog.DiscardHandler)})
	if err != nil {
		return err
	}
	defer start(ctx, reader)()
	if err := reader.CatchUp(ctx); err != nil {
		return err
	}
	return reader.View(ctx, view)
}
