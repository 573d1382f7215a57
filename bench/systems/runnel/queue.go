//go:build !noqueue

package runnel

import (
	"context"
	"errors"

	"github.com/runnelmq/runnel/bench/store"
	"github.com/runnelmq/runnel/stream"
)

const queueName = "workers"

type queue struct {
	ctx      context.Context
	engine   *stream.Engine
	producer stream.Producer
	jobs     stream.Queue
}

// OpenQueue is a store.OpenQueue.
func OpenQueue(ctx context.Context, c store.Config) (store.Queue, error) {
	e, err := Engine(ctx, c)
	if err != nil {
		return nil, err
	}
	q := &queue{ctx: ctx, engine: e}
	if q.producer, err = e.NewProducer(ctx, stream.ProducerConfig{}); err == nil {
		q.jobs, err = e.NewQueue(ctx, stream.QueueConfig{Group: queueName, Topics: []string{Topic}, Workers: c.Callers})
	}
	if err != nil {
		return nil, errors.Join(err, e.Close())
	}
	return q, nil
}

func (q *queue) Close() error { return q.engine.Close() }

func (q *queue) Enqueue(job []byte) error {
	_, err := q.producer.ProduceSync(q.ctx, &stream.Record{Topic: Topic, Value: job})
	return err
}

func (q *queue) Work(ctx context.Context, handle func([]byte)) error {
	err := q.jobs.Run(ctx, func(_ context.Context, d *stream.Delivery) error {
		handle(d.Value)
		return nil
	})
	if errors.Is(err, ctx.Err()) && !errors.Is(err, stream.ErrOutcomeUnknown) {
		return nil
	}
	return err
}

func (q *queue) Pending() (int, error) {
	groups, err := q.engine.Admin().Groups(q.ctx, queueName)
	if err != nil {
		return 0, err
	}
	s := groups[0].Queue
	return int(s.Ready + s.InWork + s.Waiting + s.Dead), nil
}
