package stream

import (
	"fmt"
	"io"
	"maps"
	"slices"
)

// QueueMetrics holds a queue's state, and its counters since the engine was opened or the queue created.
type QueueMetrics struct {
	QueueStats
	// Delivered counts attempts. Of those, Accepted have succeeded and Released have failed and are tried again.
	Delivered, Accepted, Released int64
	// Expired counts leases of Receive that ran out. Each also counts as Released or Died.
	Expired int64
	// Died counts records that became dead, and Redriven those that Jobs.RunNow or Admin.Redrive brought back.
	Died, Redriven int64
	// Removed counts records that left the log before they were accepted; see Events.QueueRecordsRemoved.
	Removed int64
	// Syncs counts the queue's syncs of the metadata store.
	Syncs int64
	// Snoozed counts attempts that ended with Snooze, and Overruns handlers that took longer than MaxRunTime.
	Snoozed, Overruns int64
	// These count jobs that were finished without success: as duplicates, by Jobs.Cancel, and after KeepDead.
	Duplicates, Cancelled, Dismissed int64
	// Paused is set between Jobs.Pause and Jobs.Resume.
	Paused bool
	// WaitTimes has, for each attempt, the time from when it could first start until it did. A due time or a backoff
	// does not count. RunTimes has the time from there to the attempt's end.
	WaitTimes, RunTimes Histogram
}

// queueMetrics returns nil if there is no queue.
func (e *Engine) queueMetrics() (all map[string]QueueMetrics) {
	for _, q := range e.b.Queues().Queues() {
		if all == nil {
			all = map[string]QueueMetrics{}
		}
		d, _ := q.Describe() // a closed engine still has the counters
		c := d.Counts
		all[q.Name()] = QueueMetrics{
			QueueStats: e.queueStats(d.Partitions...), Delivered: c.Delivered, Accepted: c.Accepted,
			Released: c.Released, Expired: c.Expired, Died: c.Died, Redriven: c.Redriven, Removed: c.Removed,
			Syncs: c.Syncs, Snoozed: c.Snoozed, Overruns: c.Overruns, Duplicates: c.Duplicates, Cancelled: c.Cancelled,
			Dismissed: c.Dismissed, Paused: d.Settings.Paused,
		}
	}
	return all
}

// writeQueueMetrics writes the queues' part of Metrics.WritePrometheus.
func writeQueueMetrics(w io.Writer, queues map[string]QueueMetrics) {
	names := slices.Sorted(maps.Keys(queues))
	rows := make([][]queueRow, len(names))
	for i, name := range names {
		rows[i] = queues[name].rows()
	}
	for n, row := range (QueueMetrics{}).rows() {
		metric := "runnel_queue_" + row.name
		for i, name := range names {
			if i == 0 {
				writeMetricHeader(w, metric, row.kind, row.help)
			}
			fmt.Fprintf(w, "%s{queue=\"%s\"} %s\n", metric, labelValue(name), formatMetric(rows[i][n].value))
		}
	}
}

type queueRow struct {
	name, kind, help string
	value            float64
}

func (m QueueMetrics) rows() []queueRow {
	until := float64(max(m.WaitingUntil.UnixMilli(), 0)) / 1000
	nextDue := float64(max(m.NextDue.UnixMilli(), 0)) / 1000
	paused := 0.0
	if m.Paused {
		paused = 1
	}
	return []queueRow{
		{"ready_records", "gauge", "Records that wait for a worker.", float64(m.Ready)},
		{"in_work_records", "gauge", "Records with a lease.", float64(m.InWork)},
		{"waiting_records", "gauge", "Records that wait for a retry.", float64(m.Waiting)},
		{"waiting_until_seconds", "gauge", "Unix time at which the first waiting record is due, or 0.", until},
		{"dead_records", "gauge", "Dead records.", float64(m.Dead)},
		{"oldest_seconds", "gauge", "Age of the oldest open record.", m.Oldest.Seconds()},
		{"delivered_total", "counter", "Attempts.", float64(m.Delivered)},
		{"accepted_total", "counter", "Records accepted.", float64(m.Accepted)},
		{"released_total", "counter", "Attempts that failed and are repeated.", float64(m.Released)},
		{"expired_total", "counter", "Leases that ran out.", float64(m.Expired)},
		{"died_total", "counter", "Records that became dead.", float64(m.Died)},
		{"redriven_total", "counter", "Dead records made available again.", float64(m.Redriven)},
		{"removed_total", "counter", "Records that left the log before they were accepted.", float64(m.Removed)},
		{"syncs_total", "counter", "Syncs of the metadata store.", float64(m.Syncs)},
		{"scheduled_records", "gauge", "Records whose due time has not come.", float64(m.Scheduled)},
		{"next_due_seconds", "gauge", "Unix time at which the first scheduled record is due, or 0.", nextDue},
		{"held_records", "gauge", "Records that wait for earlier ones of their key.", float64(m.Held)},
		{"overrunning_records", "gauge", "Records whose handlers run beyond MaxRunTime.", float64(m.Overrunning)},
		{"paused", "gauge", "1 while the queue is paused, else 0.", paused},
		{"snoozed_total", "counter", "Attempts that ended with Snooze.", float64(m.Snoozed)},
		{"overruns_total", "counter", "Handlers that took longer than MaxRunTime.", float64(m.Overruns)},
		{"duplicates_total", "counter", "Records finished because another job had their id.", float64(m.Duplicates)},
		{"cancelled_total", "counter", "Records cancelled.", float64(m.Cancelled)},
		{"dismissed_total", "counter", "Dead records dismissed after KeepDead.", float64(m.Dismissed)},
	}
}
