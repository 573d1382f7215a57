package ops

import (
	"context"
	"fmt"
	"slices"
	"sync"

	"github.com/runnelmq/runnel/internal/processor/form"
	"github.com/runnelmq/runnel/internal/processor/look"
)

// This file puts the shards of a processor together, wherever they run.

// shardReaders is how many checkpoints of a processor are read at a time. Each read takes a consumer and a few round trips.
const shardReaders = 16

// eachShard calls fn for several shards at a time, and returns when all calls have.
func eachShard(shards []form.Shard, fn func(form.Shard)) {
	var reading sync.WaitGroup
	turns := make(chan struct{}, shardReaders)
	for _, shard := range shards {
		turns <- struct{}{}
		reading.Go(func() {
			fn(shard)
			<-turns
		})
	}
	reading.Wait()
}

// lastCheckpoint returns that of a shard. Errors: look.ErrImporting.
func (b backendClient) lastCheckpoint(ctx context.Context, name string, shard form.Shard) (form.Checkpoint, error) {
	last, _, err := look.Last(ctx, b.client, name, shard)
	if err == nil && last.IsImporting {
		return last, look.ErrImporting
	}
	return last, err
}

// earlierClock returns the earlier of two clocks. One that has not started is nil, and does not count.
func earlierClock(a, b *int64) *int64 {
	if a == nil || (b != nil && *b < *a) {
		return b
	}
	return a
}

// surveyAbsent describes a processor of which the program has no instance.
func (b backendClient) surveyAbsent(ctx context.Context, p *ProcessorSummary) {
	shards, err := look.Shards(ctx, b.client, p.Name)
	if err != nil {
		p.addCheckpoint(form.Checkpoint{}, err)
		return
	}
	if len(shards) == 1 {
		p.addCheckpoint(b.lastCheckpoint(ctx, p.Name, shards[0]))
		return
	}

	p.Shards = slices.Repeat([]ProcessorSummary{{IsAbsent: true}}, len(shards))
	b.surveyShards(ctx, p)
	p.Owner = p.Shards[0].Owner
	for i, shard := range p.Shards {
		if shard.Owner != p.Owner {
			p.Owner = ""
		}
		if shard.Error != "" && p.Error == "" {
			p.Error = fmt.Sprintf("shard %d: %s", i, shard.Error)
		}
	}
}

// surveyShards reads the last commits of the shards that the program lacks, and adds up all shards.
func (b backendClient) surveyShards(ctx context.Context, p *ProcessorSummary) {
	eachShard(form.AllShards(len(p.Shards)), func(shard form.Shard) {
		summary := &p.Shards[shard.Index]
		summary.Members = p.Members
		if summary.IsAbsent {
			summary.addCheckpoint(b.lastCheckpoint(ctx, p.Name, shard))
		}
	})
	p.sumShards()
}

// sumShards sets the figures of the whole state. While a shard is not known they stay zero, since a part would pass for the whole.
func (p *ProcessorSummary) sumShards() {
	p.Keys = 0
	p.Late, p.Dead = 0, 0
	p.Clock = nil
	p.IsDrained = !slices.ContainsFunc(p.Shards, func(shard ProcessorSummary) bool { return !shard.IsDrained })
	p.LacksState = slices.ContainsFunc(p.Shards, func(shard ProcessorSummary) bool { return !shard.KnowsState() })
	if p.LacksState {
		return
	}
	for _, shard := range p.Shards {
		p.Keys += shard.Keys
		p.Late += shard.Late
		p.Dead += shard.Dead
		p.Clock = earlierClock(p.Clock, shard.Clock)
	}
}

// addLagsOfShards asks the group for the lags that the program does not know. After an error they stay unknown.
func (b backendClient) addLagsOfShards(ctx context.Context, p *ProcessorSummary) {
	if !slices.ContainsFunc(p.Shards, func(shard ProcessorSummary) bool { return shard.Lag == nil }) {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, surveyTime)
	defer cancel()
	groups, err := b.client.Admin().Groups(ctx, p.Name)
	if err != nil {
		return
	}
	byPartition := map[int32]int64{}
	for tp, lag := range groups[0].Lag {
		if tp.Topic != p.LateTopic() {
			byPartition[tp.Partition] += lag.Records
		}
	}
	p.divideLag(byPartition)
}

// divideLag gives each shard whose lag is not known that of its partitions.
func (p *ProcessorSummary) divideLag(byPartition map[int32]int64) {
	if len(p.Shards) == 0 {
		return
	}
	byShard := map[int]int64{}
	for partition, lag := range byPartition {
		byShard[int(partition)%len(p.Shards)] += lag
	}
	for i, lag := range byShard {
		if p.Shards[i].Lag == nil {
			p.Shards[i].Lag = &lag
		}
	}
}
