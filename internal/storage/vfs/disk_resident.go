package vfs

import (
	"slices"
	"sync"
	"sync/atomic"
	"time"
)

// A page that a reader has touched stays in its mapping, and counts as memory of the process, until it is dropped from there. It
// then stays in the page cache, and the next touch maps it again. So dropping is always safe, even under a window that is in use,
// and costs only a fault if it comes too early. Pages are dropped in chunks, in two cases:
//
//   - A reader that reads in order has released the chunk. The chunk waits in a queue first, so that readers close behind the
//     first one take no fault.
//   - No window of the chunk has been taken for a whole sweepInterval. This covers all other readers, and lets a busy random
//     reader keep its pages.
const (
	chunkShift = 18
	chunkBytes = 1 << chunkShift // 256 KiB
	// droppedAtOnce is how many released chunks are dropped together. At most twice as many wait.
	droppedAtOnce = 64
	sweepInterval = time.Second
	// chunksPerFolio make 2 MiB. That is the largest unit (folio) of Linux's page cache with pages of 4 KiB, and so the most that one
	// fault maps.
	chunksPerFolio = 8
)

// chunkSet is a set of the chunks of one mapping.
type chunkSet []atomic.Uint64

func (s chunkSet) has(chunk int) bool { return s[chunk/64].Load()&(1<<(chunk%64)) != 0 }
func (s chunkSet) add(chunk int)      { s[chunk/64].Or(1 << (chunk % 64)) }
func (s chunkSet) remove(chunk int)   { s[chunk/64].And(^(1 << (chunk % 64))) }

// residency says which chunks of a mapping may have pages in it. Its sets change only under residentPages.mu.
type residency struct {
	file *diskFile
	data []byte

	used   chunkSet // a window has been taken since the last sweep, and the chunk has not been dropped since
	aging  chunkSet // the next sweep drops it, unless it is used
	queued chunkSet // it is in residentPages.mu.released

	// loaded has a bit for each page of a used chunk that has been loaded since the chunk became used; see disk_load.go. It needs no lock.
	loaded []atomic.Uint64
}

func newResidency(f *diskFile, data []byte) *residency {
	words := len(data)>>chunkShift/64 + 1
	return &residency{
		file: f, data: data, used: make(chunkSet, words), aging: make(chunkSet, words), queued: make(chunkSet, words),
		loaded: make([]atomic.Uint64, len(data)>>chunkShift+1),
	}
}

// chunkRange is the chunks [from, to) of a mapping.
type chunkRange struct {
	of       *residency
	from, to int
}

// residentPages drops the pages of one disk's mappings that readers no longer need. Its timer runs only while there are some.
type residentPages struct {
	dropPages func([]byte) error // tests replace it
	mu        struct {
		sync.Mutex                         // no other lock is taken under it
		mappings   map[*residency]struct{} // those with used or aging chunks
		released   []chunkRange            // single chunks, oldest first
		isSweepDue bool
	}
}

func (p *residentPages) init() {
	p.dropPages = dropPages
	p.mu.mappings = map[*residency]struct{}{}
}

// use notes a window of the bytes [off, end). It takes the lock only for a chunk's first window since the last sweep.
func (p *residentPages) use(r *residency, off, end int64) {
	for chunk := int(off >> chunkShift); int64(chunk)<<chunkShift < end; chunk++ {
		if !r.used.has(chunk) {
			p.useChunk(r, chunk)
		}
	}
}

func (p *residentPages) useChunk(r *residency, chunk int) {
	p.mu.Lock()
	defer p.mu.Unlock()
	r.loaded[chunk].Store(0)
	r.used.add(chunk)
	p.mu.mappings[r] = struct{}{}
	p.scheduleSweep()
}

// scheduleSweep sets the sweep's timer if one is needed. mu is held. The timer is never stopped: it may belong to a
// testing/synctest bubble, and stopping it from outside would be fatal. A late sweep does no harm, since it skips closed files.
func (p *residentPages) scheduleSweep() {
	if !p.mu.isSweepDue && len(p.mu.mappings) > 0 {
		p.mu.isSweepDue = true
		time.AfterFunc(sweepInterval, p.sweep)
	}
}

