package runnel

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"reflect"
	"strconv"
	"time"

	"github.com/runnelmq/runnel/bench/store"
	"github.com/runnelmq/runnel/stream"
)

const queueName = "workers"

type queue struct {
	ctx      context.Context
	engine   *stream.Engine
	producer stream.Producer
	jobs     stream.Queue
	tracked  bool
}

// OpenQueue is a store.OpenQueue.
func OpenQueue(ctx context.Context, c store.Config) (store.Queue, error) {
	e, err := Engine(ctx, c)
	if err != nil {
		return nil, err
	}
	return QueueOn(ctx, e, c)
}

// QueueOn returns the queue in an engine from Engine. It owns the engine, and closes it after an error too.
func QueueOn(ctx context.Context, e *stream.Engine, c store.Config) (_ store.Queue, err error) {
	q := &queue{ctx: ctx, engine: e, tracked: c.Tracked}
	config := stream.QueueConfig{Group: queueName, Topics: []string{Topic}, Workers: c.Callers}
	if c.Tracked {
		err = limitKeys(&config)
	}
	if err == nil {
		q.producer, err = e.NewProducer(ctx, stream.ProducerConfig{})
	}
	if err == nil {
		q.jobs, err = e.NewQueue(ctx, config)
	}
	if err != nil {
		return nil, errors.Join(err, e.Close())
	}
	return q, nil
}

func (q *queue) Close() error { return q.engine.Close() }

// limitKeys sets PerKey by its name, so that this file also builds with a commit that lacks it.
func limitKeys(c *stream.QueueConfig) error {
	perKey := reflect.ValueOf(c).Elem().FieldByName("PerKey")
	if !perKey.IsValid() {
		return errors.ErrUnsupported
	}
	perKey.SetInt(1)
	return nil
}

// Tracked jobs belong to that many keys. They are due after their sync, so the queue has to schedule them.
const (
	trackedKeys  = 1000
	trackedDelay = 2 * time.Millisecond
)

func (q *queue) Enqueue(job []byte) error {
	rec := stream.Record{Topic: Topic, Value: job}
	if q.tracked {
		rec.Key = strconv.AppendInt(nil, rand.Int64N(trackedKeys), 10)
		rec.Headers = []stream.Header{
			{Key: "runnel.id", Value: fmt.Appendf(nil, "%016x%016x", rand.Uint64(), rand.Uint64())},
			{Key: "runnel.due", Value: strconv.AppendInt(nil, time.Now().Add(trackedDelay).UnixMilli(), 10)},
		}
	}
	_, err := q.producer.ProduceSync(q.ctx, &rec)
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
