package otel

import (
	"context"
	"regexp"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"go.opentelemetry.io/otel/attribute"
	"go.opentelemetry.io/otel/codes"
	"go.opentelemetry.io/otel/metric"
	semconv "go.opentelemetry.io/otel/semconv/v1.44.0"
	"go.opentelemetry.io/otel/trace"

	"github.com/runnelmq/runnel/stream"
)

// maxCachedTopics bounds the memory of an operation whose topics come and go.
const maxCachedTopics = 1024

// operation is one kind of call, such as "send", of one producer, consumer or queue.
type operation struct {
	client     *Client
	name       string
	kind       trace.SpanKind
	attributes []attribute.KeyValue
	duration   metric.Float64Histogram

	labels      sync.Map // *labels by topic
	labelsCount atomic.Int64
}

// newOperation returns the operation with a messaging.operation.name and its messaging.operation.type. group may be "".
func (c *Client) newOperation(name string, operationType attribute.KeyValue, group string) *operation {
	o := &operation{
		client: c, name: name, kind: trace.SpanKindClient, duration: c.meters.operationDuration,
		attributes: []attribute.KeyValue{c.system, semconv.MessagingOperationName(name), operationType},
	}
	switch operationType {
	case semconv.MessagingOperationTypeSend:
		o.kind = trace.SpanKindProducer
	case semconv.MessagingOperationTypeProcess:
		o.kind = trace.SpanKindConsumer
		o.duration = c.meters.processDuration
	}
	if group != "" {
		o.attributes = append(o.attributes, semconv.MessagingConsumerGroupName(text(group)))
	}
	return o
}

// labels is what all calls of an operation on one topic share. The partition is not part of it: thousands of them would
// exceed the SDK's limit on the series of a metric.
type labels struct {
	spanName    string
	spanOptions []trace.SpanStartOption
	attributes  []attribute.KeyValue
	measurement metric.MeasurementOption

	kinds struct {
		sync.Mutex
		byName map[string]*labels
	}
}

// Producers choose the kinds of jobs, so the metrics of a topic tell only so many apart. The rest count as otherKinds.
const (
	maxKinds   = 256
	otherKinds = "(other)"
)

// withKind returns the labels for the metrics of a record, which have its kind if it has one.
func (l *labels) withKind(headers []stream.Header) *labels {
	kind := text((&carrier{headers}).Get(stream.HeaderKind))
	if kind == "" {
		return l
	}
	l.kinds.Lock()
	defer l.kinds.Unlock()
	if l.kinds.byName[kind] == nil && len(l.kinds.byName) >= maxKinds {
		kind = otherKinds
	}
	if l.kinds.byName == nil {
		l.kinds.byName = map[string]*labels{}
	}
	if l.kinds.byName[kind] == nil {
		attributes := slices.Clip(append(l.attributes, kindKey.String(kind)))
		l.kinds.byName[kind] = &labels{attributes: attributes, measurement: metric.WithAttributes(attributes...)}
	}
	return l.kinds.byName[kind]
}

// labelsOf returns the labels for a topic. Pass "" for a call that has no topic, or several.
func (o *operation) labelsOf(topic string) *labels {
	if cached, ok := o.labels.Load(topic); ok {
		return cached.(*labels)
	}
	l := &labels{spanName: o.name, attributes: slices.Clone(o.attributes)}
	if topic != "" {
		l.spanName += " " + text(topic)
		l.attributes = append(l.attributes, semconv.MessagingDestinationName(text(topic)))
	}
	l.attributes = slices.Clip(l.attributes)
	l.spanOptions = []trace.SpanStartOption{trace.WithSpanKind(o.kind), trace.WithAttributes(l.attributes...)}
	l.measurement = metric.WithAttributes(l.attributes...)
	if len(topic) <= maxTextBytes && o.labelsCount.Add(1) <= maxCachedTopics {
		o.labels.Store(strings.Clone(topic), l)
	}
	return l
}

// measurementOf returns the attributes for a metric of a call that ended with err.
func (l *labels) measurementOf(err error) metric.MeasurementOption {
	if err == nil {
		return l.measurement
	}
	return metric.WithAttributes(append(l.attributes, errorType(err))...)
}

// call is a running operation.
type call struct {
	operation *operation
	labels    *labels
	span      trace.Span
	began     time.Time // zero if nobody measures
}

// start begins a call whose span is a child of the span of ctx, if there is one. It skips invalid links.
func (o *operation) start(ctx context.Context, topic string, links ...trace.SpanContext) (context.Context, call) {
	return o.startAt(ctx, time.Time{}, topic, links...)
}

// startAt is start for a call that began earlier. A zero time means now.
func (o *operation) startAt(
	ctx context.Context, began time.Time, topic string, links ...trace.SpanContext,
) (context.Context, call) {
	c := call{operation: o, labels: o.labelsOf(topic), began: began}
	options := slices.Clip(c.labels.spanOptions)
	for _, link := range links {
		if link.IsValid() {
			options = append(options, trace.WithLinks(trace.Link{SpanContext: link}))
		}
	}
	if !began.IsZero() {
		options = append(options, trace.WithTimestamp(began))
	} else if o.duration.Enabled(ctx) {
		c.began = time.Now()
	}
	ctx, c.span = o.client.tracer.Start(ctx, c.labels.spanName, options...)
	return ctx, c
}

// end records the call's duration and its error, and ends the span.
func (c call) end(ctx context.Context, err error) {
	if !c.began.IsZero() {
		c.operation.duration.Record(ctx, time.Since(c.began).Seconds(), c.labels.measurementOf(err))
	}
	if err != nil && c.span.IsRecording() {
		c.span.SetAttributes(errorType(err))
		c.span.SetStatus(codes.Error, text(privatePart.ReplaceAllLiteralString(err.Error(), "⟦omitted⟧")))
	}
	c.span.End()
}

// guard runs the user's code. If that panics or calls runtime.Goexit, it ends the call and lets the goroutine continue unwinding. The
// frames of the first panic are still on the stack when the second is logged.
func (c call) guard(ctx context.Context, userCode func()) {
	returned := false
	defer func() {
		if returned {
			return
		}
		value := recover()
		c.end(ctx, &crash{value})
		if value != nil {
			panic(value)
		}
	}()
	userCode()
	returned = true
}

// privatePart matches a part of an error that the engine has marked, since it may quote a key or a value. The text may have been cut.
var privatePart = regexp.MustCompile(`⟦[^⟧]*⟧?`)