// Release queues the chunks that end within [off, end) to be dropped. If end reaches the end of the file, it queues the last chunk too.
func (f *diskFile) Release(off, end int64) {
	if end >= f.size.Load() {
		end += 1<<chunkShift - 1
	}
	for m := f.reader.Load(); m != nil; m = m.outgrown {
		r := m.residency
		for chunk := int(off >> chunkShift); chunk < int(end>>chunkShift) && chunk<<chunkShift < len(r.data); chunk++ {
			if r.used.has(chunk) && !r.queued.has(chunk) {
				f.fs.resident.release(r, chunk)
			}
		}
	}
}

// release queues a chunk. A short-lived goroutine drops the chunks that this pushes out of the queue, so that the reader does not
// wait for the kernel.
func (p *residentPages) release(r *residency, chunk int) {
	if oldest := p.enqueue(r, chunk); len(oldest) > 0 {
		go p.drop(oldest)
	}
}

// enqueue adds a chunk to the released ones. If there are too many now, it returns the oldest, with neighbours joined.
func (p *residentPages) enqueue(r *residency, chunk int) (oldest []chunkRange) {
	p.mu.Lock()
	defer p.mu.Unlock()
	r.queued.add(chunk)
	p.mu.released = append(p.mu.released, chunkRange{r, chunk, chunk + 1})
	if len(p.mu.released) < 2*droppedAtOnce {
		return nil
	}
	for _, c := range p.mu.released[:droppedAtOnce] {
		c.of.queued.remove(c.from)
		if c.of.used.has(c.from) {
			c.of.used.remove(c.from)
			c.of.aging.add(c.from) // a window that is still in use may map it again
		}
		if i := slices.IndexFunc(oldest, func(o chunkRange) bool { return o.of == c.of && o.to == c.from }); i >= 0 {
			oldest[i].to = c.to
			continue
		}
		c.from -= c.from % chunksPerFolio // a fault in this chunk may have mapped earlier ones again
		oldest = append(oldest, c)
	}
	p.mu.released = slices.Delete(p.mu.released, 0, droppedAtOnce)
	return oldest
}

// sweep drops the chunks that have not been used since the last sweep.
func (p *residentPages) sweep() {
	var idle []chunkRange
	p.mu.Lock()
	for r := range p.mu.mappings {
		hasIdle, hasUsed := r.age()
		if hasIdle {
			idle = r.appendUnused(idle)
		}
		if !hasUsed {
			delete(p.mu.mappings, r)
		}
	}
	p.mu.isSweepDue = false
	p.scheduleSweep()
	p.mu.Unlock()
	p.drop(idle)
}

// age marks the used chunks as aging, and clears the set of used chunks. It reports whether a chunk that was aging has not been
// used since, and whether any chunk was used.
func (r *residency) age() (hasIdle, hasUsed bool) {
	for i := range r.used {
		used := r.used[i].Swap(0)
		aging := r.aging[i].Swap(used)
		hasIdle = hasIdle || aging&^used != 0
		hasUsed = hasUsed || used != 0
	}
	return hasIdle, hasUsed
}

// appendUnused appends all ranges between the aging chunks. That includes chunks without any window, since a fault also maps the
// pages around a window.
func (r *residency) appendUnused(ranges []chunkRange) []chunkRange {
	chunks := (len(r.data)-1)>>chunkShift + 1
	from := 0
	for chunk := 0; chunk <= chunks; chunk++ {
		if chunk < chunks && !r.aging.has(chunk) {
			continue
		}
		if from < chunk {
			ranges = append(ranges, chunkRange{r, from, chunk})
		}
		from = chunk + 1
	}
	return ranges
}

// drop takes the ranges out of their mappings. A failure only costs memory.
func (p *residentPages) drop(ranges []chunkRange) {
	for _, c := range ranges {
		f := c.of.file
		f.unmapping.RLock()
		if !f.isUnmapped {
			_ = p.dropPages(c.of.data[c.from<<chunkShift : min(c.to<<chunkShift, len(c.of.data))])
		}
		f.unmapping.RUnlock()
	}
}
