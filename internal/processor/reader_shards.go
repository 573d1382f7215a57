package processor

import (
	"context"

	"github.com/runnelmq/runnel/internal/processor/instance"
	"github.com/runnelmq/runnel/internal/processor/status"
	"github.com/runnelmq/runnel/internal/processor/tables"
	"github.com/runnelmq/runnel/internal/processor/task"
	"github.com/runnelmq/runnel/stream"
)

// shardReaders follows each shard of a state that another program runs.
type shardReaders struct{ *router }

func newShardReaders(in *instance.Instance, hosts []*instance.Host) *shardReaders {
	return &shardReaders{newRouter(in, hosts, func(r *router, t *task.Task) handle { return &shardReader{newReadOnly(t), r} })}
}

func (s *shardReaders) Run(ctx context.Context) error { return s.run(ctx, s.followAll) }

// followAll gives each shard the only role that a reader has.
func (s *shardReaders) followAll(ctx context.Context, _ *status.Program) error {
	for _, t := range s.tasks {
		t.Host.Monitor.SetRole(status.NewRole(status.Follow))
	}
	<-ctx.Done()
	return ctx.Err()
}

func (s *shardReaders) CatchUp(ctx context.Context) error {
	if err := s.host.CheckCaller(ctx, "CatchUp"); err != nil {
		return err
	}
	return s.catchUpEach(ctx, s.tasks)
}

func (*shardReaders) Drain(context.Context) error           { return errReadOnly("Drain") }
func (*shardReaders) Erase(context.Context, []string) error { return errReadOnly("Erase") }

// shardReader follows one of several shards.
type shardReader struct {
	readOnly
	router *router
}

func (*shardReader) Run(context.Context) error { return errShardAlone }

func (s *shardReader) View(ctx context.Context, fn func(*tables.Reading) error) error {
	if err := s.task.Host.CheckCaller(ctx, "View"); err != nil {
		return err
	}
	return s.view(ctx, fn)
}

// Wait waits on the shard that has the receipt's partition.
func (s *shardReader) Wait(ctx context.Context, receipt stream.Receipt) error {
	if err := s.task.CheckWait(ctx, receipt); err != nil {
		return err
	}
	t := s.router.ofPartition(receipt.Partition)
	return t.Host.Monitor.InRole(ctx, func(ctx context.Context, _ *status.Role) error { return newReadOnly(t).wait(ctx, receipt) })
}

func (s *shardReader) CatchUp(ctx context.Context) error {
	if err := s.task.Host.CheckCaller(ctx, "CatchUp"); err != nil {
		return err
	}
	err := s.task.Host.Monitor.InRole(ctx, func(ctx context.Context, _ *status.Role) error { return s.catchUp(ctx) })
	return s.task.WithReason(ctx, err)
}
