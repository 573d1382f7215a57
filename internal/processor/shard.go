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

// CatchUp goes by the instance's copy of the shard, or by the group's offsets while there is none.
func (s *shard) CatchUp(ctx context.Context) error {
	if err := s.Host.CheckCaller(ctx, "CatchUp"); err != nil {
		return err
	}
	return s.WithReason(ctx, s.Host.Monitor.InRole(ctx, func(ctx context.Context, role *status.Role) error {
		if role.Duty == status.None {
			return s.router.catchUpByGroup(ctx, s.Host)
		}
		return s.AwaitInputs(ctx)
	}))
}

func (s *shard) Erase(ctx context.Context, keys []string) error { return eraseIn(ctx, s.Task, keys) }
