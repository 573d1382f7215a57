package stream

import (
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/runnelmq/runnel/internal/backend"
	"github.com/runnelmq/runnel/internal/base/hidden"
	"github.com/runnelmq/runnel/internal/kafka"
)

// metricsInside is what the other packages of this module can reach of a Metrics.
type metricsInside struct {
	Known *backend.KnownMetrics // nil: all figures are known
}

// Families returns a snapshot as named metrics, for WritePrometheus and package prom. Every snapshot has the same families in the same
// order, some without samples.
func (metricsInside) Families(m Metrics) []backend.MetricFamily {
	engine := newMetricTable("runnel_", Metrics.rows)
	queues := newMetricTable("runnel_queue_", QueueMetrics.rows, "queue")
	m.addKnown(engine, queues)

	disk := newMetricTable("runnel_disk_", Metrics.diskRows)
	stalls := newMetricTable("runnel_disk_", Metrics.stallRows)
	if m.PartitionStates != nil { // a cluster and a closed engine do not know, and 0 would mislead
		stalls.add(m)
		if m.ByTopic != nil || m.DiskStall == 0 { // a stall may hide the sizes
			disk.add(m)
		}
	}
	fileSystem := newMetricTable("runnel_disk_", Metrics.fileSystemRows)
	if m.CapacityBytes > 0 {
		fileSystem.add(m)
	}
	states := newMetricTable("runnel_", stateRows, "state")
	for _, state := range slices.Sorted(maps.Keys(m.PartitionStates)) {
		states.add(m.PartitionStates[state], strings.ReplaceAll(state.String(), " ", "_"))
	}

	remote := newMetricTable("runnel_remote_", RemoteMetrics.rows)
	if m.Remote != nil {
		remote.add(*m.Remote)
	}
	standby := newMetricTable("runnel_standby_", StandbyMetrics.rows)
	if m.Standby != nil {
		standby.add(*m.Standby)
	}

	topics := newMetricTable("runnel_topic_", TopicMetrics.rows, "topic")
	topics.addEach(m.ByTopic)
	groups := newMetricTable("runnel_group_", GroupMetrics.rows, "group")
	groups.addEach(m.Groups)
	lags := newMetricTable("runnel_group_", LagMetrics.rows, "group", "topic")
	for _, group := range slices.Sorted(maps.Keys(m.Groups)) {
		lags.addEach(m.Groups[group].Topics, labelValue(group))
	}
	skips := newMetricTable("runnel_group_", skipRows, "group")
	skips.addEach(m.SkippedRecords)
	producers := newMetricTable("runnel_producer_", ProducerMetrics.rows, "producer")
	producers.addEach(m.Producers)
	kinds := newMetricTable("runnel_job_", KindMetrics.rows, "queue", "kind")
	for _, queue := range slices.Sorted(maps.Keys(m.JobKinds)) {
		kinds.addEach(m.JobKinds[queue], labelValue(queue))
	}

	return slices.Concat(engine.families, disk.families, stalls.families, fileSystem.families, states.families, topics.families,
		groups.families, lags.families, skips.families, producers.families, queues.families, kinds.families, remote.families,
		standby.families, outboxFamilies(m.Outboxes), processorFamilies(m.Processors, m.At), forwarderFamilies(m.Forwarders))
}

// addKnown fills the tables of the engine and of the queues. For a cluster's client, it leaves out the figures that are unknown.
func (m Metrics) addKnown(engine *metricTable[Metrics], queues *metricTable[QueueMetrics]) {
	known := hidden.Of(&m).Known
	if known == nil {
		engine.add(m)
		queues.addEach(m.Queues)
		return
	}
	engine.addSome(m, func(row string) bool { return slices.Contains(known.Client, row) })
	for _, name := range slices.Sorted(maps.Keys(m.Queues)) {
		rows, isLimited := known.Queues[name]
		queues.addSome(m.Queues[name], func(row string) bool { return !isLimited || slices.Contains(rows, row) }, labelValue(name))
	}
}

// metricRow defines a metric, and has its value for one subject.
type metricRow struct {
	name, help string
	kind       backend.MetricKind
	sample     backend.MetricSample
}

func counter(name, help string, value float64) metricRow {
	return metricRow{name, help, backend.MetricCounter, backend.MetricSample{Value: value}}
}

