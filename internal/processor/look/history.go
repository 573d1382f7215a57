package look

import (
	"bytes"
	"context"
	"time"

	"github.com/runnelmq/runnel/internal/processor/follower"
	"github.com/runnelmq/runnel/internal/processor/form"
	"github.com/runnelmq/runnel/stream"
)

// Change is what a commit has made of an entry. Several calls that share a commit make one change.
type Change struct {
	Entry
	IsDeleted bool
	Offset    int64     // in the state topic
	At        time.Time // when it was written
}

// History visits the committed changes of some keys that compaction has left, shard by shard, from the oldest on. It reads the whole
// state topic, and also works if that has lost records. Errors: stream.ErrUnknownTopic; those of visit.
func History(ctx context.Context, c stream.Client, name string, keys Range, progress Progress, visit func(Change) error) error {
	source := follower.NewSource(c, name, nil, progress.OfOffsets("reading the state topic"))
	count, err := source.CountShards(ctx)
	for _, shard := range form.AllShards(count) {
		if err == nil {
			err = historyOf(ctx, source.OfShard(shard), keys, visit)
		}
	}
	return err
}

func historyOf(ctx context.Context, source *follower.Source, keys Range, visit func(Change) error) error {
	last, err := source.Last(ctx)
	if err != nil {
		return err
	}
	return source.ReadAll(ctx, func(records []stream.Record) error {
		for _, r := range records {
			key, ok := form.UserKey(string(r.Key))
			isUnfinished := last.Checkpoint.IsImporting && r.Offset > last.Offset
			if !ok || !keys.contains(key) || isUnfinished {
				continue
			}
			e, err := ParseEntry(string(r.Key), bytes.Clone(r.Value))
			if err != nil {
				return err
			}
			e.Shard = NumberOf(source.Shard)
			if err := visit(Change{e, r.Value == nil, r.Offset, r.Timestamp}); err != nil {
				return err
			}
		}
		return nil
	})
}
