package harness

import (
	"runtime"
	"time"

	"github.com/runnelmq/runnel/bench/internal/machine"
	"github.com/runnelmq/runnel/internal/tool/host"
)

// CountsLegend explains the figures that Counters give.
const CountsLegend = `- Syncs are the process's syncs of files and directories, counted by the kernel. That needs root and tracefs.
- Flushes and disk are what the block device did, for all processes. A sync that commits ext4's journal can take two
  flushes, and concurrent syncs can share one.
`

// Counters say what a stopwatch reads beside the times and the allocations. The zero value says: nothing.
type Counters struct {
	// Dir is a directory whose block device is watched, together with the syncs of this process; "": none.
	Dir string
	// Settle writes all dirty pages before and after the clock runs. The bytes then include what a system has put off.
	Settle bool
}

type counts struct{ bytes, flushes, syncs int64 }

func (c Counters) read() (n counts) {
	if c.Dir != "" {
		n.bytes, n.flushes = host.DiskCounts(c.Dir)
		n.syncs = machine.Syncs()
	}
	return n
}

// readSettled reads the counters after settling, if that is asked for.
func (c Counters) readSettled() counts {
	if c.Settle {
		_ = host.SyncFileSystem(c.Dir) // a failing disk also fails the work
	}
	return c.read()
}

// A Stopwatch is a measurement that has begun.
type Stopwatch struct {
	Begin time.Time

	counters Counters
	// What was counted before Begin.
	mallocs uint64
	cpu     time.Duration
	before  counts
}

// Start begins a measurement. It collects garbage first, so that no side pays for earlier work.
func Start(counters Counters) Stopwatch {
	runtime.GC()
	w := Stopwatch{counters: counters, before: counters.readSettled()}
	w.mallocs = memStats().Mallocs
	w.cpu = host.OwnCPU()
	w.Begin = time.Now()
	return w
}

// Stop returns the figures of the records that were handled since Start.
func (w Stopwatch) Stop(records int) Sample {
	took := time.Since(w.Begin)
	cpu := host.OwnCPU() - w.cpu
	mallocs := memStats().Mallocs - w.mallocs
	after := w.counters.read()
	after.bytes = w.counters.readSettled().bytes

	s := Sample{Allocs: float64(mallocs) / float64(records)}
	s.SetRate(records, took)
	s.SetRatio(CPUPerRecord, int64(cpu), int64(records))
	bytes := after.bytes - w.before.bytes
	syncs := after.syncs - w.before.syncs
	s.SetRatio(Syncs, syncs, int64(records))
	s.SetRatio(Flushes, after.flushes-w.before.flushes, int64(records))
	s.SetRatio(DiskPerRecord, bytes, int64(records))
	s.SetRatio(DiskPerSync, bytes, syncs)
	return s
}

func memStats() runtime.MemStats {
	var m runtime.MemStats
	runtime.ReadMemStats(&m)
	return m
}
