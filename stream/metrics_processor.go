package stream

import (
	"maps"
	"slices"
	"strconv"
	"time"

	"github.com/runnelmq/runnel/internal/backend"
	"github.com/runnelmq/runnel/internal/client"
)

// ProcessorMetrics is what an instance of a processor of package state reports to its client.
type ProcessorMetrics struct {
	// IsOwner says that this instance runs the handlers. Owner is the Config.Address of the instance that committed last.
	IsOwner bool
	Owner   string
	// IsReader says that this instance has Config.ReadOnly. It does not know Lag and Inputs.
	IsReader bool
	// IsLoading says that the state or a lookup is not ready, so View and Update wait. LoadLeft is the number of offsets that are
	// still to be loaded.
	IsLoading bool
	LoadLeft  int64

	// Lag is the number of offsets between the committed positions and the ends of the inputs. It is -1 if that is unknown.
	Lag int64
	// Clock is the processor's clock at its last commit. It is zero before the first record.
	Clock time.Time
	// IsDrained says that the processor has been drained. Its Clock may then be in the future.
	IsDrained bool
	// Inputs says how far each input has come in event time, by topic. It is nil while the instance is loading.
	Inputs map[string]InputMetrics
	// Keys counts the live records of the state topic. Each window, timer and expiring key has two records.
	Keys int64
	// Late counts the late records, and Dead the dead letters, since the processor's first start.
	Late, Dead int64

	// Stuck names the record, window or timer whose handler has failed, or the call that has not returned for a minute. It is ""
	// if the processor is not stuck. A stuck processor handles nothing else. StuckSince is when it became stuck, and StuckErr is
	// the last error. Only the owner sets these fields.
	Stuck      string
	StuckSince time.Time
	StuckErr   error
	// StuckIn and StuckOffset are the partition and offset of the record that Stuck names. They are zero for a window or a timer.
	StuckIn     TopicPartition
	StuckOffset int64
	// Holding lists the partitions that hold back the clock or the input, because they are offline, behind an open transaction
	// or awaited.
	Holding []TopicPartition
	// Awaited is the part of Holding that a due window or timer waits for only because of Input.MaxDelay. That is normal, and no outage.
	Awaited []TopicPartition
	// Unhandled lists the names of the windows and timers that are due, and have no handler.
	Unhandled []string

	// Err says why the instance cannot work for now, or why Run has returned. It is also set while Clock is over a minute
	// ahead of the wall clock. It is nil otherwise.
	Err error

	// Shards has the same for each shard, by its number. It is nil for a processor without shards. The fields above then sum up
	// the shards: IsOwner says that the instance owns any, Clock is the earliest, and Stuck is of the one that has been stuck longest.
	Shards []ProcessorMetrics
	// IsElsewhere says that this instance has no copy of the shard, and knows only its Owner and its Lag. For a whole processor it says
	// that there is such a shard, which Keys, Late, Dead, Clock and Inputs then leave out.
	IsElsewhere bool
}

// InputMetrics says how far one input of a processor has come in event time.
type InputMetrics struct {
	// Newest is the latest event time that was handled from any partition of the input. It is zero if none is known.
	Newest time.Time
	// Behind is the processor's Clock minus the latest event time of the partition Slowest.
	Behind time.Duration
	// Slowest is the partition whose latest event time is the oldest, among those that have had an event.
	Slowest int32
}

// Processors returns the registry of the processors that run with this engine. Package internals calls it.
func (a admin) Processors() *client.Processors { return &a.e.processors }

// processorFamilies returns the metrics of the processors, without the figures that an instance does not know. now is the time of
// the snapshot.
func processorFamilies(processors map[string]ProcessorMetrics, now time.Time) []backend.MetricFamily {
	const prefix, label = "runnel_processor_", "processor"
	instances := newMetricTable(prefix, func(m ProcessorMetrics) []metricRow { return m.instanceRows(now) }, label)
	instances.addEach(processors)

	lags := newMetricTable(prefix, ProcessorMetrics.lagRows, label)
	states := newMetricTable(prefix, ProcessorMetrics.stateRows, label)
	clocks := newMetricTable(prefix, ProcessorMetrics.clockRows, label)
	inputs := newMetricTable(prefix+"input_", InputMetrics.rows, label, "topic")
	shards := newMetricTable(prefix+"shard_", ProcessorMetrics.shardRows, label, "shard")
	for _, name := range slices.Sorted(maps.Keys(processors)) {
		m := processors[name]
		if m.Lag >= 0 {
			lags.add(m, labelValue(name))
		}
		if m.knowsState() {
			states.add(m, labelValue(name))
		} else if slices.ContainsFunc(m.Shards, ProcessorMetrics.knowsState) {
			states.addSome(m, func(row string) bool { return row == "drained" }, labelValue(name))
		}
		if m.knowsState() && !m.Clock.IsZero() {
			clocks.add(m, labelValue(name))
		}
		for _, topic := range slices.Sorted(maps.Keys(m.Inputs)) {
			if input := m.Inputs[topic]; !input.Newest.IsZero() {
				// A drain moves the clock past all input, which is no lag.
				isKnown := func(row string) bool { return row == "newest_seconds" || !m.IsDrained }
				inputs.addSome(input, isKnown, labelValue(name), labelValue(topic))
			}
		}
		for i, shard := range m.Shards {
			if !shard.IsElsewhere { // or the series would grow with the shards times the instances
				shards.addSome(shard, shard.knowsShardRow, labelValue(name), strconv.Itoa(i))
			}
		}
	}
	return slices.Concat(instances.families, lags.families, states.families, clocks.families, inputs.families, shards.families)
}

