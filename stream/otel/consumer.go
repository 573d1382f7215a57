package otel

import (
	"context"
	"iter"
	"time"

	semconv "go.opentelemetry.io/otel/semconv/v1.44.0"
	"go.opentelemetry.io/otel/trace"

	"github.com/runnelmq/runnel/stream"
)

// NewConsumer returns a consumer that records a span "poll TOPIC" for each poll with records or an error, and a span
// "process TOPIC" around each run of the loop body of Records and Batches.
//
// The headers that Records yields name the span of the loop body, in place of the span that sent the record. So Client.Context returns
// the span of the loop body.
func (c *Client) NewConsumer(ctx context.Context, config stream.ConsumerConfig) (stream.Consumer, error) {
	inner, err := c.inner.NewConsumer(ctx, config)
	if err != nil {
		return nil, err
	}
	return &consumer{
		Consumer: inner,
		poll:     c.newOperation("poll", semconv.MessagingOperationTypeReceive, config.Group),
		process:  c.newOperation("process", semconv.MessagingOperationTypeProcess, config.Group),
	}, nil
}

type consumer struct {
	stream.Consumer
	poll, process *operation
}

func (c *consumer) Poll(ctx context.Context, max int) ([]stream.Record, error) {
	began := time.Now()
	rs, err := c.Consumer.Poll(ctx, max)
	c.poll.received(ctx, began, rs, err)
	return rs, err
}

func (c *consumer) PollInto(ctx context.Context, dst []stream.Record) (int, error) {
	began := time.Now()
	n, err := c.Consumer.PollInto(ctx, dst)
	c.poll.received(ctx, began, dst[:n], err)
	return n, err
}

func (c *consumer) Records(ctx context.Context) iter.Seq2[stream.Record, error] {
	ctx = orBackground(ctx)
	return around(ctx, c.poll, c.Consumer.Records(ctx), func(r stream.Record) (context.Context, call, stream.Record) {
		ctx, call := c.process.startRecord(ctx, &r)
		call.describeRecord(&r)
		// Without an SDK there is no span, or still the sender's.
		if own := trace.SpanContextFromContext(ctx); own.IsValid() && !own.IsRemote() {
			r.Headers = c.process.client.propagator.inject(ctx, r.Headers)
		}
		return ctx, call, r
	})
}

func (c *consumer) Batches(ctx context.Context, max int, wait time.Duration) iter.Seq2[[]stream.Record, error] {
	ctx = orBackground(ctx)
	batches := c.Consumer.Batches(ctx, max, wait)
	return around(ctx, c.poll, batches, func(rs []stream.Record) (context.Context, call, []stream.Record) {
		ctx, call := c.process.startBatch(ctx, rs)
		return ctx, call, rs
	})
}

// around runs the loop body for each item inside the call that start begins. An error is recorded as a failed poll.
func around[Item any](
	ctx context.Context, poll *operation, items iter.Seq2[Item, error], start func(Item) (context.Context, call, Item),
) iter.Seq2[Item, error] {
	return func(yield func(Item, error) bool) {
		items(func(item Item, err error) (more bool) {
			if poll.client.placeholders.areInUse() {
				return yield(item, err)
			}
			if err != nil {
				poll.received(ctx, time.Time{}, nil, err)
				return yield(item, err)
			}
			ctx, call, item := start(item)
			call.guard(ctx, func() { more = yield(item, nil) })
			call.end(ctx, nil)
			return more
		})
	}
}

// IsFetching passes on how a cluster's consumer tells a processor or a scheduler that its records are only slow.
func (c *consumer) IsFetching(tp stream.TopicPartition) bool {
	inner, ok := c.Consumer.(interface {
		IsFetching(stream.TopicPartition) bool
	})
	return ok && inner.IsFetching(tp)
}
