package ops

import (
	"context"

	"github.com/runnelmq/runnel/internal/tool/move"
	"github.com/runnelmq/runnel/stream"
)

// The operations through which a move reads. The command itself writes to the cluster.
var (
	moveDescribe = define("move.describe", ReadAll, answer(
		func(s move.Local, ctx context.Context, req TopicsRequest) (move.Snapshot, error) {
			return s.Describe(ctx, req.Topics)
		}))
	moveRead   = define("move.read", ReadAll, answer(move.Local.Read))
	moveQueues = define("move.queues", ReadAll, answer(
		func(s move.Local, ctx context.Context, req TopicsRequest) ([]move.Queue, error) {
			return s.Queues(ctx, req.Topics)
		}))
)

// A chunk must implement attached, or it would cross the socket without its records.
var _ attached = (*move.Chunk)(nil)

// answer turns a method of move.Local into an operation with one result.
func answer[Request, Result any](
	fn func(move.Local, context.Context, Request) (Result, error),
) func(context.Context, *stream.Engine, Request, Out[Result]) error {
	return func(ctx context.Context, e *stream.Engine, req Request, out Out[Result]) error {
		r, err := fn(move.Local{Engine: e}, ctx, req)
		if err != nil {
			return err
		}
		return out.Send(r)
	}
}

// MoveSource returns the directory as the source of a move.
func (t *Target) MoveSource() move.Source {
	if t.Engine() != nil {
		return move.Local{Engine: t.Engine()}
	}
	return socketSource{t}
}

type socketSource struct{ t *Target }

func (s socketSource) Describe(ctx context.Context, topics []string) (out move.Snapshot, err error) {
	err = moveDescribe.Run(ctx, s.t, TopicsRequest{Topics: topics}, func(r move.Snapshot) error { out = r; return nil })
	return out, err
}

func (s socketSource) Read(ctx context.Context, req move.ReadRequest) (out *move.Chunk, err error) {
	err = moveRead.Run(ctx, s.t, req, func(r *move.Chunk) error { out = r; return nil })
	return out, err
}

func (s socketSource) Queues(ctx context.Context, topics []string) (out []move.Queue, err error) {
	err = moveQueues.Run(ctx, s.t, TopicsRequest{Topics: topics}, func(r []move.Queue) error { out = r; return nil })
	return out, err
}
