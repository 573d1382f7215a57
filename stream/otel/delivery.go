package otel

import (
	"context"
	"errors"
	"time"

	semconv "go.opentelemetry.io/otel/semconv/v1.44.0"
	"go.opentelemetry.io/otel/trace"

	"github.com/runnelmq/runnel/stream"
)

// maxLinks is how many records a batch's span links to. The SDK keeps no more by default.
const maxLinks = 128

// startRecord begins the processing of one record, as a child of the span that sent it. The span of ctx is only a link:
// it lasts as long as the loop, and would gather unrelated records in one endless trace.
func (o *operation) startRecord(ctx context.Context, r *stream.Record) (context.Context, call) {
	ambient := trace.SpanContextFromContext(ctx)
	ctx, carried := o.client.propagator.extract(ctx, r.Headers)
	ctx, call := o.start(ctx, r.Topic, carried, ambient)
	o.countConsumed(ctx, call.labels, 1)
	return ctx, call
}

// mixedBatchKey is the context's key for the trace.SpanID of a batch whose records are not all of one trace.
type mixedBatchKey struct{}

func isMixedBatch(ctx context.Context, span trace.SpanContext) bool {
	id, ok := ctx.Value(mixedBatchKey{}).(trace.SpanID)
	return ok && id == span.SpanID()
}

// startBatch begins the processing of records. The span joins their trace if all have the same, or else starts one.
func (o *operation) startBatch(ctx context.Context, rs []stream.Record) (context.Context, call) {
	ambient := trace.SpanContextFromContext(ctx)
	isMixed := !o.client.haveOneTrace(rs)
	if isMixed {
		ctx = withoutSpan(ctx)
	} else {
		ctx, _ = o.client.propagator.extract(ctx, rs[0].Headers)
	}
	ctx, call := o.start(ctx, commonTopic(rs), ambient)
	call.noteBatch(ctx, rs)
	if isMixed {
		ctx = context.WithValue(ctx, mixedBatchKey{}, call.span.SpanContext().SpanID())
	}
	return ctx, call
}

func (c *Client) haveOneTrace(rs []stream.Record) bool {
	var first trace.TraceID
	for i := range rs {
		id := c.propagator.spanOf(rs[i].Headers).TraceID()
		if i == 0 {
			first = id
		}
		if !id.IsValid() || id != first {
			return false
		}
	}
	return len(rs) > 0
}

// commonTopic returns the topic of all records, or "".
func commonTopic(rs []stream.Record) (topic string) {
	for i := range rs {
		if i > 0 && rs[i].Topic != topic {
			return ""
		}
		topic = rs[i].Topic
	}
	return topic
}

// received records a call that has waited for records. It does so afterwards, so that an idle consumer and one that is
// being stopped leave no spans.
func (o *operation) received(ctx context.Context, began time.Time, rs []stream.Record, err error) {
	ctx = orBackground(ctx)
	isStopping := ctx.Err() != nil || errors.Is(err, stream.ErrClosed)
	if len(rs) == 0 && (err == nil || isStopping) {
		return
	}
	topic := commonTopic(rs)
	if isState(topic) {
		return
	}
	ctx, call := o.startAt(ctx, began, topic)
	call.noteBatch(ctx, rs)
	call.end(ctx, err)
}

// noteBatch counts the records as consumed, and links the span to those that sent them.
func (c call) noteBatch(ctx context.Context, rs []stream.Record) {
	for first, i := 0, 1; i <= len(rs); i++ {
		if i == len(rs) || rs[i].Topic != rs[first].Topic {
			c.operation.countConsumed(ctx, c.operation.labelsOf(rs[first].Topic), i-first)
			first = i
		}
	}
	if !c.span.IsRecording() {
		return
	}
	c.span.SetAttributes(semconv.MessagingBatchMessageCount(len(rs)))
	if len(rs) == 1 {
		c.describeRecord(&rs[0])
	}
	links := 0
	for i := 0; i < len(rs) && links < maxLinks; i++ {
		if carried := c.operation.client.propagator.spanOf(rs[i].Headers); carried.IsValid() {
			c.span.AddLink(trace.Link{SpanContext: carried})
			links++
		}
	}
}

func (o *operation) countConsumed(ctx context.Context, l *labels, records int) {
	if consumed := o.client.meters.consumed; consumed.Enabled(ctx) {
		consumed.Add(ctx, int64(records), l.measurement)
	}
}
