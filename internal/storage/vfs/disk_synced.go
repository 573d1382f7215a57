package vfs

import "time"

// A store into a mapping dirties the whole folio around it, which may be 2 MiB, and the next sync writes all of that.
// A pwrite dirties only its own blocks, but takes a system call. So a file that is synced often is written with pwrite,
// and one that takes bulk writes through its mapping.
//
// The first write to a reserved block also changes the file's extents, which the sync must then write too. So the
// blocks ahead of small synced writes are filled with zeros, many at once. The writer does that itself, through the
// page cache. O_DIRECT in the background would race with its records, and with the dirty folios that hold them.
const (
	// From this many bytes or writes between two syncs, the system calls cost more than the folios.
	bulkBytes  = 4 << 20
	bulkWrites = 2048
	// A writer that adds this many bytes while a sync runs does not wait for syncs, and counts as a bulk writer too.
	bulkOverlap = 128 << 10
	// A writer that makes several writes between rare syncs also counts as one: it may be spreading its records over many files.
	rareSync   = 250 * time.Millisecond
	rareWrites = 8
	// The helper of disk_ahead.go cannot prepare the pages of more files than fewWriters. From largeWrite bytes on, one system call then
	// costs less than the page faults of a store.
	fewWriters = 256
	largeWrite = 1 << 10

	smallSync  = 32 << 10  // bytes up to which a sync gains more from zeros than they cost
	zerosAfter = 8         // small syncs in a row
	zerosAhead = 256 << 10 // bytes filled at once
)

// zeros is never written. Its size bounds the folios that writing it creates.
var zeros [32 << 10]byte

// writePace is what a file's writer knows about its own traffic.
type writePace struct {
	syncs         uint32    // diskFile.syncs at the last write
	since         time.Time // when the writer saw that number first
	bytes, writes int64     // since the last sync
	overlap       int64     // the part of bytes that was written while a sync ran
	before        int64     // bytes between the last two syncs
	small         int       // syncs in a row of at most smallSync bytes
	synced        bool      // the file is synced often, and is not written in bulk
	blank         int64     // from here on the file has never been written
}

func (w *writePace) bulk() bool {
	return w.bytes >= bulkBytes || w.writes >= bulkWrites || w.overlap >= bulkOverlap
}

// recent returns the bytes that the file gets between two syncs.
func (w *writePace) recent() int64 { return max(w.bytes, w.before) }

// count notes a write of n bytes that ends at end.
func (w *writePace) count(n, end int64, syncing bool) {
	if syncing {
		w.overlap += n
	}
	w.bytes += n
	w.writes++
	w.blank = max(w.blank, end)
	if w.synced && w.bulk() {
		w.synced = false
	}
}

// restart ends the interval between two syncs.
func (w *writePace) restart(syncs uint32) {
	w.small = min(w.small+1, zerosAfter)
	if w.bytes > smallSync {
		w.small = 0
	}
	now := time.Now()
	rare := w.writes >= rareWrites && now.Sub(w.since) >= rareSync
	w.synced, w.since = w.writes > 0 && !w.bulk() && !rare, now
	w.syncs = syncs
	w.before = w.bytes
	w.bytes = 0
	w.writes = 0
	w.overlap = 0
}

func (d *disk) hasManyWriters() bool { return d.writers.Load() > fewWriters }

// isOneOfMany reports whether the disk has many writers, and this file gets fewer than so many bytes between two syncs.
func (f *diskFile) isOneOfMany(bytes int64) bool {
	return f.pace.recent() < bytes && f.fs.hasManyWriters()
}

// writeSynced writes to a file that is synced often. It uses pwrite, and fills the blocks ahead of small writes with zeros.
func (f *diskFile) writeSynced(p []byte, off int64) (int, error) {
	w := &f.pace
	write := f.pwrite
	if w.writes == 1 {
		write = f.writeChecked
	}
	n, err := write(p, off)
	if err != nil || !f.inPlace || w.small < zerosAfter || w.bytes > smallSync || off+int64(n) < w.blank {
		return n, err
	}
	const size = int64(len(zeros))
	for to := min((w.blank+zerosAhead)&^(size-1), f.reserved); w.blank < to; {
		k, err := f.osf.WriteAt(zeros[:min(size-w.blank%size, to-w.blank)], w.blank)
		if err != nil { // the bytes are zero either way
			f.inPlace = false
			break
		}
		w.blank += int64(k)
	}
	return n, nil
}
