package vfs

import (
	"math/bits"
	"time"
)

// Two kinds of writer fill the reserved blocks ahead of them with zeros. They do that themselves, through the page cache. O_DIRECT in the
// background would race with their records, and with the dirty folios that hold them.
//
// The first write to a reserved block changes the file's extents, which the sync must then write too. So a writer that syncs after small
// writes fills many blocks at once.
const (
	smallSync  = 32 << 10  // bytes up to which a sync gains more from zeros than they cost
	zerosAfter = 8         // small syncs in a row
	zerosAhead = 256 << 10 // bytes filled at once
	smallFolio = 32 << 10  // bytes of each such write

	// A writer that makes several writes between rare syncs does not wait for them, and gains nothing.
	rareSync   = 250 * time.Millisecond
	rareWrites = 8
)

// Linux caches a write in folios that are no larger than the write, and each folio costs its writer and every reader. So a writer in bulk
// creates one large folio before it writes into it.
const (
	leastFolio   = 128 << 10
	largestFolio = 2 << 20
	// A sync writes the zeros that are left over, so a folio has at most an eighth of the bytes between two syncs.
	foliosPerSync = 8
	// Each write visits all blocks of its folio, so a folio takes no more writes than this.
	writesPerFolio = 256
)

// zeros is never written, so it takes no memory.
var zeros [largestFolio]byte

// writePace is what a file's writer knows about its own traffic.
type writePace struct {
	syncs         uint32    // diskFile.syncs at the last write
	since         time.Time // when the writer saw that number first
	bytes, writes int64     // since the last sync
	before        int64     // bytes between the last two syncs
	small         int       // syncs in a row of at most smallSync bytes
	isRare        bool      // the last sync was
	blank         int64     // from here on the file has never been written
}

// count notes a write of n bytes, after so many syncs of the file.
func (w *writePace) count(n int64, syncs uint32) {
	if syncs != w.syncs {
		w.restart(syncs)
	}
	w.bytes += n
	w.writes++
}

// restart ends the interval between two syncs.
func (w *writePace) restart(syncs uint32) {
	w.small = min(w.small+1, zerosAfter)
	if w.bytes > smallSync {
		w.small = 0
	}
	now := time.Now()
	w.isRare = w.writes >= rareWrites && now.Sub(w.since) >= rareSync
	w.syncs, w.since = syncs, now
	w.before = w.bytes
	w.bytes, w.writes = 0, 0
}

// writeZerosAhead prepares the blocks of a write of n bytes that is about to go past all earlier ones.
func (f *diskFile) writeZerosAhead(n int64) {
	w := &f.pace
	folio := min(max(w.bytes, w.before)/foliosPerSync, n*writesPerFolio, largestFolio)
	switch {
	case f.kind.inPlace && w.small == zerosAfter && w.bytes <= smallSync && !w.isRare:
		f.fill((w.blank+zerosAhead)&^(smallFolio-1), smallFolio)
	case f.kind.hasLargeFolios && folio >= leastFolio && n < folio/2:
		folio = 1 << (bits.Len64(uint64(folio)) - 1)
		f.fill((w.blank+n+folio-1)&^(folio-1), folio)
	}
}

// fill writes zeros up to end, in pieces that end at multiples of size. It stays within the reserved space.
func (f *diskFile) fill(end, size int64) {
	w := &f.pace
	for end = min(end, f.reserved); w.blank < end; {
		n, err := f.writePlain(zeros[:min(size-w.blank%size, end-w.blank)], w.blank)
		if err != nil { // the bytes are zero either way, and the next write names the cause
			return
		}
		w.blank += int64(n)
	}
}
