package look

import (
	"context"
	"errors"
	"fmt"

	"github.com/runnelmq/runnel/internal/processor/cache"
	"github.com/runnelmq/runnel/internal/processor/follower"
	"github.com/runnelmq/runnel/internal/processor/form"
	"github.com/runnelmq/runnel/stream"
)

// Part is the state of one shard at one committed instant.
type Part struct {
	Checkpoint  form.Checkpoint
	Offset      int64 // of the checkpoint, or -1 if there is none
	AcceptsLoss bool  // see Options

	source *follower.Source
	state  cache.Snapshot
}

// EachRecord visits all stored records in the order of their keys, and checks that they add up to the checkpoint. With
// Options.AcceptLoss, that and each stream.ErrCorrupt of visit is only a warning.
func (part *Part) EachRecord(ctx context.Context, visit func(cache.Pair) error) error {
	var digest form.Digest
	err := cache.Visit(ctx, part.state, follower.StateKeys, func(p cache.Pair) error {
		digest.Add(p.Key, p.Value)
		err := visit(p)
		if part.AcceptsLoss && errors.Is(err, stream.ErrCorrupt) {
			part.source.Logger.Warn("a record of the state is left out", "error", err)
			return nil
		}
		return err
	})
	switch {
	case errors.Is(err, cache.ErrDamaged):
		return fmt.Errorf("%w: %w", stream.ErrCorrupt, err)
	case err != nil, digest == part.Checkpoint.Digest:
		return err
	case !part.AcceptsLoss:
		return fmt.Errorf("%w: the cache of processor %s does not add up to its checkpoint", stream.ErrCorrupt, part.source.Name)
	}
	part.source.Logger.Warn("the state is not whole: keys may be missing, have older values, or be back after a deletion",
		"keys", digest.Keys, "keys_at_last_commit", part.Checkpoint.Digest.Keys)
	return nil
}
