package backend

import "github.com/runnelmq/runnel/internal/kafka"

// MetricFamily is one metric with its samples, in the form that a monitoring system expects.
type MetricFamily struct {
	Name, Help string
	Kind       MetricKind
	Labels     []string // the names
	Samples    []MetricSample
}

// MetricKind is the type of a metric, by Prometheus's name.
type MetricKind string

// The kinds of metrics.
const (
	MetricCounter   MetricKind = "counter"
	MetricGauge     MetricKind = "gauge"
	MetricHistogram MetricKind = "histogram"
)

// MetricSample is the value of a metric for one set of labels.
type MetricSample struct {
	Labels    []string         // the values, in the order of MetricFamily.Labels; read only
	Value     float64          // of a counter or a gauge
	Histogram *kafka.Histogram // of a histogram
}
