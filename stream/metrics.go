package stream

import (
	"cmp"
	"context"
	"maps"
	"slices"
	"time"

	"github.com/runnelmq/runnel/internal/base/diskwatch"
	"github.com/runnelmq/runnel/internal/base/hidden"
	"github.com/runnelmq/runnel/internal/client"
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
	// DiskStall is for how long operations have been waiting for the disk without any progress. It is 0 until that has lasted 5 s.
	// DiskStallTime is the total length of such stalls, including the current one.
	DiskStall, DiskStallTime time.Duration
	// PartitionStates counts the partitions in each state, as Admin.Health lists them. So a failed metadata store
	// counts as one in PartitionFailed.
	PartitionStates map[PartitionState]int
	// DiskBytes is the size of all topics, the metadata store and the journal. Indexes, reserved space and the quarantine do not
	// count. FreeBytes and CapacityBytes describe the file system; both are 0 if it does not report them.
	DiskBytes, FreeBytes, CapacityBytes int64
	// ByTopic is keyed by the topics' names.
	ByTopic map[string]TopicMetrics
	// Groups has the consumer groups by name, including groups without members. Queues are not among them.
	Groups map[string]GroupMetrics
	// OffsetsClamped counts offsets past a log's end that were moved to the end; see Events.OffsetClamped.
	OffsetsClamped int64
	// Producers is keyed by ProducerConfig.Name and includes closed producers. Unnamed ones are summed under "".
	Producers map[string]ProducerMetrics
	// Queues is keyed by QueueConfig.Group and includes queues that are not open. For the records that a queue has not read yet,
	// Ready, Oldest and OldestReady are estimates, with the same accuracy as LagMetrics.
	Queues map[string]QueueMetrics
	// Err is the first reason why figures are missing or too low, such as ErrClosed or ErrMetaFailed. The counters and
	// histograms are complete, except that a stalled disk may leave out all of Groups, Queues, Producers or Processors.
	Err error
	// JobKinds has the attempts at jobs by queue and by HeaderKind. Beyond 256 kinds in a queue, the rest count as
	// "(other)". A cluster reports none.
	JobKinds map[string]map[string]KindMetrics
	// Remote describes the remote copy. It is nil without Options.Remote.
	Remote *RemoteMetrics
	// Standby is set by an Instance while it stands by. No other figure is set then.
	Standby *StandbyMetrics
	// Outboxes has the relays of package outbox that run with this client, by their Config.Name.
	Outboxes map[string]OutboxMetrics
	// Processors has the processors of package state that run with this client, by their Config.Name.
	Processors map[string]ProcessorMetrics
	// Forwarders has the calls of cluster.Forward that run with this engine, by their ForwardOptions.Name.
	Forwarders map[string]ForwarderMetrics
	// SkippedRecords counts the offsets that this client's consumers have jumped over, by group; see Events.RecordsSkipped. It
	// also counts the offsets that a group skips by starting at the end of a partition without a committed offset, if it is
	// unknown whether the partition is newer than the group's subscription.
	SkippedRecords map[string]int64

	//lint:ignore U1000 staticcheck does not see that hidden.Of uses it
	metricsPart
}

type metricsPart = hidden.Part[metricsInside]

// Histogram counts durations in fixed buckets from 100 µs to 6 h. It is a plain value, and empty when zero. Its methods
// are those of [kafka.Histogram]:
//
//	func (h Histogram) Count() int64                             // the number of durations
//	func (h Histogram) Seconds() float64                         // their sum
//	func (h Histogram) Buckets() iter.Seq2[time.Duration, int64] // each upper bound, rising, with the count up to it
//	func (h Histogram) Quantile(q float64) time.Duration         // an estimate for q from 0 to 1; 0 if h is empty
//	func (h Histogram) Since(before Histogram) Histogram         // the durations added after an earlier snapshot
//	func (h Histogram) Plus(other Histogram) Histogram           // the durations of both
//	func (h *Histogram) Observe(d time.Duration)                 // adds a duration; a negative one counts as 0
type Histogram = kafka.Histogram

// ProducerMetrics holds a producer's counters from its creation until At. Counters never decrease; see Since.
type ProducerMetrics struct {
	At time.Time
	// Totals appended to the log. Bytes is the size of the batches before compression, WrittenBytes after.
	Records, Batches, Bytes, WrittenBytes int64
	// Failed counts records that failed for any reason but ErrFull, which their topic or queue counts. Retries counts retries of batches.
	Failed, Retries int64
	// QueueTime is the time from a batch's first record to its append, summed over QueuedBatches. AckTime is the time
	// from the append to the sync, summed over AckedBatches. A ProduceSync that finds nothing buffered is not counted.
	QueueTime, AckTime          time.Duration
	QueuedBatches, AckedBatches int64
	// BufferBytes is the part of BufferMemory in use. Waits and WaitTime are the number and total duration of waits for buffer
	// memory.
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

// Metrics returns a snapshot. It neither opens a log nor reads one, so its cost grows with the number of partitions in
// use and of committed offsets, but not with the number of records or jobs. It briefly locks each group, each queue,
// and each partition of each producer. If a stalled disk keeps one of those locked, Metrics returns without it, and sets Err.
func (e *Engine) Metrics() Metrics {
	c, disk := e.b.Counts(), e.b.Disk()
	now := time.Now()
	m := Metrics{
		At: now, Topics: c.Topics, Partitions: c.Partitions,
		AppendedBatches: c.Batches, AppendedRecords: c.Records, AppendedBytes: c.Bytes,
		Syncs: c.Syncs, SyncTime: c.SyncTime, SyncTimes: c.SyncTimes, OffsetsClamped: c.Clamped,
		Remote: e.remoteMetrics(), Outboxes: e.outboxes.All(), SkippedRecords: e.notices.Skipped(),
	}
	// Each part fills a snapshot of its own, since it may finish after this call has returned.
	measure := func(fill func(*Metrics) error) Metrics {
		part, hasAnswered := diskwatch.Ask(disk, func() Metrics {
			part := Metrics{At: now}
			part.Err = fill(&part)
			return part
		})
		if !hasAnswered {
			part.Err = disk.Err()
		}
		m.Err = cmp.Or(m.Err, part.Err)
		return part
	}
	m.Processors = measure(e.measureProcessors).Processors
	m.Groups = measure(e.measureGroups).Groups
	m.Forwarders = e.forwarderMetrics(m.Groups)
	queues := measure(e.measureQueues)
	m.Queues, m.JobKinds = queues.Queues, queues.JobKinds
	sizes := measure(e.measureDisk)
	m.ByTopic, m.PartitionStates = sizes.ByTopic, sizes.PartitionStates
	m.DiskBytes, m.FreeBytes = sizes.DiskBytes, sizes.FreeBytes
	m.CapacityBytes = sizes.CapacityBytes
	m.Producers = measure(e.measureProducers).Producers

	m.DiskStall, m.DiskStallTime = disk.Stalls()
	if m.DiskStall > 0 && m.PartitionStates == nil {
		m.PartitionStates = map[PartitionState]int{PartitionStalled: m.Partitions}
	}
	return m
}

func (e *Engine) measureProcessors(m *Metrics) error {
	m.Processors = client.ProcessorMetrics[ProcessorMetrics](context.Background(), &e.processors)
	return nil
}

func (e *Engine) measureGroups(m *Metrics) (err error) {
	m.Groups, err = e.groupMetrics()
	return err
}

func (e *Engine) measureProducers(m *Metrics) error {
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
	return nil
}
