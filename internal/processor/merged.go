package processor

import (
	"context"

	"github.com/runnelmq/runnel/internal/base/exactjson"
	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/processor/cache"
	"github.com/runnelmq/runnel/internal/processor/fault"
	"github.com/runnelmq/runnel/internal/processor/form"
	"github.com/runnelmq/runnel/internal/processor/task"
)

// mergedSnapshot returns a snapshot of the states of all shards as one. The lookups are the same for all.
func mergedSnapshot(ctx context.Context, tasks []*task.Task) (task.Snapshot, error) {
	var taken []task.Snapshot
	var merged mergedState
	for i, t := range tasks {
		snapshot, err := t.Snapshot(ctx, i == 0)
		if err != nil {
			for _, earlier := range taken {
				earlier.Close()
			}
			return task.Snapshot{}, t.WithReason(ctx, err)
		}
		taken = append(taken, snapshot)
		merged.shards = append(merged.shards, snapshot.State)
	}

	readers := make([]cache.Reader, len(taken))
	for i, state := range merged.shards {
		readers[i] = state
	}
	merged.merge = cache.NewMerge(readers)
	all := taken[0]
	all.State = merged
	return all, nil
}

// mergedState reads the snapshots of all shards. It needs no partitioner, since it looks for a key in each.
type mergedState struct {
	shards []cache.Snapshot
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
	return exactjson.IsSame(one.Value, other.Value)
}

func (m mergedState) Scan(span cache.Span, limit int) (pairs []cache.Pair, _ cache.Span, _ error) {
	merged, rest, err := m.merge.Scan(span, limit)
	for _, p := range merged {
		pairs = append(pairs, p.Pair)
	}
	return pairs, rest, err
}

func (m mergedState) Close() {
	for _, shard := range m.shards {
		shard.Close()
	}
}
