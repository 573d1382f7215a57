package runnelstate

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/runnelmq/runnel/bench/internal/harness"
	"github.com/runnelmq/runnel/bench/internal/usage"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/state"
)

// measureRate starts the instances in this process, each with a client and a Dir of its own. Once they have spread the shards, it times
// a backlog until its last event is committed. One transaction gives them all events at once. A handler that computes does a fixed
// number of arithmetic steps, so it takes longer than its row's title says on a slower core.
func (f fleet) measureRate(ctx context.Context) (_ harness.Sample, err error) {
	var client stream.Client
	var instances []*state.Shards
	for i := range max(f.Row.Instances.Count, 1) {
		if client, err = f.connect(ctx); err != nil {
			return nil, err
		}
		defer client.Close()
		instance, err := f.newShards(ctx, client, f.config(i))
		if err != nil {
			return nil, err
		}
		defer start(ctx, instance)()
		instances = append(instances, instance)
	}
	shards, err := f.awaitShards(ctx, client.Admin(), instances)
	if err != nil {
		return nil, err
	}

	var counters harness.Counters
	if f.Row.Synced {
		counters = harness.Counters{Dir: f.Dir, Settle: true}
	}
	var stopwatch harness.Stopwatch
	last, err := usage.Release(ctx, client, f.Name, f.Row, func() { stopwatch = harness.Start(counters) })
	if err != nil {
		return nil, err
	}
	for partition, receipt := range last {
		if err := shards[partition].Wait(ctx, receipt); err != nil {
			return nil, err
		}
	}
	sample := stopwatch.Stop(f.Row.Records)
	sample[harness.Verified] = float64(f.Row.Records)
	return sample, f.verify(ctx, client, shards)
}

// awaitShards waits until the instances are ready, and returns each shard from one that has a copy of it. Another one would learn of
// a commit only by polling.
func (f fleet) awaitShards(ctx context.Context, admin stream.Admin, instances []*state.Shards) ([]*state.Processor, error) {
	if err := harness.Parallel(len(instances), func(i int) error { return instances[i].Ready(ctx) }); err != nil {
		return nil, err
	}
	if err := f.awaitSpread(ctx, admin, len(instances)); err != nil {
		return nil, err
	}
	shards := make([]*state.Processor, f.Row.Shards)
	for _, instance := range instances {
		for i, p := range instance.All() {
			err := p.View(ctx, func(*state.View) error { return nil })
			if err == nil {
				shards[i] = p
			} else if _, isElsewhere := errors.AsType[*state.NotOwnerError](err); !isElsewhere {
				return nil, err
			}
		}
	}
	if i := slices.Index(shards, nil); i >= 0 {
		return nil, fmt.Errorf("no instance has shard %d", i)
	}
	return shards, nil
}
