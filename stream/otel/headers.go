package otel

import (
	"context"
	"slices"
	"strings"
	"sync/atomic"

	"go.opentelemetry.io/otel"
	"go.opentelemetry.io/otel/propagation"
	"go.opentelemetry.io/otel/trace"

	"github.com/runnelmq/runnel/stream"
)

// maxHeaderBytes limits the values that a propagator reads and writes. It is the limit of W3C Baggage.
const maxHeaderBytes = 8192

// propagator moves traces between contexts and headers.
type propagator struct {
	configured  propagation.TextMapPropagator // may be nil
	globalIsSet atomic.Bool                   // avoids the calls of Fields, which allocate
}

func (p *propagator) current() propagation.TextMapPropagator {
	if p.configured != nil {
		return p.configured
	}
	global := otel.GetTextMapPropagator()
	if !p.globalIsSet.Load() {
		if len(global.Fields()) == 0 { // OpenTelemetry's default, which would break every trace without a word
			return propagation.TraceContext{}
		}
		p.globalIsSet.Store(true)
	}
	return global
}

// extract returns ctx with what the headers carry in place of its own span. That may be no span.
func (p *propagator) extract(ctx context.Context, headers []stream.Header) (context.Context, trace.SpanContext) {
	ctx = withoutSpan(ctx)
	if len(headers) == 0 {
		return ctx, trace.SpanContext{}
	}
	ctx = p.current().Extract(ctx, &carrier{headers})
	return ctx, trace.SpanContextFromContext(ctx)
}

// spanOf returns the span that the headers name. It is invalid if there is none.
func (p *propagator) spanOf(headers []stream.Header) trace.SpanContext {
	_, carried := p.extract(context.Background(), headers)
	return carried
}

func withoutSpan(ctx context.Context) context.Context {
	if !trace.SpanContextFromContext(ctx).IsValid() {
		return ctx
	}
	return trace.ContextWithSpanContext(ctx, trace.SpanContext{})
}

// inject returns the headers with the trace of ctx in place of an earlier one. It never writes to their array.
func (p *propagator) inject(ctx context.Context, headers []stream.Header) []stream.Header {
	var added carrier
	p.current().Inject(ctx, &added)
	switch {
	case len(added.headers) == 0:
		return headers
	case len(headers) == 0:
		return added.headers
	}
	all := make([]stream.Header, 0, len(headers)+len(added.headers))
	for _, h := range headers {
		// A tracestate belongs to the traceparent that it came with.
		isStale := added.has(h.Key) || (h.Key == "tracestate" && added.has("traceparent"))
		if !isStale {
			all = append(all, h)
		}
	}
	return append(all, added.headers...)
}

// carrier shows headers to a propagator. It hands out copies, since the bytes may be borrowed from the log.
type carrier struct{ headers []stream.Header }

// Get returns the last value of a key, as Kafka's lastHeader does.
func (c *carrier) Get(key string) string {
	for _, h := range slices.Backward(c.headers) {
		if h.Key != key {
			continue
		}
		if len(h.Value) > maxHeaderBytes {
			return ""
		}
		return string(h.Value)
	}
	return ""
}

// Set replaces a key's value. It is called only on the carrier of inject, which owns its headers.
func (c *carrier) Set(key, value string) {
	if len(value) > maxHeaderBytes {
		return
	}
	c.headers = slices.DeleteFunc(c.headers, func(h stream.Header) bool { return h.Key == key })
	c.headers = append(c.headers, stream.Header{Key: key, Value: []byte(value)})
}

func (c *carrier) Keys() []string {
	keys := make([]string, len(c.headers))
	for i, h := range c.headers {
		keys[i] = strings.Clone(h.Key)
	}
	return keys
}

func (c *carrier) has(key string) bool {
	return slices.ContainsFunc(c.headers, func(h stream.Header) bool { return h.Key == key })
}
