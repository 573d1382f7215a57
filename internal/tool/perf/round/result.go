package round

import (
	"slices"
	"time"

	"github.com/runnelmq/runnel/internal/tool/stats"
)

// A Result is what one round has measured. Rates are in records a second, and durations in JSON are nanoseconds.
type Result struct {
	// Offered is the rate of the workload, or 0.
	Offered float64 `json:"offered_per_second"`
	Seconds float64 `json:"seconds"`
	// Rate counts the records that were both acknowledged and read by each group.
	Rate           float64 `json:"records_per_second"`
	BytesPerSecond float64 `json:"bytes_per_second"` // of keys and values, before compression
	// Lasts is false if the records that were due and not yet read grew in number.
	Lasts bool `json:"lasts"`
	// Ack and Delivery are nil if no record was due in the measurement. Delivery is also nil without a group.
	Ack      *stats.Latency `json:"ack_ns"`
	Delivery *stats.Latency `json:"delivery_ns"`
	// CatchUp is nil without a backlog, and if the readers did not catch up.
	CatchUp *CatchUp `json:"catch_up,omitzero"`
	// Checked counts the records of the whole round. Each reached each group once, and in order unless the group is a queue.
	Checked int64 `json:"checked_records"`

	// CPUSeconds is the time of this process, or 0 where that is not known.
	CPUSeconds float64 `json:"cpu_seconds"`
	// MachineBusy is the share of the machine's CPUs that all processes used, or 0 where that is not known.
	MachineBusy float64  `json:"machine_busy"`
	Series      []Moment `json:"series"`
	// Memory is the most bytes that the process had without its mapped files, and Written the bytes that it wrote to disks. Both are 0 where
	// they are not known, and for a server, whose own would count.
	Memory  int64   `json:"memory_bytes,omitzero"`
	Written int64   `json:"written_bytes,omitzero"`
	Traffic Traffic `json:"traffic"`

	Signs      Signs       `json:"-"`
	Histograms *Histograms `json:"-"`
}

// Traffic is what the producers have sent in a whole round. Its bytes are those of batches, with their framing.
type Traffic struct {
	Records         int64 `json:"records"`
	Batches         int64 `json:"batches"`
	Bytes           int64 `json:"bytes"`
	CompressedBytes int64 `json:"compressed_bytes"`
}

// Add adds other to t.
func (t *Traffic) Add(other Traffic) {
	t.Records += other.Records
	t.Batches += other.Batches
	t.Bytes += other.Bytes
	t.CompressedBytes += other.CompressedBytes
}

// Signs say what has limited a round.
type Signs struct {
	// IsCut says that MaxRecords ended the measurement.
	IsCut bool
	// IsStarting says that a round at its limit was much quicker in its last third than in its first. Without a rate, it is also
	// set if most records took over half of the round.
	IsStarting bool
	// Idle is the share of their time in which the producers waited, for a record's time or for the target.
	Idle float64
	// AreReadersBehind says that more records waited for a reader than for their acknowledgement.
	AreReadersBehind bool
	// Oversleep is the p99 of how late a producer woke for a record.
	Oversleep time.Duration
	// JobTime is how long a job took on average, or 0.
	JobTime time.Duration
	// IsHotKeyLate says that the jobs of the hottest skewed key waited far longer than the others.
	IsHotKeyLate bool
	// ReadFromDisk is the bytes that the process did not find in the page cache, or 0 where that is not known.
	ReadFromDisk int64
}

// CatchUp says how the readers worked off a backlog.
type CatchUp struct {
	Seconds float64 `json:"seconds"`
	Rate    float64 `json:"records_per_second"`
}

// A Moment has the rates since the moment before it.
type Moment struct {
	Seconds      float64 `json:"seconds"`
	Acknowledged float64 `json:"acknowledged_per_second"`
	Delivered    float64 `json:"delivered_per_second"` // to the slowest group
	Backlog      int64   `json:"backlog"`              // the records that were due, and not yet acknowledged and read
}