func gauge(name, help string, value float64) metricRow {
	return metricRow{name, help, backend.MetricGauge, backend.MetricSample{Value: value}}
}

func histogram(name, help string, h Histogram) metricRow {
	return metricRow{name, help, backend.MetricHistogram, backend.MetricSample{Histogram: &h}}
}

// metricTable collects the metrics of one kind of subject, such as queues.
type metricTable[Subject any] struct {
	rows     func(Subject) []metricRow
	families []backend.MetricFamily // one for each row
}

func newMetricTable[Subject any](
	prefix string, rows func(Subject) []metricRow, labels ...string,
) *metricTable[Subject] {
	t := &metricTable[Subject]{rows: rows}
	var none Subject
	for _, row := range rows(none) {
		t.families = append(t.families,
			backend.MetricFamily{Name: prefix + row.name, Help: row.help, Kind: row.kind, Labels: slices.Clone(labels)})
	}
	return t
}

func (t *metricTable[Subject]) add(subject Subject, labels ...string) {
	t.addSome(subject, func(string) bool { return true }, labels...)
}

func (t *metricTable[Subject]) addSome(subject Subject, isKnown func(row string) bool, labels ...string) {
	for i, row := range t.rows(subject) {
		if isKnown(row.name) {
			row.sample.Labels = labels
			t.families[i].Samples = append(t.families[i].Samples, row.sample)
		}
	}
}

// addEach adds subjects in the order of their names, which become the last label.
func (t *metricTable[Subject]) addEach(byName map[string]Subject, labels ...string) {
	for _, name := range slices.Sorted(maps.Keys(byName)) {
		t.add(byName[name], append(slices.Clip(labels), labelValue(name))...)
	}
}

// labelValue returns a name as the value of a label, quoted if necessary. Line feeds alone need no quoting: the formats can
// escape them.
func labelValue(name string) string {
	if rest := strings.ReplaceAll(name, "\n", " "); kafka.Printable(rest) != rest {
		return kafka.Printable(name)
	}
	return name
}

// unixSeconds returns t in seconds since 1970, or 0 for the zero time.
func unixSeconds(t time.Time) float64 { return float64(max(t.UnixMilli(), 0)) / 1000 }

func oneIf(condition bool) float64 {
	if condition {
		return 1
	}
	return 0
}

func (m Metrics) rows() []metricRow {
	return []metricRow{
		gauge("topics", "Topics.", float64(m.Topics)),
		gauge("partitions", "Partitions of all topics.", float64(m.Partitions)),
		counter("log_append_batches_total", "Batches appended to the log.", float64(m.AppendedBatches)),
		counter("log_append_records_total", "Records appended to the log.", float64(m.AppendedRecords)),
		counter("log_append_bytes_total", "Bytes appended to the log.", float64(m.AppendedBytes)),
		counter("log_syncs_total", "Syncs of segment files and the journal.", float64(m.Syncs)),
		counter("offsets_clamped_total", "Offsets past a log's end that were moved to the end.",
			float64(m.OffsetsClamped)),
		counter("log_sync_seconds_total", "Time of those syncs, waiting included.", m.SyncTime.Seconds()),
		histogram("log_sync_duration_seconds", "Time of a sync of a segment file or the journal.", m.SyncTimes),
		gauge("metrics_incomplete", "1 if figures are missing, as when the metadata cannot be read, else 0.",
			oneIf(m.Err != nil)),
	}
}

func skipRows(offsets int64) []metricRow {
	return []metricRow{counter("skipped_records_total", "Offsets that consumers skipped, and may have been meant to read.", float64(offsets))}
}

func (m Metrics) diskRows() []metricRow {
	return []metricRow{gauge("used_bytes", "Size of all topics, the metadata and the journal.", float64(m.DiskBytes))}
}

func (m Metrics) stallRows() []metricRow {
	return []metricRow{
		gauge("stall_seconds", "Time for which the disk has made no progress, once that is 5 s, else 0.", m.DiskStall.Seconds()),
		counter("stalled_seconds_total", "Time of all such stalls.", m.DiskStallTime.Seconds()),
	}
}

func (m Metrics) fileSystemRows() []metricRow {
	return []metricRow{
		gauge("free_bytes", "Free space of the file system.", float64(m.FreeBytes)),
		gauge("capacity_bytes", "Size of the file system.", float64(m.CapacityBytes)),
	}
}

