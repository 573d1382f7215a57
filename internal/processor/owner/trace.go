package owner

import (
	"context"

	"github.com/runnelmq/runnel/internal/base/usercode"
	"github.com/runnelmq/runnel/stream"
)

// tracer is what the producers of stream/otel have besides the methods of stream.Producer. That module is versioned apart and imports
// nothing internal, so these methods must not change.
type tracer interface {
	// TraceHandler calls handle with a span in the trace of a record.
	TraceHandler(ctx context.Context, r *stream.Record, handle func(context.Context) error) error
	// TraceOutput returns the headers with the trace of ctx, unless they have one.
	TraceOutput(ctx context.Context, headers []stream.Header) []stream.Header
}

// handleTraced calls a record's handler, and lets its output continue the record's trace.
func (c *Call) handleTraced(ctx context.Context, r *stream.Record, decoded Decoded) error {
	t := c.term
	if t.tracer == nil {
		return decoded.Handle(ctx, c)
	}
	return t.tracer.TraceHandler(ctx, r, func(ctx context.Context) error {
		err := usercode.SafeError(decoded.Handle(ctx, c))
		c.traceOutput(ctx)
		return c.Reading.Outcome(err)
	})
}

// traceOutput puts the trace of ctx into the call's output, which is sent later and with another context.
func (c *Call) traceOutput(ctx context.Context) {
	if c.term.tracer == nil {
		return
	}
	output := c.output()
	for i := range output {
		output[i].Headers = c.term.tracer.TraceOutput(ctx, output[i].Headers)
	}
}
