package ops

import (
	"sync"
	"time"

	"github.com/runnelmq/runnel/internal/tool/stats"
)

// PerfResult is the measurement of one interval, or of the whole run.
type PerfResult struct {
	Total bool `json:"total"`
	// IsSteadyState marks the result without PerfRequest.WarmupRecords, which comes just before the total.
	IsSteadyState    bool           `json:"steady_state,omitzero"`
	Records          int64          `json:"records"`
	Bytes            int64          `json:"bytes"` // of keys and values
	Seconds          float64        `json:"seconds"`
	RecordsPerSecond float64        `json:"records_per_second"`
	BytesPerSecond   float64        `json:"bytes_per_second"`
	Latency          *stats.Latency `json:"latency_ns,omitzero"`
	// FromDue is set if the request has a throughput. It measures from when each record was due, while Latency measures from when it
	// was sent. So FromDue includes the time for which a stall has kept records from being sent.
	FromDue *stats.Latency `json:"from_due_ns,omitzero"`
}

// tally is what has been measured since a moment.
type tally struct {
	since            time.Time
	records, bytes   int64
	latency, fromDue stats.Histogram
}

func (t *tally) result(until time.Time) PerfResult {
	r := PerfResult{Records: t.records, Bytes: t.bytes, Seconds: until.Sub(t.since).Seconds()}
	if r.Seconds > 0 {
		r.RecordsPerSecond, r.BytesPerSecond = float64(r.Records)/r.Seconds, float64(r.Bytes)/r.Seconds
	}
	r.Latency = t.latency.Latency()
	r.FromDue = t.fromDue.Latency()
	return r
}

// meter measures one run. addSent may be called from any goroutine, the other methods from one.
type meter struct {
	req   PerfRequest
	out   Out[PerfResult]
	began time.Time
	shown time.Duration // after began, when tick last did something

	mu                      sync.Mutex
	total, interval, steady tally
}

func newMeter(req PerfRequest, out Out[PerfResult]) *meter {
	m := &meter{req: req, out: out, began: time.Now()}
	m.total.since, m.interval.since = m.began, m.began
	return m
}

// addRead counts records that have been read.
func (m *meter) addRead(records, bytes int) {
	m.mu.Lock()
	defer m.mu.Unlock()
	for _, t := range [...]*tally{&m.total, &m.interval} {
		t.records += int64(records)
		t.bytes += int64(bytes)
	}
}

// A sentRecord is what the meter needs of a record.
type sentRecord struct {
	number  int64 // in the run, from 0
	bytes   int
	due, at time.Duration // when it was due and when it was sent, as elapsed returns them
}

// addSent counts a record that has just arrived.
func (m *meter) addSent(r sentRecord) {
	now := m.elapsed()
	tallies := []*tally{&m.total, &m.interval, &m.steady}
	if r.number < m.req.WarmupRecords {
		tallies = tallies[:2]
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	if r.number == m.req.WarmupRecords {
		m.steady.since = m.began.Add(r.at)
	}
	for _, t := range tallies {
		t.records++
		t.bytes += int64(r.bytes)
		t.latency.Add(now - r.at)
		if m.req.Throughput > 0 {
			t.fromDue.Add(max(now-r.due, 0)) // the end of the context ends the wait early
		}
	}
}

func (m *meter) elapsed() time.Duration { return time.Since(m.began) }

// tick reports progress, and sends the result of an interval that has ended. at is a result of elapsed.
func (m *meter) tick(at time.Duration) {
	if at-m.shown < time.Millisecond {
		return
	}
	m.shown = at
	now := m.began.Add(at)
	var r PerfResult
	m.mu.Lock()
	done, due := m.total.records, m.req.Interval > 0 && now.Sub(m.interval.since) >= m.req.Interval
	if due {
		r = m.interval.result(now)
		m.interval = tally{since: now}
	}
	m.mu.Unlock()
	m.out.Progress(Progress{What: "records", Done: done, Total: m.req.Records})
	if due {
		_ = m.out.Send(r) // an error ends the context
	}
}

// finish sends the result of the whole run, whose duration is took. All calls of addSent must have returned.
func (m *meter) finish(took time.Duration) error {
	if m.req.WarmupRecords > 0 {
		steady := m.steady.result(m.began.Add(took))
		steady.IsSteadyState = true
		if err := m.out.Send(steady); err != nil {
			return err
		}
	}
	r := m.total.result(m.began.Add(took))
	r.Total = true
	return m.out.Send(r)
}
