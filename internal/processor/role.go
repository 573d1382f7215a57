package processor

import (
	"context"
	"errors"
	"time"

	"github.com/runnelmq/runnel/internal/base/chans"
	"github.com/runnelmq/runnel/internal/processor/fault"
	"github.com/runnelmq/runnel/internal/processor/follower"
	"github.com/runnelmq/runnel/internal/processor/instance"
	"github.com/runnelmq/runnel/internal/processor/poll"
	"github.com/runnelmq/runnel/internal/processor/status"
)

// role is what a call needs to know of a status.Role.
type role struct {
	duty  status.Duty
	parts *Shards // of a reader that has found a state with shards
}

// inRole calls fn with the present role, and a context that ends with it. If fn fails and the role has ended, it runs again in the next.
func (h *host) inRole(outer context.Context, fn func(context.Context, *role) error) error {
	if !h.Shard.IsOfMany() && !h.Config.ReadOnly { // it always has a copy
		return fn(outer, &role{duty: status.Follow})
	}
	return h.Monitor.InRole(outer, func(ctx context.Context, r *status.Role) error {
		parts := h.merged.Load()
		err := fn(ctx, &role{r.Duty, parts})
		if _, isSplit := errors.AsType[follower.CountError](err); isSplit && parts != nil {
			_ = chans.Await(outer, r.Context().Done()) // the reader is about to follow the new shards
		}
		return err
	})
}

// playRoles does what the membership says for a shard, until outer ends or an error is permanent.
func (r *run) playRoles(outer context.Context) error {
	if r.host.Config.ReadOnly {
		r.host.Monitor.SetRole(status.NewRole(status.Follow))
	}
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
		if outer.Err() != nil || !next.HasEnded() {
			return err
		}
	}
}

func (r *run) play(ctx context.Context, as *status.Role) error {
	if as.Duty == status.Own {
		return r.own(ctx, as)
	}
	forgiving := time.AfterFunc(instance.FailureMemory, r.host.Monitor.ForgetFailure)
	defer forgiving.Stop()
	if as.Duty == status.None {
		return r.retire(ctx)
	}
	err := r.follower.StandBy(ctx)
	if ctx.Err() == nil { // its copy falls behind
		r.host.Monitor.FallBehind()
	}
	return err
}

// own runs the terms of a shard. Where a processor without shards would leave its election, the shard counts as cold. It thus goes to its
// standby unless it soon commits again, and stays there for instance.FailureMemory.
func (r *run) own(ctx context.Context, as *status.Role) error {
	r.host.Monitor.BeginWriting()
	defer func() { r.host.Monitor.EndWriting(ctx.Err() == nil) }()
	if as.HasEnded() { // the membership has not waited, so a new producer would fence the next owner
		<-ctx.Done()
		return ctx.Err()
	}
	err := r.terms.Serve(ctx, as.Membership)
	if errors.Is(err, fault.ErrNotOwner) && chans.Sleep(ctx, instance.RetryBackoff.First) { // or the two would keep fencing each other
		r.host.Logger.Info("another instance has written to the shard, so the group is asked for its owner", "cause", err)
		as.Resign()
		<-ctx.Done()
	}
	return err
}

// retire gives up the copy of a shard, if it may, and waits until ctx ends.
func (r *run) retire(ctx context.Context) error {
	r.follower.Close()
	isRetired, err := r.store.Retire(ctx)
	if err != nil {
		return err
	}
	if !isRetired {
		return r.follower.StandBy(ctx)
	}
	r.host.Monitor.Retire()
	<-ctx.Done()
	return ctx.Err()
}
