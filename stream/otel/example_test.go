package otel_test

import (
	"context"
	"fmt"
	"log"

	sdktrace "go.opentelemetry.io/otel/sdk/trace"
	"go.opentelemetry.io/otel/trace"

	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/job"
	runnelotel "github.com/runnelmq/runnel/stream/otel"
)

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}

var Mail = job.Kind[string]{Name: "mail"}

func Example() {
	ctx := context.Background()
	eng, err := stream.OpenMemory(nil)
	check(err)
	defer eng.Close()
	provider := sdktrace.NewTracerProvider() // give it an exporter
	ctx, request := provider.Tracer("shop").Start(ctx, "POST /orders")
	defer request.End()

	client := runnelotel.Wrap(eng, &runnelotel.Options{TracerProvider: provider}) // nil: the global providers
	q, err := job.Open(ctx, client, job.Config{Name: "jobs"})
	check(err)
	Mail.Handle(q, func(ctx context.Context, j *job.Job[string]) error {
		attempt := trace.SpanContextFromContext(ctx)
		fmt.Println("same trace:", attempt.TraceID() == request.SpanContext().TraceID())
		return nil
	})
	ticket, err := Mail.Enqueue(ctx, q, "ann") // ctx has the request's span
	check(err)

	stopped := make(chan error)
	go func() { stopped <- q.Run(context.Background()) }()
	check(ticket.Wait(ctx))
	check(q.Close(ctx))
	<-stopped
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
