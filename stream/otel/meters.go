package otel

import (
	"errors"

	"go.opentelemetry.io/otel"
	"go.opentelemetry.io/otel/metric"
	semconv "go.opentelemetry.io/otel/semconv/v1.44.0"
	"go.opentelemetry.io/otel/semconv/v1.44.0/messagingconv"
)

// meters are the instruments of the conventions.
type meters struct {
	sent, consumed                     metric.Int64Counter
	operationDuration, processDuration metric.Float64Histogram
}

// newMeters returns instruments that do nothing in place of those that the provider refuses.
func newMeters(provider metric.MeterProvider) meters {
	if provider == nil {
		provider = otel.GetMeterProvider()
	}
	meter := provider.Meter(scope, metric.WithSchemaURL(semconv.SchemaURL))
	advised := metric.WithExplicitBucketBoundaries(
		0.005, 0.01, 0.025, 0.05, 0.075, 0.1, 0.25, 0.5, 0.75, 1, 2.5, 5, 7.5, 10)

	sent, sentErr := messagingconv.NewClientSentMessages(meter)
	consumed, consumedErr := messagingconv.NewClientConsumedMessages(meter)
	operation, operationErr := messagingconv.NewClientOperationDuration(meter, advised)
	process, processErr := messagingconv.NewProcessDuration(meter, advised)
	if err := errors.Join(sentErr, consumedErr, operationErr, processErr); err != nil {
		otel.Handle(err)
	}
	return meters{
		sent: sent.Inst(), consumed: consumed.Inst(),
		operationDuration: operation.Inst(), processDuration: process.Inst(),
	}
}
