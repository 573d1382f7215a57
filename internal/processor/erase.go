package processor

import (
	"context"
	"fmt"
	"slices"
	"sync"

	"github.com/runnelmq/runnel/internal/internals"
	"github.com/runnelmq/runnel/internal/processor/instance"
	"github.com/runnelmq/runnel/internal/processor/task"
	"github.com/runnelmq/runnel/stream"
)

// eraseIn erases keys in one state, which this instance must own.
func eraseIn(ctx context.Context, t *task.Task, keys []string) error {
	if err := t.Host.CheckCaller(ctx, "Erase"); err != nil || len(keys) == 0 {
		return err
	}
	if _, err := t.Writer.AwaitTerm(ctx); err != nil {
		return err
	}
	return erase(ctx, t.Instance(), keys, []*task.Task{t}, nil)
}

// deleteAheadOfInput deletes keys, and waits for the input whose handlers may write them again. unhandled says why it has given up.
// The deletion comes first, so that the keys are gone while a backlog is worked off, and cannot keep a handler stuck.
func deleteAheadOfInput(ctx context.Context, keys []string, own []*task.Task) (unhandled, _ error) {
	for _, t := range own {
		if err := t.Writer.Delete(ctx, keys); err != nil {
			return nil, t.Host.About(err)
		}
	}
	causes := make([]error, len(own))
	var waits sync.WaitGroup
	for i, t := range own {
		waits.Go(func() { causes[i] = t.AwaitInputsForErasure(ctx) })
	}
	waits.Wait()
	if first := slices.IndexFunc(causes, func(cause error) bool { return cause != nil }); first >= 0 {
		return causes[first], own[first].WithReason(ctx, ctx.Err())
	}
	return nil, nil
}

// erase erases keys in the shards that this instance owns, and checks that the others have done so too.
func erase(ctx context.Context, in *instance.Instance, keys []string, own, others []*task.Task) error {
	unhandled, err := deleteAheadOfInput(ctx, keys, own)
	if err != nil {
		return err
	}
	erasures := map[*task.Task]int64{}
	ends := map[*task.Task]int64{} // later values are new ones
	for _, t := range own {
		var err error
		if erasures[t], err = t.Writer.Erase(ctx, keys); err == nil {
			ends[t], err = t.Host.Source.End(ctx)
		}
		if err != nil {
			return t.Host.About(err)
		}
	}

	cause := "the cluster removes them when it next compacts the topic, for which MaxCompactionLag sets a deadline"
	if engine := internals.EngineOf(in.Client); engine != nil {
		if _, err := engine.Compact(ctx, in.Config.StateTopic()); err != nil {
			return err
		}
		cause = "min.compaction.lag.ms keeps them for now, or a call has written them meanwhile"
	}
	for t, erasure := range erasures {
		if err := t.AwaitPurge(ctx, erasure); err != nil {
			return err
		}
	}
	if unhandled != nil {
		return fmt.Errorf("%w: the keys are erased for now, but the handlers of unread input can write them again: %v",
			stream.ErrNotErased, unhandled)
	}
	for _, t := range others {
		var err error
		if ends[t], err = t.Host.Source.End(ctx); err == nil {
			err = t.CheckErased(ctx, keys)
		}
		if err != nil {
			return t.Host.About(err)
		}
	}

	var left int64
	for t, end := range ends {
		count, err := t.CountValues(ctx, keys, end)
		if err != nil {
			return err
		}
		left += count
	}
	if left > 0 {
		return fmt.Errorf("%w: %d in %s; %s", stream.ErrNotErased, left, in.Config.StateTopic(), cause)
	}
	return nil
}
