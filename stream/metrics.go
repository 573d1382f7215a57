package stream

import (
	"bufio"
	"fmt"
	"io"
	"maps"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/runnelmq/runnel/internal/kafka"
)

// Metrics holds an engine's counters from Open until At. Counters never decrease; subtract two snapshots for rates.
type Metrics struct {
	At                 time.Time
	Topics, Partitions int
	// Totals that producers have appended to the log. Bytes are counted after compression.
	AppendedBatches, AppendedRecords, AppendedBytes int64
	// The number and total duration of the syncs of segments and of the journal, including time spent queued.
	Syncs    int64
	SyncTime time.Duration
	// SyncTimes has the duration of each of those syncs.
	SyncTimes Histogram
	// PartitionStates counts the partitions in each state, as Admin.Health knows them.
	PartitionStates map[PartitionState]int
	// DiskBytes is the size of all topics, the metadata store and the journal. Indexes, reserved space and the quarantine
	// do not count. FreeBytes and CapacityBytes are those of the file system; both are 0 if it does not tell.
	DiskBytes, FreeBytes, CapacityBytes int64
	// ByTopic is keyed by the topics' names.
	ByTopic map[string]TopicMetrics
	// Groups has the consumer groups by name, also those without members. Queues are not among them.
	Groups map[string]GroupMetrics
	// OffsetsClamped counts offsets past a log's end that were moved to the end; see Events.OffsetClamped.
	OffsetsClamped int64
	// Producers is keyed by ProducerConfig.Name and includes closed producers. Unnamed ones are summed under "".
	Producers map[string]ProducerMetrics
	// Queues is keyed by QueueConfig.Group and includes queues that are not open. Counting their ready records costs
	// what Consumer.Lag does.
	Queues map[string]QueueMetrics
}

// Histogram counts durations in fixed buckets from 100 µs to 6 h. It is a plain value. Count and Seconds return the
// number and the sum of the durations, Buckets the cumulative counts, and Quantile an estimate such as the median.
// Since subtracts an earlier snapshot, and Plus adds another histogram.
type Histogram = kafka.Histogram

// ProducerMetrics holds a producer's counters from its creation until At. Counters never decrease; see Since.
type ProducerMetrics struct {
	At time.Time
	// Totals appended to the log. Bytes is the size of the batches before compression, WrittenBytes after.
	Records, Batches, Bytes, WrittenBytes int64
	// Failed counts records that failed for any reason. Retries counts retries of batches.
	Failed, Retries int64
	// QueueTime is the time from a batch's first record to its append, summed over QueuedBatches. AckTime is the time
	// from the append to the sync, summed over AckedBatches. A ProduceSync that finds nothing buffered is not counted.
	QueueTime, AckTime          time.Duration
	QueuedBatches, AckedBatches int64
	// BufferBytes is the part of BufferMemory in use. Waits and WaitTime are the number and total duration of waits for
	// it.
	BufferBytes, BufferMemory int64
	Waits                     int64
	WaitTime                  time.Duration
}

// ProducerRates holds rates and averages between two snapshots. An average without samples is 0.
type ProducerRates struct {
	RecordsPerSecond, BytesPerSecond, BatchesPerSecond, FailedPerSecond float64
	RecordsPerBatch, BytesPerBatch                                      float64
	Compression                                                         float64 // WrittenBytes / Bytes
	QueueTime, AckTime                                                  time.Duration
}

