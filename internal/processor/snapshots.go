package processor

import (
	"context"
	"slices"

	"github.com/runnelmq/runnel/internal/processor/cache"
	"github.com/runnelmq/runnel/internal/processor/task"
)

// snapshotsOf returns a snapshot of each state for a tool. If one is missing it returns none, and the tool loads the state by itself.
func snapshotsOf(ctx context.Context, tasks ...*task.Task) (all []cache.Snapshot, _ error) {
	if slices.ContainsFunc(tasks, func(t *task.Task) bool { return t.Host.Monitor.Read().State == nil }) {
		return nil, nil
	}
	for _, t := range tasks {
		state := t.LatestState(ctx)
		if state == nil {
			for _, taken := range all {
				taken.Close()
			}
			return nil, ctx.Err()
		}
		all = append(all, state)
	}
	return all, nil
}
