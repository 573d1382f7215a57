package task

import (
	"context"
	"errors"
	"time"

	"github.com/runnelmq/runnel/internal/base/chans"
	"github.com/runnelmq/runnel/internal/processor/fault"
	"github.com/runnelmq/runnel/internal/processor/instance"
	"github.com/runnelmq/runnel/internal/processor/poll"
	"github.com/runnelmq/runnel/internal/processor/status"
)

// PlayRoles does the duty of each role that the monitor shows, until outer ends or an error is permanent.
func (r *Run) PlayRoles(outer context.Context) error {
	for {
		var next *status.Role
		if err := r.host.Monitor.Await(outer, func(s *status.Status) bool {
			next = s.Role
			return next != nil
		}); err != nil {
			return err
		}
		ctx, stop := poll.EndingWith(outer, next.Context())
		err := r.host.Retry(ctx, r.host.Monitor.SetFailure, func(ctx context.Context) error { return r.play(ctx, next) })
		stop()
		if outer.Err() != nil || !next.HasEnded() { // only the end of the role leads to the next
			return err
		}
	}
}

func (r *Run) play(ctx context.Context, as *status.Role) error {
	if as.Duty == status.Own {
		return r.playOwner(ctx, as)
	}
	forgiving := time.AfterFunc(instance.FailureMemory, r.host.Monitor.ForgetFailure)
	defer forgiving.Stop()
	if as.Duty == status.None {
		return r.retire(ctx)
	}
	err := r.StandBy(ctx)
	if ctx.Err() == nil { // its copy falls behind
		r.host.Monitor.FallBehind()
	}
	return err
}

// playOwner runs the terms of a shard. Where a processor without shards would leave its election, the shard counts as cold. It thus goes to its
// standby unless it soon commits again, and stays there for instance.FailureMemory.
func (r *Run) playOwner(ctx context.Context, as *status.Role) error {
	r.host.Monitor.BeginWriting()
	defer func() { r.host.Monitor.EndWriting(ctx.Err() == nil) }()
	if as.HasEnded() { // the group has not waited, so a new producer would fence the next owner
		<-ctx.Done()
		return ctx.Err()
	}
	err := r.Own(ctx, as.Membership)
	if errors.Is(err, fault.ErrNotOwner) && chans.Sleep(ctx, instance.RetryBackoff.First) { // or the two would keep fencing each other
		r.host.Logger.Info("another instance has written to the shard, so the group is asked for its owner", "cause", err)
		as.Resign()
		<-ctx.Done()
	}
	return err
}

// retire gives up the copy of a shard, if it may, and waits until ctx ends.
func (r *Run) retire(ctx context.Context) error {
	r.follower.Close()
	isRetired, err := r.store.Retire(ctx)
	if err != nil {
		return err
	}
	if !isRetired { // the copy may have state that the log lacks
		return r.StandBy(ctx)
	}
	r.host.Monitor.Retire()
	<-ctx.Done()
	return ctx.Err()
}