// Since returns the rates since an earlier snapshot of the same producer. Given the zero value, it returns lifetime
// averages and no rates.
func (m ProducerMetrics) Since(before ProducerMetrics) ProducerRates {
	var seconds float64
	if !before.At.IsZero() {
		seconds = m.At.Sub(before.At).Seconds()
	}
	records, batches := float64(m.Records-before.Records), float64(m.Batches-before.Batches)
	bytes := float64(m.Bytes - before.Bytes)
	return ProducerRates{
		RecordsPerSecond: ratio(records, seconds),
		BytesPerSecond:   ratio(bytes, seconds),
		BatchesPerSecond: ratio(batches, seconds),
		FailedPerSecond:  ratio(float64(m.Failed-before.Failed), seconds),
		RecordsPerBatch:  ratio(records, batches),
		BytesPerBatch:    ratio(bytes, batches),
		Compression:      ratio(float64(m.WrittenBytes-before.WrittenBytes), bytes),
		QueueTime: time.Duration(ratio(float64(m.QueueTime-before.QueueTime),
			float64(m.QueuedBatches-before.QueuedBatches))),
		AckTime: time.Duration(ratio(float64(m.AckTime-before.AckTime), float64(m.AckedBatches-before.AckedBatches))),
	}
}

func ratio(a, b float64) float64 {
	if b == 0 {
		return 0
	}
	return a / b
}

// add adds o's counters to m.
func (m *ProducerMetrics) add(o ProducerMetrics) {
	m.Records += o.Records
	m.Batches += o.Batches
	m.Bytes += o.Bytes
	m.WrittenBytes += o.WrittenBytes
	m.Failed += o.Failed
	m.Retries += o.Retries
	m.QueueTime += o.QueueTime
	m.AckTime += o.AckTime
	m.QueuedBatches += o.QueuedBatches
	m.AckedBatches += o.AckedBatches
	m.BufferBytes += o.BufferBytes
	m.BufferMemory += o.BufferMemory
	m.Waits += o.Waits
	m.WaitTime += o.WaitTime
}

// Metrics returns a snapshot. It takes each producer's locks for a moment, partition by partition.
func (e *Engine) Metrics() Metrics {
	c := e.b.Counts()
	m := Metrics{
		At: time.Now(), Topics: c.Topics, Partitions: c.Partitions,
		AppendedBatches: c.Batches, AppendedRecords: c.Records, AppendedBytes: c.Bytes,
		Syncs: c.Syncs, SyncTime: c.SyncTime, OffsetsClamped: c.Clamped, Queues: e.queueMetrics(),
	}
	e.mu.Lock()
	m.Producers = maps.Clone(e.mu.past)
	clients := slices.Collect(maps.Keys(e.mu.clients))
	e.mu.Unlock()
	for _, c := range clients {
		if p, ok := c.(*producer); ok {
			sum := m.Producers[p.c.Name]
			sum.add(p.Metrics())
			m.Producers[p.c.Name] = sum
		}
	}
	for name, sum := range m.Producers {
		sum.At = m.At
		m.Producers[name] = sum
	}
	return m
}

// WritePrometheus writes the snapshot in Prometheus's text format, version 0.0.4. Names begin with runnel_, times are
// in seconds; producers have the label producer, their name. A name that is not UTF-8, or has control characters other
// than line feeds, appears as a quoted Go string. Queues have the label queue.
func (m Metrics) WritePrometheus(w io.Writer) error {
	out := bufio.NewWriter(w)
	one := func(name, kind, help string, v float64) {
		writeMetricHeader(out, name, kind, help)
		fmt.Fprintf(out, "%s %s\n", name, formatMetric(v))
	}
	one("runnel_topics", "gauge", "Topics.", float64(m.Topics))
	one("runnel_partitions", "gauge", "Partitions of all topics.", float64(m.Partitions))
	one("runnel_log_append_batches_total", "counter", "Batches appended to the log.", float64(m.AppendedBatches))
	one("runnel_log_append_records_total", "counter", "Records appended to the log.", float64(m.AppendedRecords))
	one("runnel_log_append_bytes_total", "counter", "Bytes appended to the log.", float64(m.AppendedBytes))
	one("runnel_log_syncs_total", "counter", "Syncs of segment files and the journal.", float64(m.Syncs))
	one("runnel_offsets_clamped_total", "counter", "Offsets past a log's end that were moved to the end.",
		float64(m.OffsetsClamped))
	one("runnel_log_sync_seconds_total", "counter", "Time of those syncs, waiting included.", m.SyncTime.Seconds())
	names := slices.Sorted(maps.Keys(m.Producers))
	for _, row := range producerRows {
		writeMetricHeader(out, row.name, row.kind, row.help)
		for _, name := range names {
			p := m.Producers[name]
			fmt.Fprintf(out, "%s{producer=\"%s\"} %s\n", row.name, labelValue(name), formatMetric(row.value(&p)))
		}
	}
	writeQueueMetrics(out, m.Queues)
	return out.Flush()
}

