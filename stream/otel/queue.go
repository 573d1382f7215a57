package otel

import (
	"context"
	"errors"
	"time"

	semconv "go.opentelemetry.io/otel/semconv/v1.44.0"
	"go.opentelemetry.io/otel/trace"

	"github.com/runnelmq/runnel/stream"
)

// NewQueue returns a queue whose Run records a span "process TOPIC" for each attempt, as a child of the span that sent the job. The
// handler's context has that span, but the context of a stream.HandlerInterceptor does not. Receive records "receive TOPIC". Accept,
// Release and Reject record a span of that name in the trace of each job. The records of Delivery.Finish and Delivery.Save have no span
// of their own; under Run, the attempts of those jobs are children of the attempt that made them.
//
// So that no trace grows without end, a new trace begins, with a link to the old one:
//   - at each attempt after a Snooze;
//   - at each attempt of a job that has called job.Job.Continue;
//   - at the send of a job that enqueues itself, which means a record with the job's topic and key, and either its value or a due time;
//   - after about 16 jobs in a row that have each enqueued the next. The entry "runnel" in the header tracestate counts them.
//
// A suspension begins no new trace. Nor does a snooze in a share group, where it uses one of at most 10 attempts.
//
// After Receive, the records of Finish and Save are children of the span that sent the job, and no trace ends by itself.
// There, as in a consumer, start a span with trace.WithNewRoot before you send a record that will come back to the same code.
func (c *Client) NewQueue(ctx context.Context, config stream.QueueConfig) (stream.Queue, error) {
	inner, err := c.inner.NewQueue(ctx, config)
	if err != nil {
		return nil, err
	}
	return &queue{
		Queue:   inner,
		process: c.newOperation("process", semconv.MessagingOperationTypeProcess, config.Group),
		receive: c.newOperation("receive", semconv.MessagingOperationTypeReceive, config.Group),
		accept:  c.newOperation("accept", semconv.MessagingOperationTypeSettle, config.Group),
		release: c.newOperation("release", semconv.MessagingOperationTypeSettle, config.Group),
		reject:  c.newOperation("reject", semconv.MessagingOperationTypeSettle, config.Group),
	}, nil
}

type queue struct {
	stream.Queue
	process, receive, accept, release, reject *operation
}

// Run wraps the handler. An interceptor would do, but a queue that has one must wait for each accept to be durable.
func (q *queue) Run(ctx context.Context, fn func(context.Context, *stream.Delivery) error) error {
	if fn == nil {
		return q.Queue.Run(ctx, nil)
	}
	return q.Queue.Run(ctx, func(ctx context.Context, d *stream.Delivery) (err error) {
		ctx, call := q.process.startAttempt(ctx, d)
		call.describeDelivery(d)
		var failure error
		call.guard(ctx, func() {
			err = fn(ctx, d)
			failure = call.describeResult(ctx, err) // the error's methods are the user's code too
		})
		call.end(ctx, failure)
		return err
	})
}

// describeResult notes how a handler has returned. It returns err if that is a failure of the attempt.
func (c call) describeResult(ctx context.Context, err error) (failure error) {
	var result string
	switch {
	case errors.Is(context.Cause(ctx), stream.ErrJobCancelled):
		result = "cancelled"
	case ctx.Err() == context.Canceled: // Run has stopped or the lease is lost, and the queue ignores err
		result = "interrupted"
	case err == nil:
		result = "accepted"
	case stream.IsRejection(err):
		result, failure = "rejected", err
	case stream.IsSuspension(err):
		result = "suspended"
	case stream.IsSnooze(err):
		result = "snoozed"
	default:
		result, failure = "failed", err
	}
	if !c.span.IsRecording() {
		return failure
	}
	c.span.SetAttributes(resultKey.String(result))
	if delay, ok := stream.DelayOf(err); ok && !stream.IsSuspension(err) {
		c.span.SetAttributes(delayKey.Float64(max(delay, 0).Seconds()))
	}
	if ctx.Err() == context.DeadlineExceeded {
		c.span.SetAttributes(overrunKey.Bool(true))
	}
	return failure
}

func (q *queue) Receive(ctx context.Context, max int) ([]*stream.Delivery, error) {
	began := time.Now()
	ds, err := q.Queue.Receive(ctx, max)
	rs := make([]stream.Record, len(ds))
	for i, d := range ds {
		rs[i] = d.Record
	}
	q.receive.received(ctx, began, rs, err)
	return ds, err
}

func (q *queue) Accept(ctx context.Context, ds ...*stream.Delivery) error {
	return q.accept.settle(ctx, ds, func() error { return q.Queue.Accept(ctx, ds...) })
}

func (q *queue) Release(ctx context.Context, after time.Duration, ds ...*stream.Delivery) error {
	return q.release.settle(ctx, ds, func() error { return q.Queue.Release(ctx, after, ds...) })
}

func (q *queue) Reject(ctx context.Context, reason error, ds ...*stream.Delivery) error {
	return q.reject.settle(ctx, ds, func() error { return q.Queue.Reject(ctx, reason, ds...) })
}

// settle surrounds an acknowledgement with a span in the trace of each job. The parent is the span of ctx if that is in the
// same trace, as in a handler, or if the job has no trace.
func (o *operation) settle(ctx context.Context, ds []*stream.Delivery, acknowledge func() error) error {
	ctx = orBackground(ctx)
	ambient := trace.SpanContextFromContext(ctx)
	calls := make([]call, 0, len(ds))
	for _, d := range ds {
		if d == nil { // the queue refuses it
			continue
		}
		parent := ctx
		extracted, link := o.client.propagator.extract(ctx, d.Headers)
		if link.IsValid() && link.TraceID() != ambient.TraceID() {
			parent, link = extracted, ambient
		}
		_, call := o.start(parent, d.Topic, link)
		call.describeDelivery(d)
		calls = append(calls, call)
	}
	err := acknowledge()
	for _, call := range calls {
		call.end(ctx, err)
	}
	return err
}
