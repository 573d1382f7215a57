package instance

import (
	"context"
	"maps"
	"slices"

	"github.com/runnelmq/runnel/internal/processor/follower"
	"github.com/runnelmq/runnel/internal/processor/status"
)

// OpenDirectory opens Config.Dir, which has the caches of all shards and of the lookups.
func (in *Instance) OpenDirectory(ctx context.Context) (*follower.Directory, error) {
	return follower.OpenDirectory(ctx, in.Shared.Source, in.Config.Dir, in.Disk)
}

// FollowLookups keeps the cache of a program's lookups up to date, until ctx ends or an error is permanent.
func (in *Instance) FollowLookups(ctx context.Context, p *status.Program, dir *follower.Directory) error {
	h := in.Shared
	lookups := follower.NewLookups(h.Source, dir, slices.Sorted(maps.Keys(p.Schema.Lookups)))
	h.Monitor.BeginLookups(lookups)
	return h.Retry(ctx, h.Monitor.SetLookupsFailure, lookups.Follow)
}