func writeMetricHeader(w io.Writer, name, kind, help string) {
	fmt.Fprintf(w, "# HELP %s %s\n# TYPE %s %s\n", name, help, name, kind)
}

func formatMetric(v float64) string { return strconv.FormatFloat(v, 'g', -1, 64) }

// labelValue escapes a name for a label. Line feeds alone need no quoting: the format has its own escape for them.
func labelValue(name string) string {
	if rest := strings.ReplaceAll(name, "\n", " "); kafka.Printable(rest) != rest {
		name = kafka.Printable(name)
	}
	return labelEscaper.Replace(name)
}

var labelEscaper = strings.NewReplacer(`\`, `\\`, `"`, `\"`, "\n", `\n`)

// producerRows are the metrics that each producer has.
var producerRows = []struct {
	name, kind, help string
	value            func(m *ProducerMetrics) float64
}{
	{
		"runnel_producer_records_total", "counter", "Records handed to the log.",
		func(m *ProducerMetrics) float64 { return float64(m.Records) },
	},
	{
		"runnel_producer_batches_total", "counter", "Batches handed to the log.",
		func(m *ProducerMetrics) float64 { return float64(m.Batches) },
	},
	{
		"runnel_producer_bytes_total", "counter", "Bytes of batches before compression.",
		func(m *ProducerMetrics) float64 { return float64(m.Bytes) },
	},
	{
		"runnel_producer_written_bytes_total", "counter", "Bytes of batches after compression.",
		func(m *ProducerMetrics) float64 { return float64(m.WrittenBytes) },
	},
	{
		"runnel_producer_failed_records_total", "counter", "Records that failed.",
		func(m *ProducerMetrics) float64 { return float64(m.Failed) },
	},
	{
		"runnel_producer_retries_total", "counter", "Retries of batches.",
		func(m *ProducerMetrics) float64 { return float64(m.Retries) },
	},
	{
		"runnel_producer_queue_seconds_total", "counter", "Time from the first record of batches to their append.",
		func(m *ProducerMetrics) float64 { return m.QueueTime.Seconds() },
	},
	{
		"runnel_producer_queued_batches_total", "counter", "Batches counted in runnel_producer_queue_seconds_total.",
		func(m *ProducerMetrics) float64 { return float64(m.QueuedBatches) },
	},
	{
		"runnel_producer_ack_seconds_total", "counter", "Time from the append of batches until they were durable.",
		func(m *ProducerMetrics) float64 { return m.AckTime.Seconds() },
	},
	{
		"runnel_producer_acked_batches_total", "counter", "Batches counted in runnel_producer_ack_seconds_total.",
		func(m *ProducerMetrics) float64 { return float64(m.AckedBatches) },
	},
	{
		"runnel_producer_buffer_bytes", "gauge", "Buffer memory in use.",
		func(m *ProducerMetrics) float64 { return float64(m.BufferBytes) },
	},
	{
		"runnel_producer_buffer_limit_bytes", "gauge", "Total buffer memory.",
		func(m *ProducerMetrics) float64 { return float64(m.BufferMemory) },
	},
	{
		"runnel_producer_buffer_waits_total", "counter", "Calls that waited for buffer memory.",
		func(m *ProducerMetrics) float64 { return float64(m.Waits) },
	},
	{
		"runnel_producer_buffer_wait_seconds_total", "counter", "Time for which calls waited for buffer memory.",
		func(m *ProducerMetrics) float64 { return m.WaitTime.Seconds() },
	},
}
