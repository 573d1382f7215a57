package round

import (
	"context"
	"os"
	"time"

	"github.com/runnelmq/runnel/internal/tool/host"
)

// A measurement collects the counters of the measured phase.
type measurement struct {
	*round
	series []counts
	step   time.Duration // between two of the series
	// caughtUp is when the readers had worked off the backlog, or nil.
	caughtUp *counts
	isCut    bool

	cpu    time.Duration // at first that of the whole process, and then that of the phase
	load   host.Load
	busy   float64
	memory int64      // the most bytes of the process
	disk   diskCounts // like cpu
}

// A series has a moment in each firstStep, and fewer once that would be more than maxSeries.
const (
	firstStep = 100 * time.Millisecond
	maxSeries = 400
)

// begin starts the measurement, or starts it again.
func (m *measurement) begin() {
	m.series = []counts{m.count()}
	m.step = firstStep
	m.cpu = host.OwnCPU()
	m.load = host.LoadNow()
	m.disk = m.countDisk()
}

func (m *measurement) noteMemory() { m.memory = max(m.memory, host.Memory(os.Getpid())) }

func (m *measurement) run(ctx context.Context) {
	w := m.Workload
	if m.backlog > 0 {
		m.catchUp(ctx)
		m.until.Store(int64(m.now() + w.Duration))
	}
	end := time.Duration(m.until.Load())
	// A rate needs two counts some time apart, even if a busy machine has delayed the first until after the end.
	m.watchUntil(ctx, "measuring", max(end, m.series[0].at+tick), m.full.c, func(c counts) bool {
		m.note(c)
		return false
	})

	last := m.count()
	m.until.Store(int64(min(last.at, end)))
	m.isCut = last.at < end
	m.cpu = host.OwnCPU() - m.cpu
	m.busy = host.LoadNow().BusySince(m.load)
	m.disk = m.countDisk().since(m.disk)
	m.noteMemory()
	if n := len(m.series); n > 1 && last.at-m.series[n-1].at < m.step/2 {
		m.series = m.series[:n-1] // a very short step would have a wild rate
	}
	m.series = append(m.series, last)
}

// stuckTime is how long a backlog may fail to shrink before the readers count as unable to catch up.
const stuckTime = 10 * time.Second

// catchUp returns when the readers have caught up, or have stopped gaining.
func (m *measurement) catchUp(ctx context.Context) {
	w := m.Workload
	// Readers that have caught up are still behind by what is under way.
	left := int64(max(float64(m.backlog)*(1-w.DrainShare), min(w.Rate*leastLead.Seconds(), float64(m.backlog)/10))) + m.underWay()
	var least int64 = never
	var leastAt time.Duration
	m.watch(ctx, "catching up", m.full.c, func(c counts) bool {
		m.note(c)
		waiting := c.sent - c.delivered
		if c.delivered >= int64(float64(m.backlog)*w.DrainShare) && (w.Rate == 0 || waiting <= left) {
			m.caughtUp = &c
			return true
		}
		if waiting < least {
			least, leastAt = waiting, c.at
		}
		return c.at-leastAt > stuckTime+w.JobTime
	})
}

// underWay returns how many records may wait in a system that keeps up, because they are in open transactions or in work.
func (r *round) underWay() int64 {
	w := r.Workload
	return r.producerCount()*int64(w.Transaction+1) + int64(w.AllWorkers())
}

func (m *measurement) note(c counts) {
	if c.at-m.series[len(m.series)-1].at < m.step {
		return
	}
	m.noteMemory()
	m.series = append(m.series, c)
	if len(m.series) > maxSeries {
		for i := range (len(m.series) + 1) / 2 {
			m.series[i] = m.series[2*i]
		}
		m.series = m.series[:(len(m.series)+1)/2]
		m.step *= 2
	}
}

// diskCounts are bytes: those that the process has read and written, and those that the disk of Dir has got. What is not known is 0.
type diskCounts struct{ ownReads, ownWrites, deviceWrites int64 }

func (r *round) countDisk() (c diskCounts) {
	c.ownReads = host.OwnReads()
	c.ownWrites, _ = host.OwnWrites()
	c.deviceWrites, _ = host.DiskCounts(r.Dir)
	return c
}

func (c diskCounts) since(before diskCounts) diskCounts {
	return diskCounts{c.ownReads - before.ownReads, c.ownWrites - before.ownWrites, c.deviceWrites - before.deviceWrites}
}

// written takes the lower of two counts that can both be too high. The disk's includes other processes. That of the process has a whole
// folio of the page cache for each change, which can be a hundred times the blocks that are written.
func (c diskCounts) written() int64 { return min(c.ownWrites, c.deviceWrites) }