// knowsState reports whether the figures about the state are valid. They are not while the instance loads, or if it failed before
// loading. Exporting them then would drop the counters to 0 at each start, and their recovery would look like new dead letters.
// So would the sum of only some shards, whenever one moves.
func (m ProcessorMetrics) knowsState() bool {
	lacksShard := slices.ContainsFunc(m.Shards, func(shard ProcessorMetrics) bool { return !shard.knowsState() })
	return !m.IsElsewhere && !lacksShard && !m.IsLoading && (m.Err == nil || m.Keys > 0)
}

func (m ProcessorMetrics) knowsShardRow(row string) bool {
	switch row {
	case "owner", "stuck", "waiting":
		return true
	case "lag_offsets":
		return m.Lag >= 0
	case "clock_seconds":
		return m.knowsState() && !m.Clock.IsZero()
	}
	return m.knowsState()
}

func (m ProcessorMetrics) shardRows() []metricRow {
	isWaiting := len(m.Awaited) > 0 && len(m.Awaited) == len(m.Holding)
	return []metricRow{
		gauge("owner", "1 while this instance runs the shard's handlers, else 0.", oneIf(m.IsOwner)),
		gauge("stuck", "1 while the shard is stuck on a record, a window or a timer, else 0.", oneIf(m.Stuck != "")),
		gauge("waiting", "1 while the shard only waits within an input's MaxDelay, else 0.", oneIf(isWaiting)),
		gauge("lag_offsets", "Offsets between the shard's committed positions and the ends of its partitions.", float64(m.Lag)),
		gauge("keys", "Live records in the shard's partition of the state topic.", float64(m.Keys)),
		gauge("clock_seconds", "The shard's clock at its last commit, as Unix time.", float64(m.Clock.UnixMilli())/1000),
		counter("late_records_total", "Late records of the shard, on whichever instance.", float64(m.Late)),
		counter("dead_letters_total", "Dead letters of the shard, on whichever instance.", float64(m.Dead)),
	}
}

func (m ProcessorMetrics) instanceRows(now time.Time) []metricRow {
	var stuckFor time.Duration
	if m.Stuck != "" {
		stuckFor = max(now.Sub(m.StuckSince), 0)
	}
	return []metricRow{
		gauge("owner", "1 while this instance runs the handlers, else 0.", oneIf(m.IsOwner)),
		gauge("loading", "1 while the state or a lookup is loading, else 0.", oneIf(m.IsLoading)),
		gauge("load_left_offsets", "Offsets that the load has still to read.", float64(m.LoadLeft)),
		gauge("stuck", "1 while a handler fails or does not return, else 0.", oneIf(m.Stuck != "")),
		gauge("stuck_seconds", "Time for which the processor has been stuck on one record, window or timer.", stuckFor.Seconds()),
		gauge("holding_partitions", "Partitions that hold the clock or the input, except the awaited ones.",
			float64(len(m.Holding)-len(m.Awaited))),
		gauge("awaited_partitions", "Partitions that something due waits for within their input's MaxDelay.", float64(len(m.Awaited))),
		gauge("unhandled_names", "Names of windows and timers that are due and have no handler.", float64(len(m.Unhandled))),
		gauge("failing", "1 while the instance cannot work, and after it has ended with an error, else 0.", oneIf(m.Err != nil)),
	}
}

func (m ProcessorMetrics) lagRows() []metricRow {
	return []metricRow{gauge("lag_offsets", "Offsets between the committed positions and the ends of the inputs.", float64(m.Lag))}
}

func (m ProcessorMetrics) stateRows() []metricRow {
	return []metricRow{
		gauge("keys", "Live records of the state topic.", float64(m.Keys)),
		gauge("drained", "1 once the processor has been drained, else 0.", oneIf(m.IsDrained)),
		counter("late_records_total", "Late records since the processor's first start.", float64(m.Late)),
		counter("dead_letters_total", "Dead letters since the processor's first start.", float64(m.Dead)),
	}
}

func (m ProcessorMetrics) clockRows() []metricRow {
	return []metricRow{gauge("clock_seconds", "The processor's clock at its last commit, as Unix time.", float64(m.Clock.UnixMilli())/1000)}
}

func (m InputMetrics) rows() []metricRow {
	return []metricRow{
		gauge("newest_seconds", "The latest event time that was handled from the input, as Unix time.", float64(m.Newest.UnixMilli())/1000),
		gauge("behind_seconds", "The processor's clock minus the latest event time of the input's slowest partition.", m.Behind.Seconds()),
		gauge("slowest_partition", "The number of the input's partition that is furthest behind the clock.", float64(m.Slowest)),
	}
}
