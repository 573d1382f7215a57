package otel

import (
	"reflect"

	"go.opentelemetry.io/otel"
	"go.opentelemetry.io/otel/metric"
	"go.opentelemetry.io/otel/propagation"
	"go.opentelemetry.io/otel/trace"
)

// placeholders are OpenTelemetry's global values before a program sets its own. They record nothing, but a span of theirs
// costs several times as much as producing or reading a record.
type placeholders struct {
	tracers    trace.TracerProvider
	meters     metric.MeterProvider
	propagator propagation.TextMapPropagator
}

// findPlaceholders returns nil if the options or the program have set any of the three.
func findPlaceholders(o *Options) *placeholders {
	if o.TracerProvider != nil || o.MeterProvider != nil || o.Propagator != nil {
		return nil
	}
	p := &placeholders{otel.GetTracerProvider(), otel.GetMeterProvider(), otel.GetTextMapPropagator()}
	if isPlaceholder(p.tracers) && isPlaceholder(p.meters) && isPlaceholder(p.propagator) {
		return p
	}
	return nil
}

// isPlaceholder reports whether a global value is OpenTelemetry's default. It checks the type's package, since the API has no way to ask.
// If that package moves, only the shortcut is lost.
func isPlaceholder(global any) bool {
	t := reflect.TypeOf(global)
	return t != nil && t.Kind() == reflect.Pointer && t.Elem().PkgPath() == "go.opentelemetry.io/otel/internal/global"
}

// areInUse reports whether the program has still set nothing. p may be nil.
func (p *placeholders) areInUse() bool {
	return p != nil && otel.GetTracerProvider() == p.tracers && otel.GetMeterProvider() == p.meters &&
		otel.GetTextMapPropagator() == p.propagator
}