func (m *measurement) result(size float64) (Result, error) {
	first, last := m.series[0], m.series[len(m.series)-1]
	seconds := (last.at - first.at).Seconds()
	if m.isCut && seconds < tick.Seconds() {
		return Result{}, ErrNoRoom
	}
	records := m.finished(last) - m.finished(first)
	if m.Workload.Rate > 0 { // more than was due is left over from the warm-up
		records = min(records, last.owed-first.owed)
	}
	sum := m.meters.sum()
	result := Result{
		Offered: m.Workload.Rate, Seconds: seconds, Rate: float64(records) / seconds, BytesPerSecond: float64(records) * size / seconds,
		Lasts: m.lasts(), Ack: sum.ack.Latency(), Delivery: sum.delivery.Latency(), Checked: m.count().sent,
		CPUSeconds: m.cpu.Seconds(), MachineBusy: m.busy, Series: m.moments(), Histograms: &sum.Histograms,
		Signs: Signs{
			IsCut: m.isCut, Idle: (last.idle - first.idle).Seconds() / seconds / float64(m.producerCount()),
			AreReadersBehind: m.areReadersBehind(), Oversleep: sum.oversleep.Quantile(990),
			JobTime: m.jobTimes.get(), IsHotKeyLate: m.hotWaits.get() > 2*m.otherWaits.get()+time.Millisecond,
		},
	}
	result.Traffic = m.traffic()
	if m.IsEmbedded {
		result.Memory = m.memory
		result.Written = m.disk.written()
		result.Signs.ReadFromDisk = m.disk.ownReads
	}
	result.Signs.IsStarting = m.isStarting(sum.ack.Quantile(500))
	if c := m.caughtUp; c != nil {
		took := max(c.at-first.at, tick).Seconds() // a small backlog may be gone before the clock has moved
		result.CatchUp = &CatchUp{Seconds: took, Rate: float64(c.delivered) / took}
	}
	return result, nil
}

func (m *measurement) backlogAt(c counts) int64 { return max(c.owed-m.finished(c), 0) }

func (m *measurement) moments() (moments []Moment) {
	for i, c := range m.series[1:] {
		before := m.series[i]
		seconds := (c.at - before.at).Seconds()
		moments = append(moments, Moment{
			Seconds: (c.at - m.series[0].at).Seconds(), Backlog: m.backlogAt(c),
			Acknowledged: float64(c.acknowledged-before.acknowledged) / seconds, Delivered: float64(c.delivered-before.delivered) / seconds,
		})
	}
	return moments
}

// jitter is a delay that a busy machine has at any rate.
const jitter = 25 * time.Millisecond

// lasts compares the least backlog of the last third of the measurement with that of the first. So a stall that is made up for is no
// growth. A growth of a hundredth of the records between the thirds is noise, and so is one of those that are due within jitter.
func (m *measurement) lasts() bool {
	if m.backlog > 0 && m.caughtUp == nil {
		return false
	}
	w := m.Workload
	if w.Rate == 0 {
		return true
	}
	// A job counts when it starts, so too few workers show only once all are busy. The backlog of one key can look like noise.
	if w.BusyWorkers(w.Rate) > w.AllWorkers() || w.Rate > w.KeyLimit() {
		return false
	}
	// On a very busy machine, the counters are first read after the last record was due. A stall then shows no growth.
	first, last := m.series[0], m.series[len(m.series)-1]
	if m.finished(last) == m.finished(first) && m.backlogAt(last) > m.underWay() {
		return false
	}
	series := m.series
	if m.caughtUp != nil {
		after := slices.IndexFunc(series, func(c counts) bool { return c.at >= m.caughtUp.at })
		series = series[after:]
	}
	third := (len(series) + 2) / 3
	least := func(part []counts) int64 {
		least := int64(never)
		for _, c := range part {
			waiting := m.backlogAt(c)
			if w.Transaction > 0 { // an open transaction waits for its own later records, and not for the target
				waiting -= c.sent - c.acknowledged
			}
			least = min(least, waiting)
		}
		return least
	}
	late := series[len(series)-third:]
	growth := least(late) - least(series[:third])
	return growth <= max((late[0].owed-series[0].owed)/100, int64(w.Rate*jitter.Seconds()))+1
}

func (m *measurement) areReadersBehind() bool {
	var unread, unacknowledged int64
	for _, c := range m.series {
		unread += c.acknowledged - c.delivered
		unacknowledged += c.owed - c.acknowledged
	}
	return m.Workload.Groups > 0 && unread > unacknowledged
}

func (m *measurement) isStarting(medianAck time.Duration) bool {
	last := len(m.series) - 1
	if (m.Workload.Rate > 0 && m.lasts()) || m.backlog > 0 || last < 3 {
		return false
	}
	early := m.finished(m.series[last/3]) - m.finished(m.series[0])
	late := m.finished(m.series[last]) - m.finished(m.series[last-last/3])
	isLumpy := m.Workload.Rate == 0 && 2*medianAck > m.series[last].at-m.series[0].at
	return late > 2*early || early == 0 || isLumpy
}
