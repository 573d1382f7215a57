package cluster_test

import (
	"bytes"
	"context"
	"log/slog"
	"slices"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/state"
)

// shardRight is for the transactional ids of all shards but the first.
const shardRight = "Write transactional_id _runnel_state.$@"

var (
	shardsTask = task{
		name: "shards", do: func(r rightsRun) error { return r.updateShards(r.ignoreInput) },
		rights: slices.Concat(stateRights,
			[]string{shardRight, "Read topic $", "DescribeConfigs topic $", "Describe topic $.dead", "Describe topic $.late"}),
		prepare: func(r rightsRun) {
			r.widenInput()
			kit.Check(r, r.updateShards(r.ignoreInput))
		},
	}
	// The group hands these shards over as partitions of the topic of late records, so their first start adds partitions to it.
	shardedCommandsTask = task{
		name: "shards without inputs", do: func(r rightsRun) error { return r.updateShards(nil) },
		rights: slices.Concat(stateRights, []string{shardRight, "Describe topic $.dead", "Alter topic $.late"}),
		prepare: func(r rightsRun) {
			kit.Check(r, r.command())
			r.splitCommands()
		},
	}
	splitTask = task{
		name: "split into shards", rights: slices.Concat(replaceRights, []string{shardRight, "Alter topic _runnel_state.$"}),
		prepare: func(r rightsRun) {
			r.countInput()
			r.widenInput()
		},
		do: func(r rightsRun) error {
			return r.importEdited(r.name, state.ImportOptions{Replace: true, Shards: 2, ByKey: []string{inputCounts.Name}})
		},
	}
)

func (r rightsRun) widenInput() {
	kit.Must(r.Admin().EnsureTopic(r.ctx, r.name, stream.TopicConfig{Partitions: 2}))(r)
}

func (r rightsRun) splitCommands() {
	var file bytes.Buffer
	kit.Check(r, state.Export(r.ctx, r.Client, r.name, &file, state.ExportOptions{}))
	options := state.ImportOptions{Replace: true, Shards: 2, ByKey: []string{"numbers"}, Logger: slog.New(slog.DiscardHandler)}
	kit.Must(state.Import(r.ctx, r.Client, r.name, &file, options))(r)
}

func (r rightsRun) ignoreInput(p *state.Processor) {
	input := state.Input[string]{Topic: r.name, Codec: stream.StringCodec(), Keyless: true}
	input.Handle(p, func(context.Context, *state.Tx, state.Record[string]) error { return nil })
}

// updateShards commits in each of two shards.
func (r rightsRun) updateShards(setup func(*state.Processor)) error {
	shards := kit.Must(state.NewShards(r.Client, state.Config{Name: r.name, Logger: slog.New(slog.DiscardHandler)}, 2, setup))(r)
	increment := func(_ context.Context, tx *state.Tx) error {
		count, _ := inputCounts.Get(tx, "all")
		inputCounts.Put(tx, "all", count+1)
		return nil
	}
	return r.whileRunning(shards, func(ctx context.Context) error {
		for _, p := range shards.All() {
			if err := p.Update(ctx, increment); err != nil {
				return err
			}
		}
		return shards.CatchUp(ctx)
	})
}
