package vfs

import (
	"os"
	"runtime"
	"sync"
	"sync/atomic"
)

// The first store to a page causes a page fault, which costs as much as encoding the records in that page. One helper goroutine
// per disk populates pages ahead of the writers, so that it takes the faults and they do not.
//
// The helper must not populate too many: a populated page is dirty, and the next sync writes it, used or not. So the window ahead
// of a writer is an eighth of what it writes between two syncs.
const (
	minWindow = 256 << 10
	maxWindow = 16 << 20
	// most that one call populates: Close, Truncate and other goroutines on the same processor may have to wait for it
	aheadStep  = 512 << 10
	aheadAfter = 16 << 10 // a file that never gets this far is not worth it
	aheadQueue = 64
)

// aheadState is what a file's writer and the helper tell each other.
type aheadState struct {
	pos    atomic.Int64 // where the helper begins; earlier pages are left to the writer
	target atomic.Int64 // up to where the writer wants pages populated
	done   atomic.Int64 // up to where pages are populated
	queued atomic.Bool
	off    atomic.Bool // populating this file failed
}

// window returns how far ahead of the writer pages are populated.
func (w *writePace) window() int64 { return min(max(w.recent()/8, minWindow), maxWindow) }

// repopulate makes the helper populate the pages ahead again, after a sync has made all pages read-only. It does so only for a
// bulk writer: for a slow writer it would only enlarge the next sync. The writer calls it at its first write after a sync.
func (f *diskFile) repopulate(end int64) {
	if f.pace.window() > minWindow {
		f.next = 0
		f.ahead.done.Store(min(f.ahead.done.Load(), end))
	}
}

// requestAhead moves the target and wakes the helper.
func (f *diskFile) requestAhead(end int64) {
	a := &f.ahead
	from := end
	done := a.done.Load()
	window := f.pace.window()
	if done < end {
		from += min(window/4, aheadStep) // the writer has overtaken the helper, so keep the helper out of its way
	}
	target := min(end+window, f.high)
	f.next = end + max(window/4, minWindow/2)
	if f.starved = target == f.high; f.starved {
		f.next = f.high // there is nothing more to ask for until setHigh
	}
	a.pos.Store(from)
	a.target.Store(target)
	f.fs.ahead.kick(f)
}

// minUnpopulate is the least number of written bytes that are worth removing from the writer's mapping before a sync.
const minUnpopulate = 256 << 10

// unpopulateWritten takes the pages that the writer has left behind out of its mapping, in one step, before they are
// synced. A sync makes every page that is mapped for writing read-only, and interrupts the writer's processor for each:
// appends that run during a sync of 64 MiB took 6 µs for every page of it. The pages stay dirty in the page cache; one
// that is stored to again is mapped again.
func (f *diskFile) unpopulateWritten() {
	f.mu.Lock()
	defer f.mu.Unlock()
	m := f.writer.Load()
	to := f.ahead.pos.Load() &^ (f.fs.ahead.page - 1)
	if m == nil || to-f.mu.kept < minUnpopulate || to > int64(len(m.data)) {
		return
	}
	unpopulate(m.data[f.mu.kept:to])
	f.mu.kept = to
}

// clamp lowers all positions to size, for a Truncate. f.mu is held.
func (a *aheadState) clamp(size int64) {
	a.target.Store(min(a.target.Load(), size))
	a.done.Store(min(a.done.Load(), size))
	a.pos.Store(min(a.pos.Load(), size))
}

// populateStep does the helper's next piece of work on f and reports whether there is more.
func (f *diskFile) populateStep() (more bool) {
	a := &f.ahead
	a.queued.Store(false) // before target is read: a later move of target queues f again
	f.mu.Lock()
	defer f.mu.Unlock()
	m := f.writer.Load()
	if m == nil || a.off.Load() {
		return false
	}
	target := a.target.Load()
	from := max(a.done.Load(), a.pos.Load()) &^ (f.fs.ahead.page - 1)
	to := min(from+aheadStep, target, int64(len(m.data)))
	if from >= to {
		a.done.Store(max(a.done.Load(), target))
		return false
	}
	if err := populate(m.data[from:to]); err != nil {
		a.off.Store(true)
		if isNoPopulate(err) {
			f.fs.ahead.off.Store(true)
		}
		return false
	}
	a.done.Store(to)
	return to < target
}

// faultAhead is the helper: one goroutine, started by the first file that asks, ended by stop.
type faultAhead struct {
	queue chan *diskFile
	quit  chan struct{}
	off   atomic.Bool // the kernel cannot do it
	page  int64       // its page size
	mu    struct {
		sync.Mutex
		running, stopped bool
	}
	wg sync.WaitGroup
}

func (h *faultAhead) init() {
	h.queue = make(chan *diskFile, aheadQueue)
	h.quit = make(chan struct{})
	h.off.Store(!canPopulate)
	h.page = int64(os.Getpagesize())
}

// kick asks for work on f, without waiting. A full queue drops the request: the writer then takes its faults itself.
func (h *faultAhead) kick(f *diskFile) {
	if h.off.Load() || f.ahead.off.Load() || f.ahead.queued.Swap(true) || !h.start() {
		return
	}
	select {
	case h.queue <- f:
	default:
		f.ahead.queued.Store(false)
	}
}

func (h *faultAhead) start() bool {
	h.mu.Lock()
	defer h.mu.Unlock()
	if !h.mu.running && !h.mu.stopped {
		h.mu.running = true
		h.wg.Add(1)
		go h.run()
	}
	return !h.mu.stopped
}

func (h *faultAhead) stop() {
	h.mu.Lock()
	if !h.mu.stopped {
		h.mu.stopped = true
		close(h.quit)
	}
	h.mu.Unlock()
	h.wg.Wait()
}

// run takes the files in turn, a step of each.
func (h *faultAhead) run() {
	defer h.wg.Done()
	var turn []*diskFile
	for {
		if len(turn) == 0 {
			select {
			case f := <-h.queue:
				turn = append(turn, f)
			case <-h.quit:
				return
			}
		}
		select {
		case f := <-h.queue:
			turn = append(turn, f)
			continue
		case <-h.quit:
			return
		default:
		}
		f := turn[0]
		turn = append(turn[:0], turn[1:]...)
		if f.populateStep() {
			turn = append(turn, f)
		}
		runtime.Gosched() // the writer may wait for this processor
	}
}
