package otel

import (
	"bytes"
	"context"
	"strconv"

	"go.opentelemetry.io/otel/trace"

	"github.com/runnelmq/runnel/stream"
)

// This file ends the traces of jobs that could continue for ever. A backend shows a trace only up to some size and age.

const (
	// maxChain is how many jobs of one trace may each have enqueued the next. It ends the loops that enqueuesItself does
	// not recognize, such as those through several topics.
	maxChain = 16
	// chainKey is the entry of the tracestate that counts these jobs. Spans inherit it, and headers carry it.
	chainKey = "runnel"
	// roundHeader is on a job that has continued, and may do so for ever.
	roundHeader = "runnel.round"
)

// runningJobKey is the context's key for the runningJob of a handler.
type runningJobKey struct{}

// runningJob is a job as its handler got it, and the trace of that attempt.
type runningJob struct {
	topic      string
	key, value []byte
	trace      trace.TraceID
}

// startAttempt is startRecord for a job. The span that sent the job is only a link if its trace has to end.
func (o *operation) startAttempt(ctx context.Context, d *stream.Delivery) (context.Context, call) {
	ambient := trace.SpanContextFromContext(ctx)
	ctx, carried := o.client.propagator.extract(ctx, d.Headers)
	chain, _ := strconv.Atoi(carried.TraceState().Get(chainKey)) // 0 if it is missing
	hasContinued := (&carrier{d.Headers}).has(roundHeader)
	hasEnded := d.Snoozed || hasContinued || chain < 0 || chain >= maxChain

	// Without an SDK no new trace would begin, and the old one should still reach the services that have one.
	if hasEnded && !o.client.placeholders.areInUse() {
		ctx = withoutSpan(ctx)
	} else if state, err := carried.TraceState().Insert(chainKey, strconv.Itoa(chain+1)); err == nil && carried.IsValid() {
		ctx = trace.ContextWithSpanContext(ctx, carried.WithTraceState(state))
	}

	ctx, call := o.start(ctx, d.Topic, carried, ambient)
	call.labels = call.labels.withKind(d.Headers)
	o.countConsumed(ctx, call.labels, 1)
	if own := call.span.SpanContext(); own.IsValid() && !own.IsRemote() {
		ctx = context.WithValue(ctx, runningJobKey{}, &runningJob{d.Topic, d.Key, d.Value, own.TraceID()})
		// Delivery.Finish and Delivery.Save pass no wrapper. The engine gives their records the trace in these headers.
		d.NextTrace = o.client.propagator.inject(ctx, nil)
	}
	return ctx, call
}

// enqueuesItself reports whether r is the next run of the job whose handler sends it, in that job's trace. Such a record
// has the job's topic and key, and either its value or a due time. Any other is a step of the same work.
func enqueuesItself(ctx context.Context, r *stream.Record) bool {
	job, ok := ctx.Value(runningJobKey{}).(*runningJob)
	if !ok || job.trace != trace.SpanContextFromContext(ctx).TraceID() || r.Topic != job.topic {
		return false
	}
	headers := carrier{r.Headers}
	return bytes.Equal(r.Key, job.key) && (bytes.Equal(r.Value, job.value) || headers.has(stream.HeaderDue))
}
