package jetstream

import (
	"context"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"github.com/runnelmq/runnel/bench/store"
)

type queue struct{ *log }

// OpenQueue is a store.OpenQueue of a work-queue stream.
func OpenQueue(ctx context.Context, c store.Config) (store.Queue, error) {
	l, err := open(ctx, c, jetstream.WorkQueuePolicy)
	return queue{l}, err
}

func (q queue) Enqueue(job []byte) error {
	_, err := q.js.Publish(q.ctx, q.subjects[0], job)
	return err
}

func (q queue) Work(ctx context.Context, handle func([]byte)) error {
	c, err := q.streams[0].CreateConsumer(q.ctx,
		jetstream.ConsumerConfig{Durable: "workers", AckPolicy: jetstream.AckExplicitPolicy, AckWait: time.Hour})
	if err != nil {
		return err
	}
	ready := make(chan jetstream.Msg, store.MaxBacklog)
	consuming, err := c.Consume(func(m jetstream.Msg) { ready <- m })
	if err != nil {
		return err
	}
	defer consuming.Stop()
	return store.Workers(ctx, q.config.Callers, func(ctx context.Context) error {
		select {
		case <-ctx.Done():
			return nil
		case m := <-ready:
			handle(m.Data())
			return m.DoubleAck(q.ctx)
		}
	})
}

func (q queue) Pending() (int, error) {
	info, err := q.streams[0].Info(q.ctx)
	if err != nil {
		return 0, err
	}
	return int(info.State.Msgs), nil
}
