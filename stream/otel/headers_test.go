package otel_test

import (
	"strings"
	"testing"

	"go.opentelemetry.io/otel/baggage"
	"go.opentelemetry.io/otel/propagation"
	"go.opentelemetry.io/otel/trace"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
	runnelotel "github.com/runnelmq/runnel/stream/otel"
)

const someTrace = "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01"

var withBaggage = propagation.NewCompositeTextMapPropagator(propagation.TraceContext{}, propagation.Baggage{})

func TestBadHeadersCountAsMissing(t *testing.T) {
	run(t, func(t *testing.T, r *rig) {
		ctx, ambient := r.request()
		// Later versions of the format may append anything, so only the size is wrong with the last one.
		huge := "01" + someTrace[2:] + "-" + strings.Repeat("x", 1<<20)
		zero := "00-" + strings.Repeat("0", 32) + someTrace[35:]
		for _, value := range []string{"", "\xff\x00", someTrace[:40], zero, huge} {
			got := r.Context(ctx, []stream.Header{header("traceparent", value)})
			kit.Eq(t, "span", trace.SpanContextFromContext(got), ambient)
		}
	})
}

// The bytes of a borrowed record change after the next poll.
func TestContextKeepsNoBytes(t *testing.T) {
	headers := []stream.Header{header("traceparent", someTrace), header("tracestate", "a=b"), header("baggage", "shop=7")}
	ctx := runnelotel.Wrap(nil, &runnelotel.Options{Propagator: withBaggage}).Context(t.Context(), headers)
	for _, h := range headers {
		clear(h.Value)
	}
	kit.Eq(t, "state", trace.SpanContextFromContext(ctx).TraceState().String(), "a=b")
	kit.Eq(t, "baggage", baggage.FromContext(ctx).String(), "shop=7")
}
