package processor

import (
	"context"
	"errors"
	"sync/atomic"

	"github.com/runnelmq/runnel/internal/base/chans"
	"github.com/runnelmq/runnel/internal/internals"
	"github.com/runnelmq/runnel/internal/processor/cache"
	"github.com/runnelmq/runnel/internal/processor/follower"
	"github.com/runnelmq/runnel/internal/processor/instance"
	"github.com/runnelmq/runnel/internal/processor/look"
	"github.com/runnelmq/runnel/internal/processor/owner"
	"github.com/runnelmq/runnel/internal/processor/status"
	"github.com/runnelmq/runnel/internal/processor/tables"
	"github.com/runnelmq/runnel/internal/processor/task"
	"github.com/runnelmq/runnel/stream"
)

// reader shows a state that another program runs as one, however many shards it has, also through a split. Its own task follows a state
// without shards. Each number of shards is one role, so a call that a split interrupts runs again on the new shards.
type reader struct {
	readOnly
	// shards is nil while the state has none. It is set before the role that goes with it, and cleared after that has ended.
	shards atomic.Pointer[shardReaders]
}

var _ look.Instance = (*reader)(nil)

func (r *reader) Run(ctx context.Context) error {
	return r.RunAs(ctx, r, func(program *owner.Program) error {
		count, _ := r.task.Host.Source.CountShards(ctx) // after an error, the first checkpoint tells
		for {
			err := r.follow(ctx, program, count)
			other, isOther := errors.AsType[follower.CountError](err)
			if !isOther {
				return err
			}
			count = other.Stored
		}
	})
}

// follow follows the state for as long as it has count shards.
func (r *reader) follow(ctx context.Context, program *owner.Program, count int) error {
	h := r.task.Host
	role := status.NewRole(status.Follow)
	defer r.shards.Store(nil)
	defer role.End()
	if count == 1 {
		h.Monitor.SetRole(role)
		return r.task.RunAlone(ctx, program, (*task.Run).StandBy)
	}

	shards := newShardReaders(instance.NewWithShards(h.Client, h.Config, count, nil)) // a view looks in each shard, and needs no rule
	shards.host.Disk = h.Disk
	for _, t := range shards.tasks {
		t.Adopt(program)
	}
	r.shards.Store(shards)
	h.Monitor.SetRole(role)

	// The shards stand in for the reader in the client's metrics.
	listed := internals.ProcessorsOf(h.Client)
	listed.Add(h.Config.Name, shards.router)
	defer listed.Remove(h.Config.Name, shards.router)
	listed.Remove(h.Config.Name, r)
	defer listed.Add(h.Config.Name, r)
	err := shards.serve(ctx, shards.followAll)
	shards.runs.EndRun(err)
	return err
}

// withShards calls fn with the present shards, or nil. If fn fails because their number has changed, it runs again.
func (r *reader) withShards(outer context.Context, fn func(context.Context, *shardReaders) error) error {
	return r.task.Host.Monitor.InRole(outer, func(ctx context.Context, role *status.Role) error {
		shards := r.shards.Load()
		err := fn(ctx, shards)
		if _, isSplit := errors.AsType[follower.CountError](err); isSplit && shards != nil {
			_ = chans.Await(outer, role.Context().Done()) // the shards end a moment before their role does
		}
		return err
	})
}

func (r *reader) View(ctx context.Context, fn func(*tables.Reading) error) error {
	if err := r.task.Host.CheckCaller(ctx, "View"); err != nil {
		return err
	}
	return r.withShards(ctx, func(ctx context.Context, shards *shardReaders) error {
		if shards == nil {
			return r.view(ctx, fn)
		}
		return task.ViewOf(func() (task.Snapshot, error) { return mergedSnapshot(ctx, shards.tasks) }, fn)
	})
}

func (r *reader) Wait(ctx context.Context, receipt stream.Receipt) error {
	if err := r.task.CheckWait(ctx, receipt); err != nil {
		return err
	}
	return r.withShards(ctx, func(ctx context.Context, shards *shardReaders) error {
		if shards == nil {
			return r.wait(ctx, receipt)
		}
		return shards.handles[0].Wait(ctx, receipt) // any shard passes it on
	})
}

func (r *reader) CatchUp(ctx context.Context) error {
	if err := r.task.Host.CheckCaller(ctx, "CatchUp"); err != nil {
		return err
	}
	return r.task.WithReason(ctx, r.withShards(ctx, func(ctx context.Context, shards *shardReaders) error {
		if shards == nil {
			return r.catchUp(ctx)
		}
		return shards.CatchUp(ctx)
	}))
}

// The client asks the rest only while the state has no shards, or after Run has failed.

func (r *reader) IsOwner() bool                           { return false }
func (r *reader) HasEnded() bool                          { return r.task.HasEnded() }
func (r *reader) Explain(tp stream.TopicPartition) string { return r.task.Explain(tp) }

func (r *reader) Metrics(context.Context) stream.ProcessorMetrics {
	s := r.task.Host.Monitor.Read()
	return r.MetricsAt(&s)
}

func (r *reader) Snapshots(ctx context.Context) ([]cache.Snapshot, error) {
	return snapshotsOf(ctx, r.task)
}
