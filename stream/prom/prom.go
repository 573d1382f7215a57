// Package prom exports Runnel's metrics through Prometheus's client library:
//
//	prometheus.MustRegister(prom.NewCollector(eng, nil))
//
// The metrics are those of stream.Metrics.WritePrometheus. Each scrape takes one snapshot.
// A closed engine keeps its counters, and reports runnel_metrics_incomplete. See [the guide to monitoring].
//
// [the guide to monitoring]: https://github.com/runnelmq/runnel/blob/main/docs/operating/monitoring.md
package prom

import (
	"errors"
	"slices"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/runnelmq/runnel/internal/backend"
	"github.com/runnelmq/runnel/internal/base/usercode"
	"github.com/runnelmq/runnel/internal/internals"
	"github.com/runnelmq/runnel/stream"
)

// Source provides metrics. Every stream.Client, including an engine, is a Source.
type Source interface {
	Metrics() stream.Metrics
}

// NewCollector returns a collector of the source's metrics, which is safe for concurrent use.
//
// labels, which may be nil, are added to every sample. Several sources can share a registry if their labels have the same names and
// differ in a value. Register fails if the source is nil, or if a label is not valid or has a name that the metrics use themselves:
// group, le, producer, queue, state or topic. If labels uses the name forwarder, kind, outbox, processor or shard, Runnel's own label of
// that name is renamed to job_forwarder, job_kind, job_outbox, job_processor or job_shard.
func NewCollector(source Source, labels prometheus.Labels) prometheus.Collector {
	c := &collector{source: source, descs: map[string]*prometheus.Desc{}}
	if usercode.IsNil(source) {
		c.invalid = errors.New("runnel: the source of the metrics is nil")
	}
	if _, taken := labels["le"]; taken { // the library finds the other clashes
		c.invalid = errors.New(`runnel: the label "le" is for the buckets of histograms`)
	}
	for _, f := range internals.FamiliesOf(stream.Metrics{}) {
		names := f.Labels
		for _, label := range []string{"forwarder", "kind", "outbox", "processor", "shard"} {
			names = avoid(label, names, labels)
		}
		c.descs[f.Name] = prometheus.NewDesc(f.Name, f.Help, names, labels)
	}
	return c
}

// avoid renames one of a metric's labels while the program uses that name for a label of its own.
func avoid(label string, names []string, own prometheus.Labels) []string {
	i := slices.Index(names, label)
	for i >= 0 {
		if _, isTaken := own[names[i]]; !isTaken {
			break
		}
		names[i] = "job_" + names[i]
	}
	return names
}

type collector struct {
	source  Source
	descs   map[string]*prometheus.Desc // by the metric's name
	invalid error                       // why it cannot be registered
}

func (c *collector) Describe(descs chan<- *prometheus.Desc) {
	if c.invalid != nil {
		descs <- prometheus.NewInvalidDesc(c.invalid)
		return
	}
	for _, desc := range c.descs {
		descs <- desc
	}
}

func (c *collector) Collect(metrics chan<- prometheus.Metric) {
	if c.invalid != nil {
		metrics <- prometheus.NewInvalidMetric(prometheus.NewInvalidDesc(c.invalid), c.invalid)
		return
	}
	for _, f := range internals.FamiliesOf(c.source.Metrics()) {
		desc := c.descs[f.Name]
		for _, s := range f.Samples {
			metric, err := newMetric(desc, f.Kind, s)
			if err != nil {
				metric = prometheus.NewInvalidMetric(desc, err)
			}
			metrics <- metric
		}
	}
}

func newMetric(desc *prometheus.Desc, kind backend.MetricKind, s backend.MetricSample) (prometheus.Metric, error) {
	switch kind {
	case backend.MetricCounter:
		return prometheus.NewConstMetric(desc, prometheus.CounterValue, s.Value, s.Labels...)
	case backend.MetricGauge:
		return prometheus.NewConstMetric(desc, prometheus.GaugeValue, s.Value, s.Labels...)
	}
	buckets := map[float64]uint64{}
	for bound, count := range s.Histogram.Buckets() {
		buckets[bound.Seconds()] = uint64(count)
	}
	return prometheus.NewConstHistogram(desc, uint64(s.Histogram.Count()), s.Histogram.Seconds(), buckets, s.Labels...)
}
