package stream

import (
	"time"

	"github.com/runnelmq/runnel/internal/backend"
)

// ForwarderMetrics describes a running call of cluster.Forward. Its counters start at 0 with each call.
type ForwarderMetrics struct {
	// Seeds are the addresses of the cluster, and Topics the topics that are sent there.
	Seeds, Topics []string
	// Backlog counts the records that have not arrived, and Oldest is the age of the oldest by its timestamp. They are the
	// LagMetrics of the forwarder's group, so they follow up to a few seconds late.
	Backlog int64
	Oldest  time.Duration
	// Sent counts the records that the cluster has acknowledged. Dropped counts the offsets that retention or DeleteRecords has
	// removed before they were sent, and those that the forwarder has skipped as damaged.
	Sent, Dropped int64
	// Dead is the number of letters in the topic of dead letters, also from earlier calls.
	Dead int64

	// Failing is true while an error keeps some records from being sent. Blocked is also true if that error is not an outage of
	// the link or the cluster, but for example a missing right or topic.
	Failing, Blocked bool
	// LastError is the present error, or the last one if the forwarder is not Failing. It is nil if there has been none.
	// LastErrorAt is when it last applied.
	LastError   error
	LastErrorAt time.Time
}

// AddForwarder offers a forwarder's metrics until remove is called. It returns false if the name is in use. Package internals calls it.
func (a admin) AddForwarder(name string, metrics func() ForwarderMetrics) (remove func(), ok bool) {
	_, isInUse := a.e.forwarders.LoadOrStore(name, metrics)
	return func() { a.e.forwarders.Delete(name) }, !isInUse
}

// forwarderMetrics adds the backlogs to what the forwarders report. It returns nil if there are none.
func (e *Engine) forwarderMetrics(groups map[string]GroupMetrics) (all map[string]ForwarderMetrics) {
	for key, metrics := range e.forwarders.Range {
		if all == nil {
			all = map[string]ForwarderMetrics{}
		}
		name := key.(string)
		m := metrics.(func() ForwarderMetrics)()
		for _, topic := range m.Topics {
			lag := groups[name].Topics[topic]
			m.Backlog += lag.Lag
			m.Oldest = max(m.Oldest, lag.LagTime)
		}
		all[name] = m
	}
	return all
}

// explainForwarder replaces the explanations of a forwarder's partitions while it fails, since its pauses are only the symptom.
func (e *Engine) explainForwarder(group string, explanations []Explanation) {
	if m := e.forwarderMetrics(nil)[group]; m.Failing {
		for i := range explanations {
			explanations[i].Text = "the group's forwarder waits: " + m.LastError.Error()
		}
	}
}

func forwarderFamilies(forwarders map[string]ForwarderMetrics) []backend.MetricFamily {
	table := newMetricTable("runnel_forwarder_", ForwarderMetrics.rows, "forwarder")
	table.addEach(forwarders)
	return table.families
}

func (m ForwarderMetrics) rows() []metricRow {
	return []metricRow{
		gauge("backlog_records", "Records that have not arrived at the cluster.", float64(m.Backlog)),
		gauge("oldest_seconds", "Age of the oldest record that has not arrived, by its timestamp.", m.Oldest.Seconds()),
		gauge("failing", "1 while an error keeps records from being sent, else 0.", oneIf(m.Failing)),
		gauge("blocked", "1 while that error is not an outage, but for example a missing right or topic, else 0.", oneIf(m.Blocked)),
		counter("sent_records_total", "Records that the cluster has acknowledged.", float64(m.Sent)),
		gauge("dead_records", "Stored dead letters: records that the cluster has refused for good.", float64(m.Dead)),
		counter("dropped_records_total", "Records that were deleted or damaged before they were sent.", float64(m.Dropped)),
	}
}
