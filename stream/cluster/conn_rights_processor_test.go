package cluster_test

import (
	"cmp"
	"context"
	"errors"
	"log/slog"
	"slices"
	"sync"
	"time"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/cluster"
	"github.com/runnelmq/runnel/stream/state"
)

var (
	// stateRights are those of every processor whose topics exist.
	stateRights = []string{
		"Read topic _runnel_state.$", "Write topic _runnel_state.$", "DescribeConfigs topic _runnel_state.$",
		"Write transactional_id _runnel_state.$", "Read group $", "DescribeConfigs topic $.dead", "DescribeConfigs topic $.late",
	}
	handlerRights = slices.Concat(stateRights, []string{
		"Read topic $", "DescribeConfigs topic $", "Read topic $.lookup", "DescribeConfigs topic $.lookup",
		"Write topic $.out", "DescribeConfigs topic $.out", "Write topic $.dead", "Write topic $.late",
	})
)

var (
	newProcessorTask = task{
		name: "new processor", prepare: rightsRun.createLookup,
		do: func(r rightsRun) error { return cmp.Or(r.process(), r.process()) }, // the second finds its topics, and reads the state
		rights: slices.Concat(handlerRights,
			[]string{"Create topic _runnel_state.$", "Create topic $.dead", "Create topic $.late", "Create topic $.out"}),
	}
	processorTask = task{
		name: "processor", rights: handlerRights, do: rightsRun.process,
		prepare: func(r rightsRun) {
			r.createLookup()
			kit.Check(r, r.process())
			r.addInput()
		},
	}
	commandsTask = task{
		name: "processor without inputs", rights: append(slices.Clip(stateRights), "Describe topic $.dead", "Read topic $.late"),
		prepare: func(r rightsRun) { kit.Check(r, r.command()) }, do: rightsRun.command,
	}
)

// createLookup also adds the first input.
func (r rightsRun) createLookup() {
	kit.Must(r.Admin().EnsureTopic(r.ctx, r.name+".lookup", stream.TopicConfig{Cleanup: stream.CleanupCompact}))(r)
	r.addInput()
}

// addInput adds a record that counts, a late one, and one that does not decode. Their values are times in seconds.
func (r rightsRun) addInput() {
	p := kit.Must(r.NewProducer(r.ctx, stream.ProducerConfig{}))(r)
	for _, value := range []string{"1000", "1", "?"} {
		kit.Must(p.ProduceSync(r.ctx, &stream.Record{Topic: r.name, Value: []byte(value)}))(r)
	}
}

func (r rightsRun) newProcessor() *state.Processor {
	return kit.Must(state.New(r.Client, state.Config{Name: r.name, Logger: slog.New(slog.DiscardHandler)}))(r)
}

// process handles all input, with a lookup, a window and an output. It produces also if no input is new.
func (r rightsRun) process() error {
	p := r.newProcessor()
	counts := state.Window[int]{Name: "counts", Size: time.Minute}
	output := state.Output[int]{Topic: r.name + ".out"}
	state.Lookup[int]{Topic: r.name + ".lookup"}.Follow(p)
	input := state.Input[int64]{Topic: r.name, Time: func(seconds int64) time.Time { return time.Unix(seconds, 0) }}
	input.Handle(p, func(_ context.Context, tx *state.Tx, record state.Record[int64]) error {
		if !record.IsTombstone {
			count, _ := counts.Add(tx, "", record.Time, func(count *int) { *count++ })
			output.Produce(tx, "", count)
		}
		return nil
	})
	ends, err := r.Admin().EndOffsets(r.ctx, tp(r.name, 0))
	if err != nil {
		return err
	}
	return r.whileRunning(p, func(ctx context.Context) error {
		if err := p.Wait(ctx, stream.Receipt{Topic: r.name, Offset: ends[tp(r.name, 0)].Offset - 1}); err != nil {
			return err
		}
		return p.Update(ctx, func(_ context.Context, tx *state.Tx) error {
			output.Produce(tx, "", 0)
			return nil
		})
	})
}

// command writes a key, and reads the state topic in Erase.
func (r rightsRun) command() error {
	p := r.newProcessor()
	return r.whileRunning(p, func(ctx context.Context) error {
		return cmp.Or(p.Update(ctx, func(_ context.Context, tx *state.Tx) error {
			state.Table[int]{Name: "numbers"}.Put(tx, "one", 1)
			return nil
		}), p.Erase(ctx, "two"))
	})
}

// whileRunning returns the error of work, or the one that the processor is stuck on or waits out.
func (r rightsRun) whileRunning(p interface{ Run(context.Context) error }, work func(context.Context) error) error {
	ctx, stop := context.WithCancelCause(r.ctx)
	var running sync.WaitGroup
	running.Go(func() { stop(p.Run(ctx)) })
	running.Go(func() {
		for kit.Pause(ctx, 50*time.Millisecond) {
			if m := r.Metrics().Processors[r.name]; errors.Is(errors.Join(m.StuckErr, m.Err), cluster.ErrAccessDenied) {
				stop(errors.Join(m.StuckErr, m.Err))
			}
		}
	})
	err := work(ctx)
	if err != nil {
		err = errors.Join(err, context.Cause(ctx))
	}
	stop(nil)
	running.Wait()
	return err
}
