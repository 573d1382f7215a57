package broker

import (
	"hash/crc32"
	"sync/atomic"
	"time"

	"github.com/runnelmq/runnel/log"
)

// sketchInterval is the least time between two writes of an open log's sketch to the store. After a crash, the timestamps of the
// records appended since the last write are guessed.
const sketchInterval = time.Minute

// sketchState keeps a log's offset sketch over restarts, so that metrics need not open the log.
type sketchState struct {
	unloaded atomic.Pointer[log.Unloaded] // nil until it is asked for, and once the log is open
	storedAt atomic.Int64                 // wall clock in ms; 0: not since the engine was opened
	checksum atomic.Uint32                // of the stored one
}

// logSummary is what an open and an unloaded log can both tell without reading a file.
type logSummary interface {
	EstimateBacklog(from, to int64) (records, oldest int64)
	EstimateBacklogBytes(from int64) int64
	BatchBytes() int64
	LastStableOffset() int64
}

// summary returns the log if it is open, and else what is stored about it. The caller has not called beginCall.
func (p *Partition) summary() (logSummary, error) {
	if f := p.handle.Load(); f != nil {
		return f.l, nil
	}
	if unloaded := p.sketch.unloaded.Load(); unloaded != nil {
		return unloaded, nil
	}
	if err := p.b.beginCall(); err != nil {
		return nil, err
	}
	defer p.b.endCall()
	known, err := p.b.meta.Partition(p.id)
	if err != nil {
		return nil, err
	}
	unloaded, err := log.NewUnloaded(p.b.o.FS, p.dir(), p.loadSketch(), known.LogStart, known.RecoveryPoint)
	if err != nil {
		return nil, err
	}
	if !p.b.lockedByOther { // otherwise the other engine keeps writing, and a cached value would go stale
		p.sketch.unloaded.Store(unloaded)
	}
	return unloaded, nil
}

// loadSketch returns the stored sketch, or nil if there is none or it cannot be read. The log works without it.
func (p *Partition) loadSketch() []byte {
	stored, _ := p.b.meta.Sketch(p.id)
	p.sketch.checksum.Store(crc32.ChecksumIEEE(stored))
	return stored
}

// storeSketchIfDue stores the log's sketch, at most once per sketchInterval. It is called just before the recovery point is written,
// and may be called under the log's locks.
func (p *Partition) storeSketchIfDue() {
	f, now := p.handle.Load(), p.b.clock.millis()
	since := now - p.sketch.storedAt.Load()
	if f != nil && (since < 0 || since >= sketchInterval.Milliseconds()) {
		p.sketch.storedAt.Store(now)
		p.storeSketch(f)
	}
}

// storeSketch stores the sketch if it has changed. It ignores a failure of the store, which the next write reports.
func (p *Partition) storeSketch(f *LogHandle) {
	if p.b.o.ReadOnly || f.l.EndOffset() == 0 || p.t.Deleted() {
		return
	}
	sketch := f.l.Sketch()
	checksum := crc32.ChecksumIEEE(sketch)
	if checksum != p.sketch.checksum.Load() && p.b.meta.SetSketch(p.id, sketch) == nil {
		p.sketch.checksum.Store(checksum)
	}
}

// recountSketch corrects the log's sketch and stores it. Call it after a compaction or GC run has removed records.
func (c *cleaner) recountSketch(f *LogHandle) {
	f.l.RecountSketch(c.ctx)
	if err := c.b.beginCall(); err == nil {
		defer c.b.endCall()
		f.p.storeSketch(f)
	}
}
