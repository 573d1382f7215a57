package round

import (
	"sync"
	"sync/atomic"
	"time"

	"github.com/runnelmq/runnel/internal/tool/stats"
)

// A meter has the latencies of some producers and readers.
type meter struct {
	sync.Mutex
	Histograms
	oversleep stats.Histogram // how late a producer woke for its next record
}

// Histograms have the times from when records were due.
type Histograms struct{ ack, delivery stats.Histogram }

// Merge adds the times of other.
func (h *Histograms) Merge(other *Histograms) {
	h.ack.Merge(&other.ack)
	h.delivery.Merge(&other.delivery)
}

// Ack returns the times until the acknowledgement.
func (h *Histograms) Ack() *stats.Histogram { return &h.ack }

// Delivery returns the times until a poll returned the record, or its job started.
func (h *Histograms) Delivery() *stats.Histogram { return &h.delivery }

// meters are enough that few goroutines share a lock, and few enough for the memory of many thousand producers.
type meters struct {
	all    [16]meter
	picked atomic.Uint32
	// quickest is the shortest time until an acknowledgement in nanoseconds, or never.
	quickest atomic.Int64
}

func newMeters() *meters {
	m := new(meters)
	m.quickest.Store(never)
	return m
}

func (m *meters) pick() *meter { return &m.all[m.picked.Add(1)%uint32(len(m.all))] }

// noteQuickest may lose against a concurrent call, which the next quick record corrects.
func (m *meters) noteQuickest(d time.Duration) {
	if int64(d) < m.quickest.Load() {
		m.quickest.Store(int64(d))
	}
}

func (m *meters) sum() *meter {
	sum := new(meter)
	for i := range m.all {
		one := &m.all[i]
		one.Lock()
		sum.Merge(&one.Histograms)
		sum.oversleep.Merge(&one.oversleep)
		one.Unlock()
	}
	return sum
}

// A meanTime is the mean of some durations. It is safe for concurrent use.
type meanTime struct{ count, nanos atomic.Int64 }

func (m *meanTime) add(d time.Duration) {
	m.count.Add(1)
	m.nanos.Add(int64(d))
}

func (m *meanTime) get() time.Duration { return time.Duration(m.nanos.Load() / max(m.count.Load(), 1)) }
