package otel_test

import (
	"context"
	"testing"
	"testing/synctest"

	"go.opentelemetry.io/otel/attribute"
	sdkmetric "go.opentelemetry.io/otel/sdk/metric"
	sdktrace "go.opentelemetry.io/otel/sdk/trace"
	"go.opentelemetry.io/otel/sdk/trace/tracetest"
	"go.opentelemetry.io/otel/trace"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
	runnelotel "github.com/runnelmq/runnel/stream/otel"
	"github.com/runnelmq/runnel/stream/streamtest"
)

type span = sdktrace.ReadOnlySpan

// rig is a wrapped client with the topics "orders" and "bills", and an SDK that keeps what it records.
type rig struct {
	*runnelotel.Client
	t        *testing.T
	engine   *stream.Engine
	options  runnelotel.Options
	recorder *tracetest.SpanRecorder
	reader   *sdkmetric.ManualReader
}

func newRig(t *testing.T, eng *stream.Engine) *rig {
	r := &rig{t: t, engine: eng, recorder: tracetest.NewSpanRecorder(), reader: sdkmetric.NewManualReader()}
	r.options.TracerProvider = sdktrace.NewTracerProvider(sdktrace.WithSpanProcessor(r.recorder))
	r.options.MeterProvider = sdkmetric.NewMeterProvider(sdkmetric.WithReader(r.reader))
	r.wrap(eng)
	streamtest.CreateTopic(t, eng, "orders", 1)
	streamtest.CreateTopic(t, eng, "bills", 1)
	return r
}

// run calls fn in virtual time, and checks that every span has ended afterwards.
func run(t *testing.T, fn func(t *testing.T, r *rig)) {
	t.Helper()
	streamtest.Run(t, func(t *testing.T, eng *stream.Engine) {
		r := newRig(t, eng)
		fn(t, r)
		synctest.Wait()
		kit.Eq(t, "ended spans", len(r.recorder.Ended()), len(r.recorder.Started()))
	})
}

func (r *rig) wrap(c stream.Client) { r.Client = runnelotel.Wrap(c, &r.options) }

// request returns the context of a new trace.
func (r *rig) request() (context.Context, trace.SpanContext) {
	ctx, request := r.options.TracerProvider.Tracer("test").Start(r.t.Context(), "request")
	request.End()
	return ctx, request.SpanContext()
}

func (r *rig) producer() stream.Producer {
	return kit.Must(r.NewProducer(r.t.Context(), stream.ProducerConfig{}))(r.t)
}

// order produces a record in a new trace, and returns the span that has sent it.
func (r *rig) order(headers ...stream.Header) trace.SpanContext {
	ctx, _ := r.request()
	record := &stream.Record{Topic: "orders", Key: []byte("ann"), Value: []byte("2 apples"), Headers: headers}
	kit.Must(r.producer().ProduceSync(ctx, record))(r.t)
	all := r.recorder.Ended()
	return all[len(all)-1].SpanContext()
}

func billing() stream.ConsumerConfig {
	return stream.ConsumerConfig{Group: "billing", Topics: []string{"orders"}, Reset: stream.ResetEarliest}
}

func (r *rig) queue(c stream.QueueConfig) stream.Queue {
	c.Group, c.Topics = "mail", []string{"orders"}
	return kit.Must(r.NewQueue(r.t.Context(), c))(r.t)
}

// spans returns the ended spans of a name, which must be that many.
func (r *rig) spans(name string, want int) (found []span) {
	r.t.Helper()
	for _, s := range r.recorder.Ended() {
		if s.Name() == name {
			found = append(found, s)
		}
	}
	if len(found) != want {
		r.t.Fatalf("%d spans are called %q, want %d", len(found), name, want)
	}
	return found
}

func wantParent(t *testing.T, s span, parent trace.SpanContext) {
	t.Helper()
	kit.Eq(t, "trace of "+s.Name(), s.SpanContext().TraceID(), parent.TraceID())
	kit.Eq(t, "parent of "+s.Name(), s.Parent().SpanID(), parent.SpanID())
}

func wantLinks(t *testing.T, s span, to ...trace.SpanContext) {
	t.Helper()
	var got, want []trace.SpanID
	for _, link := range s.Links() {
		got = append(got, link.SpanContext.SpanID())
	}
	for _, target := range to {
		want = append(want, target.SpanID())
	}
	kit.Eq(t, "links of "+s.Name(), got, want)
}

// wantAttributes takes "" for an attribute that must be missing.
func wantAttributes(t *testing.T, s span, want map[string]string) {
	t.Helper()
	all := attribute.NewSet(s.Attributes()...)
	for key, value := range want {
		kit.Eq(t, key, valueOf(all, key), value)
	}
}

func valueOf(set attribute.Set, key string) string {
	if value, ok := set.Value(attribute.Key(key)); ok {
		return value.String()
	}
	return ""
}

func header(key, value string) stream.Header { return stream.Header{Key: key, Value: []byte(value)} }

func traceparent(s trace.SpanContext) stream.Header {
	return header("traceparent", "00-"+s.TraceID().String()+"-"+s.SpanID().String()+"-"+s.TraceFlags().String())
}
