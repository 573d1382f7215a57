package processor

import (
	"context"
	"errors"
	"time"

	"github.com/runnelmq/runnel/internal/base/chans"
	"github.com/runnelmq/runnel/internal/processor/follower"
	"github.com/runnelmq/runnel/internal/processor/poll"
)

// duty is what an instance does for a shard.
type duty int

const (
	dutyNone duty = iota
	dutyFollow
	dutyOwn
)

// role is a duty for as long as it lasts. Shards and readers have one. Its fields never change.
type role struct {
	ctx        context.Context
	end        context.CancelFunc
	duty       duty
	membership membership // with dutyOwn
	resign     func()     // ends dutyOwn until the group confirms it
	parts      *Shards    // of a reader that has found a state with shards
}

func newRole(d duty) *role {
	r := &role{duty: d}
	r.ctx, r.end = context.WithCancel(context.Background())
	return r
}

// isElsewhere reports whether the instance has no part in the shard.
func (s *status) isElsewhere() bool { return s.role != nil && s.role.duty == dutyNone }

// awaitRole returns the present role.
func (b *monitor) awaitRole(ctx context.Context) (r *role, _ error) {
	err := b.awaitLoaded(ctx, func(s *status) bool {
		r = s.role
		return r != nil && r.ctx.Err() == nil
	})
	return r, err
}

// inRole calls fn with the present role, and a context that ends with it. If fn fails and the role has ended, it runs again in the next.
func (h *host) inRole(outer context.Context, fn func(context.Context, *role) error) error {
	if !h.shard.IsOfMany() && !h.config.ReadOnly { // it always has a copy
		return fn(outer, &role{duty: dutyFollow})
	}
	for {
		r, err := h.monitor.awaitRole(outer)
		if err != nil {
			return err
		}
		ctx, stop := poll.EndingWith(outer, r.ctx)
		err = fn(ctx, r)
		stop()
		if _, isSplit := errors.AsType[follower.CountError](err); isSplit && r.parts != nil {
			_ = chans.Await(outer, r.ctx.Done()) // the reader is about to follow the new shards
		}
		if err == nil || outer.Err() != nil || r.ctx.Err() == nil {
			return err
		}
	}
}

// playRoles does what the membership says for a shard, until outer ends or an error is permanent.
func (r *run) playRoles(outer context.Context) error {
	if r.host.config.ReadOnly {
		r.host.monitor.publish(func(s *status) { s.role = newRole(dutyFollow) })
	}
	for {
		var next *role
		if err := r.host.monitor.await(outer, func(s *status) bool {
			next = s.role
			return next != nil
		}); err != nil {
			return err
		}
		ctx, stop := poll.EndingWith(outer, next.ctx)
		err := r.retry(ctx, showFailure, func(ctx context.Context) error { return r.play(ctx, next) })
		stop()
		if outer.Err() != nil || next.ctx.Err() == nil {
			return err
		}
	}
}

func (r *run) play(ctx context.Context, as *role) error {
	if as.duty == dutyOwn {
		return r.own(ctx, as)
	}
	forgiving := time.AfterFunc(failureMemory, func() { r.host.monitor.publish(func(s *status) { s.hasFailed = false }) })
	defer forgiving.Stop()
	if as.duty == dutyNone {
		return r.retire(ctx)
	}
	err := r.follower.StandBy(ctx)
	if ctx.Err() == nil { // its copy falls behind
		r.host.monitor.publish(func(s *status) { s.IsWarm = false })
	}
	return err
}

// own runs the terms of a shard. Where a processor without shards would leave its election, the shard counts as cold. It thus goes to its
// standby unless it soon commits again, and stays there for failureMemory.
func (r *run) own(ctx context.Context, as *role) error {
	r.host.monitor.publish(func(s *status) { s.isWriting = true })
	defer r.host.monitor.publish(func(s *status) {
		s.isWriting = false
		s.hasFailed = s.hasFailed || ctx.Err() == nil
	})
	if as.ctx.Err() != nil { // the membership has not waited, so a new producer would fence the next owner
		<-ctx.Done()
		return ctx.Err()
	}
	err := r.newOwner(as.membership).runTerms(ctx)
	if errors.Is(err, errNotOwner) && chans.Sleep(ctx, retryBackoff.First) { // or the two would keep fencing each other
		r.host.logger.Info("another instance has written to the shard, so the group is asked for its owner", "cause", err)
		as.resign()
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
	r.host.monitor.publish(func(s *status) { s.hasFiles = !s.isElsewhere() })
	<-ctx.Done()
	return ctx.Err()
}
