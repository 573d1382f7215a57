package processor

import (
	"cmp"
	"context"
	"errors"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/runnelmq/runnel/internal/base/chans"
	"github.com/runnelmq/runnel/internal/processor/fault"
	"github.com/runnelmq/runnel/internal/processor/follower"
	"github.com/runnelmq/runnel/internal/processor/poll"
	"github.com/runnelmq/runnel/internal/processor/status"
	"github.com/runnelmq/runnel/internal/storage/vfs"
)

// run is one call of Run. Only that goroutine, or the committer in its place, uses it.
type run struct {
	host     *host
	program  *program
	store    *follower.Store
	follower *follower.Follower
	outputs  expectedOutputs
	wallWait wallWait
}

// serve opens the caches, and takes part in elections, or only follows the state, until outer ends or an error is permanent.
func (r *run) serve(outer context.Context, disk vfs.FS) error {
	dir, err := follower.OpenDirectory(outer, r.host.source, r.host.config.Dir, disk)
	if err != nil {
		return err
	}
	defer dir.Close()
	defer r.host.closeSender()

	var background sync.WaitGroup
	defer background.Wait()
	ctx, stop := context.WithCancelCause(outer)
	defer r.openStore(ctx, dir)()
	defer stop(nil)
	if r.program.hasLookups() {
		background.Go(func() { stop(r.followLookups(ctx, dir)) })
	}

	work := r.runElection
	if r.host.config.ReadOnly {
		work = r.follower.StandBy
	}
	stop(r.retry(ctx, r.host.monitor.SetFailure, work))
	return cmp.Or(outer.Err(), context.Cause(ctx))
}

// openStore prepares the cache of the state. Its result must be called once ctx has ended.
func (r *run) openStore(ctx context.Context, dir *follower.Directory) (closeStore func()) {
	r.store = follower.NewStore(r.host.source, dir)
	r.follower = follower.New(r.store)
	hasFiles := r.host.shard.IsOfMany() && r.store.HasFiles()
	r.host.monitor.OpenStore(r.store.Kept, hasFiles)
	var purging sync.WaitGroup
	purging.Go(func() { r.store.PurgeAfterErasures(ctx) })
	return func() {
		r.follower.Close()
		r.store.Close() // which ends a purge
		purging.Wait()
		r.store.Kept.Close()
	}
}

func (r *run) followLookups(ctx context.Context, dir *follower.Directory) error {
	lookups := follower.NewLookups(r.host.source, dir, slices.Sorted(maps.Keys(r.program.schema.Lookups)))
	r.host.monitor.BeginLookups(lookups)
	return r.retry(ctx, r.host.monitor.SetLookupsFailure, lookups.Follow)
}

func (r *run) newOwner(m status.Membership) *owner {
	return &owner{
		host: r.host, program: r.program, store: r.store, follower: r.follower, membership: m, outputs: r.outputs, wallWait: &r.wallWait,
		failures: failures{host: r.host}, batchLimit: maxBatchCalls, needsCheckpoint: true,
	}
}

// runElection takes part in one election, until the instance has lost its place in the group or cannot continue as the owner.
func (r *run) runElection(outer context.Context) error {
	if err := r.host.prepareTopics(outer, r.program); err != nil {
		return err
	}
	e, err := joinElection(outer, r.host, r.program)
	if err != nil {
		return err
	}
	defer e.leave()
	ctx, stop := poll.EndingWith(outer, e.ctx)
	defer stop()

	untilWon, stopStanding := poll.EndingWith(ctx, e.won)
	defer stopStanding()
	err = r.retry(untilWon, r.host.monitor.SetFailure, r.follower.StandBy)
	if ctx.Err() == nil && e.won.Err() != nil {
		err = r.newOwner(e.membership).runTerms(ctx)
	}
	if e.ctx.Err() != nil {
		return context.Cause(e.ctx)
	}
	return err
}

// retry calls work again and again, until ctx ends or an error is permanent. show puts the last error into the status.
func (r *run) retry(ctx context.Context, show func(error), work func(context.Context) error) error {
	for failures := 1; ; failures++ {
		began := time.Now()
		err := work(ctx)
		switch {
		case ctx.Err() != nil:
			return context.Cause(ctx)
		case fault.IsPermanent(err):
			return err
		case errors.Is(err, errNotOwner):
			r.host.logger.Info("processor joins the election again", "cause", err)
		default:
			r.host.logger.Warn("processor cannot work for now, and will try again", "error", err)
			show(err)
		}
		if time.Since(began) > failureMemory {
			failures = 1
		}
		chans.Sleep(ctx, retryBackoff.After(failures))
	}
}