func stateRows(partitions int) []metricRow {
	return []metricRow{
		gauge("partitions_by_state", "Partitions in a state. A failed metadata store counts as one.", float64(partitions)),
	}
}

// rows returns the metrics of the remote copy. Each kind of request has a metric of its own instead of a label, since a new label
// could collide with one that a program gives to its collector.
func (m RemoteMetrics) rows() []metricRow {
	return []metricRow{
		gauge("lag_seconds", "Time since the last instant of which the remote copy has everything.", m.Lag.Seconds()),
		gauge("failing", "1 while the remote copy cannot advance, be restored, remove its old objects or use its KMS key, else 0.",
			oneIf(m.Err != nil)),
		counter("errors_total", "Failed requests to the object store, and failed readings of the engine.", float64(m.Errors)),
		counter("create_requests_total", "Requests to create an object.", float64(m.Creates)),
		counter("get_requests_total", "Requests to read an object.", float64(m.Gets)),
		counter("list_requests_total", "Listings of objects.", float64(m.Lists)),
		counter("delete_requests_total", "Requests to delete an object.", float64(m.Deletes)),
		counter("sent_bytes_total", "Bytes of objects sent to the object store.", float64(m.SentBytes)),
		counter("received_bytes_total", "Bytes of objects read from the object store.", float64(m.ReceivedBytes)),
		counter("damaged_objects_total", "Objects of the remote copy that were found missing, archived or damaged.", float64(m.Damaged)),
		gauge("standbys", "Instances that follow the remote copy.", float64(m.Standbys)),
		gauge("silent_standbys", "Instances that have stopped following the remote copy within the last hour.", float64(m.SilentStandbys)),
	}
}

func (m StandbyMetrics) rows() []metricRow {
	return []metricRow{
		gauge("lag_seconds", "Time since this standby last had all of the remote copy.", m.Lag.Seconds()),
		gauge("failing", "1 while this standby cannot follow the remote copy, else 0.", oneIf(m.Err != nil)),
	}
}

func (m TopicMetrics) rows() []metricRow {
	return []metricRow{
		gauge("size_bytes", "Size of the topic's records, after compression.", float64(m.Bytes)),
		gauge("max_backlog_bytes", "Bound of each partition's backlog, or 0.", float64(m.MaxBacklogBytes)),
		counter("refused_records_total", "Records refused because the topic was full.", float64(m.Refused)),
		gauge("blocked_calls", "Calls that wait for room in the topic.", float64(m.Blocked)),
		counter("dropped_records_total", "Records with acks=0 lost because the topic or its queue was full.", float64(m.Dropped)),
	}
}

func (m GroupMetrics) rows() []metricRow {
	return []metricRow{gauge("members", "Members of the consumer group.", float64(m.Members))}
}

func (m LagMetrics) rows() []metricRow {
	return []metricRow{
		gauge("lag_records", "Records after the group's committed offsets.", float64(m.Lag)),
		gauge("lag_seconds", "Age of the oldest of those records, or 0.", m.LagTime.Seconds()),
		gauge("lag_bytes", "Size of those records, after compression.", float64(m.LagBytes)),
	}
}

func (m ProducerMetrics) rows() []metricRow {
	return []metricRow{
		counter("records_total", "Records handed to the log.", float64(m.Records)),
		counter("batches_total", "Batches handed to the log.", float64(m.Batches)),
		counter("bytes_total", "Bytes of batches before compression.", float64(m.Bytes)),
		counter("written_bytes_total", "Bytes of batches after compression.", float64(m.WrittenBytes)),
		counter("failed_records_total", "Records that failed.", float64(m.Failed)),
		counter("retries_total", "Retries of batches.", float64(m.Retries)),
		counter("queue_seconds_total", "Time from the first record of batches to their append.",
			m.QueueTime.Seconds()),
		counter("queued_batches_total", "Batches counted in runnel_producer_queue_seconds_total.",
			float64(m.QueuedBatches)),
		counter("ack_seconds_total", "Time from the append of batches until they were durable.", m.AckTime.Seconds()),
		counter("acked_batches_total", "Batches counted in runnel_producer_ack_seconds_total.",
			float64(m.AckedBatches)),
		gauge("buffer_bytes", "Buffer memory in use.", float64(m.BufferBytes)),
		gauge("buffer_limit_bytes", "Total buffer memory.", float64(m.BufferMemory)),
		counter("buffer_waits_total", "Calls that waited for buffer memory.", float64(m.Waits)),
		counter("buffer_wait_seconds_total", "Time for which calls waited for buffer memory.", m.WaitTime.Seconds()),
	}
}

