package vfs

import (
	"errors"
	"math/bits"
	"os"
	"time"
)

// A goroutine that waits in a page fault keeps its processor, and the next garbage collection then stops the whole program until the disk
// answers. A goroutine in a system call harms no other. So a window is returned from the mapping only once a system call has loaded its
// pages. That counts until the next sweep (disk_resident.go), since the kernel may evict them again.
//
// Bytes that have just been written are loaded too. A fault on them waits while write-back has locked their page, and the call costs about
// what the fault would.
const (
	pageShift = chunkShift - 6 // residency.loaded has 64 bits for a chunk, so it counts pages of 4 KiB
	// A load ends at a multiple of leastLoad, which a fault would map too. For a reader that goes in order, it ends with the chunk.
	leastLoad = 64 << 10

	// A load that takes longer than coldLoad has waited for the disk. The next chunksAhead are then requested, so that the disk does not
	// idle while they are needed one by one.
	coldLoad    = 100 * time.Microsecond
	chunksAhead = 4
)

// pagesOf returns the bits of the pages of a chunk that overlap the bytes [off, end), which must overlap the chunk.
func pagesOf(chunk int, off, end int64) uint64 {
	start := int64(chunk) << chunkShift
	first, last := max(off-start, 0)>>pageShift, min(end-start-1, chunkBytes-1)>>pageShift
	return ^uint64(0) << first & (^uint64(0) >> (63 - last))
}

// load makes sure that touching the bytes [off, end) will not wait for the disk, and reports whether it could.
func (r *residency) load(off, end int64) bool {
	r.file.fs.resident.use(r, off, end)
	for chunk := int(off >> chunkShift); int64(chunk)<<chunkShift < end && off < end; chunk++ {
		if missing := pagesOf(chunk, off, end) &^ r.loaded[chunk].Load(); missing != 0 {
			from := int64(chunk)<<chunkShift + int64(bits.TrailingZeros64(missing))<<pageShift
			if !r.loadChunk(chunk, from, end) {
				return false
			}
		}
	}
	return true
}

// loadChunk loads the pages of a chunk from one byte up to end at least.
func (r *residency) loadChunk(chunk int, from, end int64) bool {
	f := r.file
	if f.fs.cannotPopulate.Load() {
		return from >= max(f.synced.Load(), f.openedSize) && f.write // dirty pages are in memory
	}
	chunkEnd := int64(chunk+1) << chunkShift
	to := (end + leastLoad - 1) &^ (leastLoad - 1)
	isInOrder := r.isLoaded(from-1) && r.isLoaded(from-leastLoad)
	if isInOrder {
		to = chunkEnd
	}
	// Loading reserved space would fill the page cache with large folios of zeros, which make small writes dearer.
	to = min(to, max(end, f.written.Load()), chunkEnd, int64(len(r.data)))

	op, began := f.fs.watch.Begin(), time.Now()
	err := f.fs.populate(r.data[from&^int64(os.Getpagesize()-1) : to])
	if err == nil && isInOrder && time.Since(began) > coldLoad {
		for at := to; at < min(to+chunksAhead*chunkBytes, f.written.Load()); at += chunkBytes {
			requestRead(f.osf, at, min(chunkBytes, f.written.Load()-at))
		}
	}
	op.EndRead()
	if errors.Is(err, errors.ErrUnsupported) {
		f.fs.cannotPopulate.Store(true)
	}
	if err != nil {
		return false // a plain read names the cause
	}
	r.loaded[chunk].Or(pagesOf(chunk, from, to))
	return true
}

// isLoaded reports whether the byte at off has been loaded lately.
func (r *residency) isLoaded(off int64) bool {
	return off >= 0 && r.loaded[off>>chunkShift].Load()&pagesOf(int(off>>chunkShift), off, off+1) != 0
}

// noteRead records that a plain read has just brought the bytes [off, end) into the page cache.
func (r *residency) noteRead(off, end int64) {
	for chunk := int(off >> chunkShift); int64(chunk)<<chunkShift < end; chunk++ {
		r.loaded[chunk].Or(pagesOf(chunk, off, end))
	}
}

func (r *residency) forgetLoads() {
	for chunk := range r.loaded {
		r.loaded[chunk].Store(0)
	}
}
