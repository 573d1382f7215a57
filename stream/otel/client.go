package otel

import (
	"cmp"
	"context"
	"errors"

	"go.opentelemetry.io/otel"
	"go.opentelemetry.io/otel/attribute"
	"go.opentelemetry.io/otel/metric"
	"go.opentelemetry.io/otel/propagation"
	semconv "go.opentelemetry.io/otel/semconv/v1.44.0"
	"go.opentelemetry.io/otel/trace"

	"github.com/runnelmq/runnel/stream"
)

// scope names this package as the source of spans and metrics.
const scope = "github.com/runnelmq/runnel/stream/otel"

// Options configures Wrap. The zero value uses OpenTelemetry's global settings, even if the program sets them later.
type Options struct {
	// TracerProvider gets the spans; nil: the global one.
	TracerProvider trace.TracerProvider
	// MeterProvider gets the metrics; nil: the global one.
	MeterProvider metric.MeterProvider
	// Propagator writes and reads the headers; nil: the global one, or W3C Trace Context as long as none is set.
	Propagator propagation.TextMapPropagator
	// System is the attribute messaging.system; "": "runnel". Use "kafka" for a cluster.
	System string
	// Keys records the first 1024 bytes of each key that is UTF-8, as messaging.kafka.message.key.
	Keys bool
}

// Client is a stream.Client that records spans and metrics. It is safe for concurrent use.
type Client struct {
	inner        stream.Client
	tracer       trace.Tracer
	meters       meters
	propagator   propagator
	system       attribute.KeyValue
	keys         bool
	placeholders *placeholders // may be nil
	unreported   *unreported
}

var _ stream.Client = (*Client)(nil)

// Wrap returns a client that passes all calls to c, including Close. o may be nil. If c comes from Wrap, o replaces its
// options, so that nothing is recorded twice. An instrument that cannot be created is reported to otel.Handle.
func Wrap(c stream.Client, o *Options) *Client {
	if wrapped, ok := c.(*Client); ok {
		c = wrapped.inner
	}
	if o == nil {
		o = &Options{}
	}
	tracers := o.TracerProvider
	if tracers == nil {
		tracers = otel.GetTracerProvider()
	}
	return &Client{
		inner:        c,
		unreported:   new(unreported),
		tracer:       tracers.Tracer(scope, trace.WithSchemaURL(semconv.SchemaURL)),
		meters:       newMeters(o.MeterProvider),
		propagator:   propagator{configured: o.Propagator},
		system:       semconv.MessagingSystemKey.String(cmp.Or(o.System, "runnel")),
		keys:         o.Keys,
		placeholders: findPlaceholders(o),
	}
}

// Context returns ctx with the trace that a delivered record's headers carry, and with its baggage if the propagator
// reads that. Without a trace in the headers, the span of ctx stays. The result refers to no bytes of the headers.
//
// For a record of Consumer.Records, the span is the span of the loop's body. For all other records it is the span that sent them.
func (c *Client) Context(ctx context.Context, headers []stream.Header) context.Context {
	ctx = orBackground(ctx)
	extracted, carried := c.propagator.extract(ctx, headers)
	if !carried.IsValid() {
		return trace.ContextWithSpan(extracted, trace.SpanFromContext(ctx))
	}
	return extracted
}

// Admin returns the wrapped client's Admin. Its calls are not traced.
func (c *Client) Admin() stream.Admin { return c.inner.Admin() }

// Jobs returns stream.JobsOf for the wrapped client. Its calls are not traced.
func (c *Client) Jobs(queue string) *stream.Jobs { return stream.JobsOf(c.inner, queue) }

// Metrics returns the wrapped client's metrics.
func (c *Client) Metrics() stream.Metrics { return c.inner.Metrics() }

// Close closes the wrapped client. It does not flush or stop the providers.
func (c *Client) Close() error { return errors.Join(c.inner.Close(), c.unreported.takeAll()) }

// orBackground keeps stream.Client's promise about nil contexts.
func orBackground(ctx context.Context) context.Context {
	if ctx == nil {
		return context.Background()
	}
	return ctx
}