func (m QueueMetrics) rows() []metricRow {
	return []metricRow{
		gauge("ready_records", "Ready jobs, which wait for a worker.", float64(m.Ready)),
		gauge("in_work_records", "Jobs in work.", float64(m.InWork)),
		gauge("waiting_records", "Retrying jobs, which wait for the end of a backoff or a Snooze.", float64(m.Waiting)),
		gauge("waiting_until_seconds", "Unix time at which the first retrying job is due, or 0.",
			unixSeconds(m.WaitingUntil)),
		gauge("dead_records", "Dead jobs.", float64(m.Dead)),
		gauge("oldest_seconds", "Age of the oldest open job.", m.Oldest.Seconds()),
		gauge("oldest_ready_seconds", "Longest time for which a ready job has waited for a worker; 0 while paused.",
			m.OldestReady.Seconds()),
		counter("delivered_total", "Attempts.", float64(m.Delivered)),
		counter("accepted_total", "Jobs that have succeeded.", float64(m.Accepted)),
		counter("released_total", "Attempts that failed and are repeated.", float64(m.Released)),
		counter("expired_total", "Leases that ran out.", float64(m.Expired)),
		counter("died_total", "Jobs that became dead.", float64(m.Died)),
		counter("redriven_total", "Dead jobs that were run again.", float64(m.Redriven)),
		counter("removed_total", "Unfinished jobs whose records have left the log.", float64(m.Removed)),
		counter("syncs_total", "Syncs of the metadata store.", float64(m.Syncs)),
		gauge("scheduled_records", "Scheduled jobs, which are not due yet or are suspended.", float64(m.Scheduled)),
		gauge("next_due_seconds", "Unix time at which the first scheduled job is due, or 0.",
			unixSeconds(m.NextDue)),
		gauge("held_records", "Held jobs, which wait for earlier ones of their key, or for its rate.", float64(m.Held)),
		gauge("overrunning_records", "Jobs in work whose handlers run beyond MaxRunTime.", float64(m.Overrunning)),
		gauge("paused", "1 while the queue is paused, else 0.", oneIf(m.Paused)),
		gauge("clients", "Kafka clients that work on the queue.", float64(m.Clients)),
		counter("snoozed_total", "Attempts that ended with Snooze.", float64(m.Snoozed)),
		counter("overruns_total", "Handlers that took longer than MaxRunTime.", float64(m.Overruns)),
		counter("duplicates_total", "Jobs finished because another job had their id.", float64(m.Duplicates)),
		counter("cancelled_total", "Jobs cancelled.", float64(m.Cancelled)),
		counter("dismissed_total", "Dead jobs dismissed after KeepDead.", float64(m.Dismissed)),
		counter("replaced_total", "Jobs that have given their ids to later records.", float64(m.Replaced)),
		counter("suspended_total", "Attempts that ended with Suspend.", float64(m.Suspended)),
		histogram("wait_duration_seconds", "Time from when an attempt could first start until it did.", m.WaitTimes),
		histogram("run_duration_seconds", "Time from the start of an attempt to its end.", m.RunTimes),
		counter("refused_records_total", "Records refused because the queue was full.", float64(m.Refused)),
		gauge("blocked_calls", "Calls that wait for room in the queue.", float64(m.Blocked)),
	}
}

func (m KindMetrics) rows() []metricRow {
	return []metricRow{
		counter("delivered_total", "Attempts at jobs of the kind.", float64(m.Delivered)),
		counter("accepted_total", "Jobs of the kind that have succeeded.", float64(m.Accepted)),
		counter("released_total", "Attempts at jobs of the kind that failed and are repeated.", float64(m.Released)),
		counter("died_total", "Jobs of the kind that died at the end of an attempt.", float64(m.Died)),
		histogram("run_duration_seconds", "Time from the start of an attempt at a job of the kind to its end.", m.RunTimes),
	}
}
