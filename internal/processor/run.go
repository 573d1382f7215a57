package processor

import (
	"cmp"
	"context"
	"sync"

	"github.com/runnelmq/runnel/internal/processor/election"
	"github.com/runnelmq/runnel/internal/processor/follower"
	"github.com/runnelmq/runnel/internal/processor/owner"
	"github.com/runnelmq/runnel/internal/processor/poll"
)

// run is one call of Run. Only that goroutine, or the committer in its place, uses it.
type run struct {
	host     *host
	program  *owner.Program
	store    *follower.Store
	follower *follower.Follower
	writer   *owner.Writer
	terms    *owner.Run
}

// serve opens the caches, and takes part in elections, or only follows the state, until outer ends or an error is permanent.
func (r *run) serve(outer context.Context) error {
	dir, err := r.host.OpenDirectory(outer)
	if err != nil {
		return err
	}
	defer dir.Close()
	defer r.host.CloseSender()

	var background sync.WaitGroup
	defer background.Wait()
	ctx, stop := context.WithCancelCause(outer)
	defer r.openStore(ctx, dir)()
	defer stop(nil)
	if r.program.Outline().HasLookups() {
		background.Go(func() { stop(r.host.FollowLookups(ctx, r.program.Outline(), dir)) })
	}

	work := r.runElection
	if r.host.Config.ReadOnly {
		work = r.follower.StandBy
	}
	stop(r.host.Retry(ctx, r.host.Monitor.SetFailure, work))
	return cmp.Or(outer.Err(), context.Cause(ctx))
}

// openStore prepares the cache of the state. Its result must be called once ctx has ended.
func (r *run) openStore(ctx context.Context, dir *follower.Directory) (closeStore func()) {
	r.store = follower.NewStore(r.host.Source, dir)
	r.follower = follower.New(r.store)
	r.terms = r.writer.NewRun(r.program, r.store, r.follower)
	hasFiles := r.host.Shard.IsOfMany() && r.store.HasFiles()
	r.host.Monitor.OpenStore(r.store.Kept, hasFiles)
	var purging sync.WaitGroup
	purging.Go(func() { r.store.PurgeAfterErasures(ctx) })
	return func() {
		r.follower.Close()
		r.store.Close() // which ends a purge
		purging.Wait()
		r.store.Kept.Close()
	}
}

// runElection takes part in one election, until the instance has lost its place in the group or cannot continue as the owner.
func (r *run) runElection(outer context.Context) error {
	if err := r.host.PrepareTopics(outer, r.program.Outline()); err != nil {
		return err
	}
	e, err := election.Join(outer, r.host.Host, r.program.Outline())
	if err != nil {
		return err
	}
	defer e.Leave()
	ctx, stop := poll.EndingWith(outer, e.Context())
	defer stop()

	untilWon, stopStanding := poll.EndingWith(ctx, e.Won())
	defer stopStanding()
	err = r.host.Retry(untilWon, r.host.Monitor.SetFailure, r.follower.StandBy)
	if ctx.Err() == nil && e.Won().Err() != nil {
		err = r.terms.Serve(ctx, e.Membership())
	}
	if e.Context().Err() != nil {
		return context.Cause(e.Context())
	}
	return err
}
