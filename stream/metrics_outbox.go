package stream

import (
	"maps"
	"slices"
	"time"

	"github.com/runnelmq/runnel/internal/backend"
	"github.com/runnelmq/runnel/internal/client"
)

// OutboxMetrics is what a relay of package outbox reports to its client. A relay that is a standby also reports the figures of
// the outbox table.
type OutboxMetrics struct {
	// At is when the relay last counted the rows, which it does every few seconds. If it is zero, the next four fields are unknown.
	At time.Time
	// Pending counts the rows that wait to be sent, and Failed those that have an error. Each stops at a million.
	Pending, Failed int64
	// Oldest is how long this relay had known of the oldest pending row at the time At.
	Oldest time.Duration
	// Failure has the id, the topic and the error of one of the failed rows.
	Failure string

	// Leader says that this relay is the one that sends the rows. HasLease is false while the tables for the relays' lease are
	// missing, or the relay has no permission to use them. It then sends nothing, and Err says what to do.
	Leader, HasLease bool
	// Sent counts the rows that this call of Run has produced. Repeated counts the rows that it has made pending again because no
	// running engine had their records, as after a restore.
	Sent, Repeated int64
	// Err says why the relay cannot work, or why Run has returned. It is nil otherwise.
	Err error
}

// OutboxReports returns the registry to which outbox relays report their metrics. Package internals calls it.
func (a admin) OutboxReports() *client.Reports[OutboxMetrics] { return &a.e.outboxes }

func outboxFamilies(outboxes map[string]OutboxMetrics) []backend.MetricFamily {
	relays := newMetricTable("runnel_outbox_", OutboxMetrics.relayRows, "outbox")
	relays.addEach(outboxes)
	tables := newMetricTable("runnel_outbox_", OutboxMetrics.tableRows, "outbox")
	for _, name := range slices.Sorted(maps.Keys(outboxes)) {
		if m := outboxes[name]; !m.At.IsZero() {
			tables.add(m, labelValue(name))
		}
	}
	return slices.Concat(relays.families, tables.families)
}

func (m OutboxMetrics) relayRows() []metricRow {
	return []metricRow{
		gauge("leader", "1 while this relay sends the rows, else 0.", oneIf(m.Leader)),
		gauge("has_lease", "1 if the relay can use the tables of the lease, else 0.", oneIf(m.HasLease)),
		gauge("failing", "1 while the relay cannot work, and after it has ended with an error, else 0.", oneIf(m.Err != nil)),
		counter("sent_rows_total", "Rows that this relay has produced.", float64(m.Sent)),
		counter("repeated_rows_total", "Rows made pending again because no running engine had them.", float64(m.Repeated)),
	}
}

func (m OutboxMetrics) tableRows() []metricRow {
	return []metricRow{
		gauge("pending_rows", "Rows that wait to be sent.", float64(m.Pending)),
		gauge("failed_rows", "Rows that cannot be produced.", float64(m.Failed)),
		gauge("oldest_seconds", "Time for which the relay has seen the oldest pending row.", m.Oldest.Seconds()),
	}
}
