package processor

import (
	"context"

	"github.com/runnelmq/runnel/internal/processor/status"
	"github.com/runnelmq/runnel/internal/processor/task"
	"github.com/runnelmq/runnel/internal/processor/unread"
	"github.com/runnelmq/runnel/stream"
)

// shard is one of several shards that write. It passes a call for a key or a partition to the shard that has it, and waits through
// changes of its role.
type shard struct {
	*task.Task
	router *router
}

func (s *shard) Run(context.Context) error { return errShardAlone }

func (s *shard) Send(ctx context.Context, r *stream.Record) (stream.Receipt, error) {
	if err := s.Host.CheckCaller(ctx, "Send"); err != nil { // before the application's partitioner runs
		return stream.Receipt{}, err
	}
	return s.router.tasks[s.router.IndexOf(string(r.Key))].Send(ctx, r)
}

func (s *shard) Wait(ctx context.Context, receipt stream.Receipt) error {
	if err := s.CheckWait(ctx, receipt); err != nil {
		return err
	}
	t := s.router.ofPartition(receipt.Partition)
	return t.Host.Monitor.InRole(ctx, func(ctx context.Context, role *status.Role) error {
		if role.Duty != status.None {
			return t.AwaitReceipt(ctx, receipt, t.AwaitRecord)
		}
		return t.AwaitReceipt(ctx, receipt, func(ctx context.Context, receipt stream.Receipt) error {
			tp := stream.TopicPartition{Topic: receipt.Topic, Partition: receipt.Partition}
			return s.router.awaitGroup(ctx, t.Host, []unread.Range{{In: tp, From: receipt.Offset, End: receipt.Offset + 1}})
		})
	})
}

func (s *shard) CatchUp(ctx context.Context) error { return s.router.catchUp(s.Task, ctx) }

func (s *shard) Erase(ctx context.Context, keys []string) error { return eraseIn(ctx, s.Task, keys) }

// catchUp is CatchUp for one shard that writes. It goes by the instance's copy, or by the group's offsets while there is none.
func (r *router) catchUp(t *task.Task, ctx context.Context) error {
	if err := t.Host.CheckCaller(ctx, "CatchUp"); err != nil {
		return err
	}
	return t.WithReason(ctx, t.Host.Monitor.InRole(ctx, func(ctx context.Context, role *status.Role) error {
		if role.Duty == status.None {
			return r.catchUpByGroup(ctx, t.Host)
		}
		return t.AwaitInputs(ctx)
	}))
}
