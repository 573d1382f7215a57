package otel_test

import (
	"context"
	"errors"
	"fmt"
	"log"

	sdktrace "go.opentelemetry.io/otel/sdk/trace"
	"go.opentelemetry.io/otel/trace"

	"github.com/runnelmq/runnel/stream"
	runnelotel "github.com/runnelmq/runnel/stream/otel"
)

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}

func Example() {
	ctx, stop := context.WithCancel(context.Background())
	defer stop()
	eng, err := stream.OpenMemory(nil)
	check(err)
	defer eng.Close()
	check(eng.Admin().CreateTopic(ctx, "orders", stream.TopicConfig{}))
	provider := sdktrace.NewTracerProvider() // give it an exporter
	ctx, request := provider.Tracer("shop").Start(ctx, "POST /orders")
	defer request.End()

	client := runnelotel.Wrap(eng, &runnelotel.Options{TracerProvider: provider})

	p, err := client.NewProducer(ctx, stream.ProducerConfig{})
	check(err)
	_, err = p.ProduceSync(ctx, &stream.Record{Topic: "orders", Value: []byte("2 apples")}) // ctx has the request's span
	check(err)

	q, err := client.NewQueue(ctx, stream.QueueConfig{Group: "mail", Topics: []string{"orders"}})
	check(err)
	err = q.Run(ctx, func(ctx context.Context, d *stream.Delivery) error {
		attempt := trace.SpanContextFromContext(ctx)
		fmt.Println("same trace:", attempt.TraceID() == request.SpanContext().TraceID())
		stop() // a service would keep running
		return nil
	})
	if !errors.Is(err, context.Canceled) {
		check(err)
	}
	// Output: same trace: true
}

// This example is compiled but not run.
func ExampleClient_Context() {
	ctx := context.Background()
	eng, err := stream.OpenMemory(nil)
	check(err)
	client := runnelotel.Wrap(eng, nil)
	defer client.Close()
	consumer, err := client.NewConsumer(ctx, stream.ConsumerConfig{Group: "billing", Topics: []string{"orders"}})
	check(err)
	bill := func(context.Context, stream.Record) {}

	for r, err := range consumer.Records(ctx) {
		check(err)
		bill(client.Context(ctx, r.Headers), r)
	}
}
