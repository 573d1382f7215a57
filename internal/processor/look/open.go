// Package look reads the state of a processor without knowing its program, for the command, the page and exports. It changes nothing
// but its own temporary files.
package look

import (
	"cmp"
	"context"
	"log/slog"
	"slices"
	"strings"

	"github.com/runnelmq/runnel/internal/client"
	"github.com/runnelmq/runnel/internal/internals"
	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/processor/cache"
	"github.com/runnelmq/runnel/internal/processor/fault"
	"github.com/runnelmq/runnel/internal/processor/follower"
	"github.com/runnelmq/runnel/internal/processor/form"
	"github.com/runnelmq/runnel/stream"
)

// ErrImporting means that the state topic has only a part of an import.
var ErrImporting = fault.ErrImporting

// Progress is told how far a stage of some work has come. A total of 0 is not known. It may be nil.
type Progress func(stage string, done, total int64)

// Report calls p unless it is nil.
func (p Progress) Report(stage string, done, total int64) {
	if p != nil {
		p(stage, done, total)
	}
}

// OfOffsets returns a function that reports the offsets which a follower has passed.
func (p Progress) OfOffsets(stage string) func(follower.Status) {
	var total int64
	return func(s follower.Status) {
		if s.StateLeft > 0 {
			total = max(total, s.StateLeft)
			p.Report(stage, total-s.StateLeft, total)
		}
	}
}

// Names returns the names of the processors that have a state topic, sorted.
func Names(ctx context.Context, c stream.Client) (names []string, _ error) {
	topics, err := c.Admin().Topics(ctx)
	for _, topic := range topics {
		if name, ok := strings.CutPrefix(topic.Name, kafka.StateTopicPrefix); ok {
			names = append(names, name)
		}
	}
	return names, err
}

// Shards returns the shards of a processor, or one if it has none. Errors: stream.ErrUnknownTopic.
func Shards(ctx context.Context, c stream.Client, name string) ([]form.Shard, error) {
	count, err := follower.NewSource(c, name, nil, nil).CountShards(ctx)
	return form.AllShards(count), err
}

// Last returns a shard's last checkpoint and its offset, which is -1 if there is none. It reads only the end of the partition.
func Last(ctx context.Context, c stream.Client, name string, shard form.Shard) (_ form.Checkpoint, offset int64, _ error) {
	last, err := follower.NewSource(c, name, nil, nil).OfShard(shard).Last(ctx)
	return last.Checkpoint, last.Offset, err
}

// Options configures Open. Cache and AcceptLoss are those of state.ExportOptions.
type Options struct {
	Cache      string
	AcceptLoss bool
	Logger     *slog.Logger // nil: none
	Progress   Progress
}

// Open returns the latest state of a processor. Unless it runs with this client, the state is loaded into a temporary cache, which
// lasts as long as the snapshot. Errors: stream.ErrUnknownTopic; stream.ErrCorrupt; ErrImporting.
func Open(ctx context.Context, c stream.Client, name string, o Options) (*Snapshot, error) {
	if err := fault.CheckName(name); err != nil {
		return nil, err
	}
	if o.Cache != "" && o.AcceptLoss {
		return nil, fault.Invalid("an export is either from a cache, or accepts the loss in the topic")
	}
	if o.Cache == "" && !o.AcceptLoss {
		if s, err := Running(ctx, c, name); s != nil || err != nil {
			return s, err
		}
	}

	loaded := NewCopy(c, name, o.Logger)
	load := (*follower.Follower).Load
	if o.AcceptLoss {
		load = (*follower.Follower).LoadAsItIs
	} else if o.Cache != "" {
		load = func(f *follower.Follower, ctx context.Context) error { return f.LoadCache(ctx, o.Cache) }
	}
	s, err := loaded.snapshotAfter(ctx, load, o.Progress)
	if err != nil {
		loaded.Close()
		return nil, err
	}
	s.owned = loaded
	for _, p := range s.Parts {
		p.AcceptsLoss = o.AcceptLoss
	}
	return s, nil
}

// Instance is a running processor.
type Instance interface {
	// Snapshots returns what a View would see of each shard, or nil if one is not loaded or not known to be the latest.
	Snapshots(ctx context.Context) ([]cache.Snapshot, error)
}

// Running returns the state of a processor that runs with this client, or nil if none has loaded it.
func Running(ctx context.Context, c stream.Client, name string) (*Snapshot, error) {
	instances := internals.ProcessorsOf(c).Named(name)
	if owner := slices.IndexFunc(instances, client.Processor.IsOwner); owner >= 0 {
		instances = instances[owner:]
	}
	source := follower.NewSource(c, name, nil, nil)
	for _, instance := range instances {
		if s, err := snapshotOf(ctx, instance.(Instance), source); s != nil || err != nil {
			return s, err
		}
	}
	return nil, nil
}

// snapshotOf returns nil unless the instance has all shards.
func snapshotOf(ctx context.Context, instance Instance, source *follower.Source) (*Snapshot, error) {
	states, err := instance.Snapshots(ctx)
	s := new(Snapshot)
	for _, state := range states {
		err = cmp.Or(err, s.add(source, state))
	}
	if err != nil || len(states) == 0 {
		s.Close()
		return nil, err
	}
	return s, nil
}
