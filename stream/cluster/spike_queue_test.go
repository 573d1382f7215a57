package cluster_test

import (
	"context"
	"iter"

	"github.com/runnelmq/runnel/stream"
)

func (c *client) NewQueue(context.Context, stream.QueueConfig) (stream.Queue, error) {
	return nil, stream.ErrUnsupported
}

func (a admin) DeadLetters(context.Context, string) iter.Seq2[stream.DeadLetter, error] {
	return func(yield func(stream.DeadLetter, error) bool) { yield(stream.DeadLetter{}, stream.ErrUnsupported) }
}

func (a admin) Redrive(context.Context, string, func(stream.DeadLetter) bool) (int, error) {
	return 0, stream.ErrUnsupported
}
