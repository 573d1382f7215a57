package broker

import (
	"hash/crc32"
	"sync/atomic"
	"time"

	"github.com/runnelmq/runnel/log"
)

// digestInterval is the least time between two stores of a log's digest while it is open. After a crash, the times of
// the records of that long are guessed.
const digestInterval = time.Minute

// digestState keeps a log's digest over restarts, so that metrics need not open the log.
type digestState struct {
	resting  atomic.Pointer[log.Resting] // nil until it is asked for, and once the log is open
	storedAt atomic.Int64                // wall clock in ms; 0: not since the engine was opened
	checksum atomic.Uint32               // of the stored one
}

// logSummary is what an open and a resting log can both tell without reading a file.
type logSummary interface {
	EstimateBacklog(from, to int64) (records, oldest int64)
	BatchBytes() int64
	LastStableOffset() int64
}

// summary returns the log if it is open, and else what is stored about it. The caller has not called beginCall.
func (p *Partition) summary() (logSummary, error) {
	if f := p.handle.Load(); f != nil {
		return f.l, nil
	}
	if resting := p.digest.resting.Load(); resting != nil {
		return resting, nil
	}
	if err := p.b.beginCall(); err != nil {
		return nil, err
	}
	defer p.b.endCall()
	known, err := p.b.meta.Partition(p.id)
	if err != nil {
		return nil, err
	}
	resting, err := log.NewResting(p.b.o.FS, p.dir(), p.loadDigest(), known.LogStart, known.RecoveryPoint)
	if err != nil {
		return nil, err
	}
	if !p.b.lockedByOther { // whose writer goes on
		p.digest.resting.Store(resting)
	}
	return resting, nil
}

// loadDigest returns nil if there is none, or it cannot be read. The log does without it.
func (p *Partition) loadDigest() []byte {
	stored, _ := p.b.meta.Digest(p.id)
	p.digest.checksum.Store(crc32.ChecksumIEEE(stored))
	return stored
}

// storeDigestIfDue precedes a checkpoint. It may be called under the log's locks.
func (p *Partition) storeDigestIfDue() {
	f, now := p.handle.Load(), p.b.clock.millis()
	since := now - p.digest.storedAt.Load()
	if f != nil && (since < 0 || since >= digestInterval.Milliseconds()) {
		p.digest.storedAt.Store(now)
		p.storeDigest(f)
	}
}

// storeDigest stores the digest if it has changed. A failure of the store is left to the write that follows.
func (p *Partition) storeDigest(f *LogHandle) {
	if p.b.o.ReadOnly || f.l.EndOffset() == 0 || p.t.Deleted() {
		return
	}
	digest := f.l.Digest()
	checksum := crc32.ChecksumIEEE(digest)
	if checksum != p.digest.checksum.Load() && p.b.meta.SetDigest(p.id, digest) == nil {
		p.digest.checksum.Store(checksum)
	}
}

// recountDigest follows a compaction or a sweep that has removed records.
func (c *cleaner) recountDigest(f *LogHandle) {
	f.l.RecountDigest(c.ctx)
	if err := c.b.beginCall(); err == nil {
		defer c.b.endCall()
		f.p.storeDigest(f)
	}
}
