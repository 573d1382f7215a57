package processor

import (
	"bytes"
	"context"
	"errors"

	"github.com/runnelmq/runnel/internal/internals"
	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/processor/cache"
	"github.com/runnelmq/runnel/internal/processor/fault"
	"github.com/runnelmq/runnel/internal/processor/follower"
	"github.com/runnelmq/runnel/internal/processor/form"
	"github.com/runnelmq/runnel/internal/processor/status"
)

// This file lets a reader follow a state with any number of shards, also through a split, and show them as one.

// serveReader follows the state until ctx ends or an error is permanent.
func (p *Processor) serveReader(ctx context.Context, r *run) error {
	count, _ := p.host.Source.CountShards(ctx) // after an error, the first checkpoint tells
	for {
		err := p.follow(ctx, r, count)
		other, isOther := errors.AsType[follower.CountError](err)
		if !isOther {
			return err
		}
		count = other.Stored
	}
}

func (p *Processor) follow(ctx context.Context, r *run, count int) error {
	next := status.NewRole(status.Follow)
	defer p.host.merged.Store(nil)
	defer next.End()
	if count == 1 {
		p.host.Monitor.SetRole(next)
		return r.serve(ctx)
	}

	parts := newShards(p.host.Client, p.host.Config, count, nil) // it looks for a key in each shard, so it needs no rule
	parts.whole.host.Disk = p.host.Disk
	for _, shard := range parts.shards {
		shard.mu.program = r.program
	}
	p.host.merged.Store(parts)
	p.host.Monitor.SetRole(next)

	instances := internals.ProcessorsOf(p.host.Client)
	instances.Add(p.host.Config.Name, parts)
	defer instances.Remove(p.host.Config.Name, parts)
	instances.Remove(p.host.Config.Name, p)
	defer instances.Add(p.host.Config.Name, p)
	err := parts.serve(ctx, &run{host: parts.whole.host})
	parts.whole.endRun(err)
	return err
}

// mergedState reads the snapshots of all shards. It needs no partitioner, since it looks for a key in each.
type mergedState struct {
	shards []cache.Reader
	merge  *cache.Merge
}

func (m mergedState) Get(key string) (found []byte, _ error) {
	first := 0
	for i, shard := range m.shards {
		stored, err := shard.Get(key)
		switch {
		case err != nil:
			return nil, err
		case found == nil:
			found, first = stored, i
		case stored != nil && form.KindOf(key).HasEntries() && !hasSameValue(found, stored):
			name, _, _ := form.SplitKey(key)
			return nil, fault.Invalid("a key of %s has different values in shards %d and %d; Scan yields each, and a reader from NewShards "+
				"can ask one shard", kafka.Printable(name), first, i)
		}
	}
	return found, nil
}

func hasSameValue(a, b []byte) bool {
	one, _ := form.ParseEntry(a) // the view reports an entry that does not parse
	other, _ := form.ParseEntry(b)
	return bytes.Equal(one.Value, other.Value)
}

func (m mergedState) Scan(span cache.Span, limit int) (pairs []cache.Pair, _ cache.Span, _ error) {
	merged, rest, err := m.merge.Scan(span, limit)
	for _, p := range merged {
		pairs = append(pairs, p.Pair)
	}
	return pairs, rest, err
}
