package task

import (
	"cmp"
	"context"
	"sync"

	"github.com/runnelmq/runnel/internal/processor/follower"
	"github.com/runnelmq/runnel/internal/processor/instance"
	"github.com/runnelmq/runnel/internal/processor/owner"
	"github.com/runnelmq/runnel/internal/processor/status"
)

// Run is a task whose cache is open. Only one goroutine uses it.
type Run struct {
	host     *instance.Host
	store    *follower.Store
	follower *follower.Follower
	terms    *owner.Terms
	purging  sync.WaitGroup
}

// RunAlone runs a task that has its instance to itself. It opens the directory, follows the lookups, and repeats work until outer ends
// or an error is permanent.
func (t *Task) RunAlone(outer context.Context, program *owner.Program, work func(*Run, context.Context) error) error {
	h := t.Host
	dir, err := h.OpenDirectory(outer)
	if err != nil {
		return err
	}
	defer dir.Close()
	defer h.CloseSender()

	var background sync.WaitGroup
	defer background.Wait()
	ctx, stop := context.WithCancelCause(outer)
	r := t.Open(ctx, program, dir)
	defer r.Close()
	defer stop(nil)
	if outline := program.Outline(); outline.HasLookups() {
		background.Go(func() { stop(h.FollowLookups(ctx, outline, dir)) })
	}

	stop(h.Retry(ctx, h.Monitor.SetFailure, func(ctx context.Context) error { return work(r, ctx) }))
	return cmp.Or(outer.Err(), context.Cause(ctx))
}

// Open prepares the cache of the state in a directory. The caller must end ctx, and then call Close.
func (t *Task) Open(ctx context.Context, program *owner.Program, dir *follower.Directory) *Run {
	r := &Run{host: t.Host, store: follower.NewStore(t.Host.Source, dir)}
	r.follower = follower.New(r.store)
	r.terms = t.Writer.NewTerms(program, r.store, r.follower)
	hasFiles := r.host.Shard.IsOfMany() && r.store.HasFiles() // only a group of shards asks
	r.host.Monitor.OpenStore(r.store.Kept, hasFiles)
	r.purging.Go(func() { r.store.PurgeAfterErasures(ctx) })
	return r
}

// Close closes the caches.
func (r *Run) Close() {
	r.follower.Close()
	r.store.Close() // which ends a purge
	r.purging.Wait()
	r.store.Kept.Close()
}

// StandBy keeps the cache up to date with what another instance commits, until ctx ends or that fails.
func (r *Run) StandBy(ctx context.Context) error { return r.follower.StandBy(ctx) }

// Own calls the handlers and commits their results, until ctx ends or the instance cannot continue as the owner.
func (r *Run) Own(ctx context.Context, m status.Membership) error { return r.terms.Serve(ctx, m) }
