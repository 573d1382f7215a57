package otel_test

import (
	"context"
	"sync/atomic"
	"testing"

	sdkmetric "go.opentelemetry.io/otel/sdk/metric"
	sdktrace "go.opentelemetry.io/otel/sdk/trace"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
	runnelotel "github.com/runnelmq/runnel/stream/otel"
	"github.com/runnelmq/runnel/stream/streamtest"
)

// BenchmarkOverhead gives the time for a record on an engine in memory. The SDK samples all spans and exports none.
func BenchmarkOverhead(b *testing.B) {
	for _, work := range []struct {
		name string
		run  func(*testing.B, stream.Client)
	}{{"Produce", produceMany}, {"Records", consumeMany}, {"Run", runMany}} {
		for _, setup := range []string{"plain", "noSDK", "SDK"} {
			b.Run(work.name+"/"+setup, func(b *testing.B) {
				var c stream.Client = kit.Must(stream.OpenMemory(nil))(b)
				defer c.Close()
				switch setup {
				case "noSDK":
					c = runnelotel.Wrap(c, nil)
				case "SDK":
					c = runnelotel.Wrap(c, &runnelotel.Options{
						TracerProvider: sdktrace.NewTracerProvider(),
						MeterProvider:  sdkmetric.NewMeterProvider(sdkmetric.WithReader(sdkmetric.NewManualReader())),
					})
				}
				streamtest.CreateTopic(b, c, "orders", 1)
				b.ReportAllocs()
				work.run(b, c)
				b.StopTimer()
			})
		}
	}
}

func produceMany(b *testing.B, c stream.Client) {
	ctx := context.Background()
	p := kit.Must(c.NewProducer(ctx, stream.ProducerConfig{}))(b)
	record := &stream.Record{Topic: "orders", Value: make([]byte, 100)}
	b.ResetTimer()
	for range b.N {
		p.Produce(ctx, record, nil)
	}
	kit.Check(b, p.Flush(ctx))
}

func consumeMany(b *testing.B, c stream.Client) {
	produceMany(b, c)
	consumer := kit.Must(c.NewConsumer(b.Context(), billing()))(b)
	b.ResetTimer()
	for record, err := range consumer.Records(b.Context()) {
		if err != nil {
			b.Fatal(err)
		}
		if record.Offset == int64(b.N-1) {
			break
		}
	}
}

func runMany(b *testing.B, c stream.Client) {
	produceMany(b, c)
	ctx, stop := context.WithCancel(b.Context())
	defer stop()
	q := kit.Must(c.NewQueue(ctx, stream.QueueConfig{Group: "mail", Topics: []string{"orders"}, Workers: 8}))(b)
	var done atomic.Int64
	b.ResetTimer()
	_ = q.Run(ctx, func(context.Context, *stream.Delivery) error {
		if done.Add(1) == int64(b.N) {
			stop()
		}
		return nil
	})
}
