package otel_test

import (
	"context"
	"os"
	"os/exec"
	"testing"

	"go.opentelemetry.io/otel"
	"go.opentelemetry.io/otel/baggage"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
	runnelotel "github.com/runnelmq/runnel/stream/otel"
	"github.com/runnelmq/runnel/stream/streamtest"
)

// A program may set up OpenTelemetry after Wrap. That cannot be undone, so the test has a process of its own.
func TestGlobalsMayBeSetLater(t *testing.T) {
	const inChild = "RUNNEL_TEST_OTEL_GLOBALS"
	if os.Getenv(inChild) == "" {
		child := exec.CommandContext(t.Context(), kit.Must(os.Executable())(t), "-test.run=^"+t.Name()+"$")
		child.Env = append(os.Environ(), inChild+"=1")
		if output, err := child.CombinedOutput(); err != nil {
			t.Fatalf("%v\n%s", err, output)
		}
		return
	}
	run(t, func(t *testing.T, r *rig) {
		r.Client = runnelotel.Wrap(r.engine, nil)
		p := r.producer()
		ctx := baggage.ContextWithBaggage(t.Context(), kit.Must(baggage.Parse("shop=7"))(t))
		send := func(ctx context.Context) []stream.Header {
			receipt := kit.Must(p.ProduceSync(ctx, &stream.Record{Topic: "orders"}))(t)
			return streamtest.ReadAll(t, r.engine, "orders")[receipt.Offset].Headers
		}
		kit.Eq(t, "headers without an SDK", len(send(ctx)), 0)
		traced, request := r.request()
		kit.Eq(t, "a trace that is only passed on", send(traced), []stream.Header{traceparent(request)})

		otel.SetTracerProvider(r.options.TracerProvider)
		headers := send(ctx)
		sent := r.spans("send orders", 1)[0].SpanContext()
		kit.Eq(t, "without a propagator", headers, []stream.Header{traceparent(sent)})

		otel.SetTextMapPropagator(withBaggage)
		kit.Eq(t, "baggage", baggage.FromContext(r.Context(t.Context(), send(ctx))).String(), "shop=7")
	})
}
