package broker

import (
	"context"
	"maps"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/runnelmq/runnel/internal/base/chans"
	"github.com/runnelmq/runnel/internal/base/wheel"
)

// flusher syncs appends that no caller waits for: SyncInterval after the first one, or when a partition has SyncBytes
// unsynced. It is one goroutine, which sleeps on kick while everything is synced. It also closes files that other
// engines of the process need, because that may take a sync.
//
// Partitions that use the journal are durable already, and there may be hundreds of them. Syncing their own files is postponed until
// the journal needs the space, or for maxSyncDelay at most.
type flusher struct {
	b     *Broker
	timer wheel.Timer
	kick  chan struct{} // capacity 1
	quit  chan struct{}
	done  chan struct{}
	mu    struct {
		sync.Mutex
		queue []*Partition
	}
	postponed struct {
		partitions map[*Partition]struct{} // only run uses it
		timer      wheel.Timer
		due        atomic.Bool
	}
	trim  fileCheck // closes files beyond the engine's share
	sweep fileCheck // closes the unused files of a read-only engine
}

// fileCheck is a timer that makes the flusher look at the open files.
type fileCheck struct {
	timer     wheel.Timer
	scheduled atomic.Bool   // the flusher clears it after the check
	due       chan struct{} // capacity 1; scheduled keeps it from blocking
}

func (c *fileCheck) init() {
	c.due = make(chan struct{}, 1)
	c.timer.Init(func() { c.due <- struct{}{} })
}

// schedule sets the timer, unless a check is scheduled already.
func (c *fileCheck) schedule(w *wheel.Wheel, after time.Duration) {
	if c.scheduled.CompareAndSwap(false, true) {
		w.Schedule(&c.timer, after)
	}
}

// maxSyncDelay is how long the sync of a partition is postponed at most. It bounds what Open has to write back.
const maxSyncDelay = 10 * time.Second

// trimInterval is how often an engine with many open files checks whether its share of the process's files has shrunk.
const trimInterval = time.Second

// sweepInterval is how often a read-only engine closes the segments that it has not used since the last time. The writer may delete any
// of them, and the disk gets the space back only when the file is closed.
const sweepInterval = 10 * time.Second

// scheduleFileChecks schedules the checks that the open files need.
func (f *flusher) scheduleFileChecks() {
	if f.b.fileShare.Large() {
		f.trim.schedule(f.b.wheel, trimInterval)
	}
	if f.b.o.ReadOnly && f.b.files.Count() > 0 {
		f.sweep.schedule(f.b.wheel, sweepInterval)
	}
}

func (f *flusher) start(b *Broker) {
	f.b = b
	f.kick = make(chan struct{}, 1)
	f.quit = make(chan struct{})
	f.done = make(chan struct{})
	f.timer.Init(f.wake)
	f.postponed.partitions = map[*Partition]struct{}{}
	f.postponed.timer.Init(f.freeJournal)
	f.trim.init()
	f.sweep.init()
	go f.run()
}

// stop ends the goroutine; the partitions that are queued are flushed by Close.
func (f *flusher) stop() {
	if f.quit == nil {
		return
	}
	close(f.quit)
	<-f.done
	f.quit = nil
}

// wake starts a round at once.
func (f *flusher) wake() { chans.Signal(f.kick) }

// freeJournal starts a round at once that includes the postponed partitions.
func (f *flusher) freeJournal() {
	f.postponed.due.Store(true)
	f.wake()
}

// enqueue queues a partition that has been appended to; urgent does not wait for the interval.
func (f *flusher) enqueue(p *Partition, urgent bool) {
	if p.queued.CompareAndSwap(false, true) {
		f.mu.Lock()
		f.mu.queue = append(f.mu.queue, p)
		first := len(f.mu.queue) == 1
		f.mu.Unlock()
		if first {
			f.b.wheel.Schedule(&f.timer, f.b.o.SyncInterval)
		}
	}
	if urgent {
		f.wake()
	}
}

func (f *flusher) run() {
	defer close(f.done)
	for {
		select {
		case <-f.quit:
			return
		case <-f.trim.due:
			f.b.fileShare.CheckHost()
			f.b.files.Trim()
			f.trim.scheduled.Store(false)
			f.scheduleFileChecks()
			continue
		case <-f.sweep.due:
			f.b.files.CloseUnused()
			f.sweep.scheduled.Store(false)
			f.scheduleFileChecks()
			continue
		case <-f.kick:
		}
		f.mu.Lock()
		queue := f.mu.queue
		f.mu.queue = nil
		f.mu.Unlock()
		if f.postponed.due.Swap(false) {
			queue = f.withPostponed(queue)
		} else {
			queue = f.postponeJournalled(queue)
		}
		f.flushAll(queue)
	}
}

// withPostponed returns queue with the postponed partitions added, and empties the set of postponed partitions.
func (f *flusher) withPostponed(queue []*Partition) []*Partition {
	f.b.wheel.Cancel(&f.postponed.timer)
	for _, p := range queue {
		delete(f.postponed.partitions, p)
	}
	queue = slices.AppendSeq(queue, maps.Keys(f.postponed.partitions))
	clear(f.postponed.partitions)
	return queue
}

// postponeJournalled makes the partitions in queue that use the journal durable with one sync of the journal, and postpones the syncs
// of their own files. It returns the other partitions.
func (f *flusher) postponeJournalled(queue []*Partition) (others []*Partition) {
	ends := map[*LogHandle]int64{}
	for _, p := range queue {
		handle := p.handle.Load()
		if handle == nil || !handle.l.Journalled() {
			others = append(others, p)
			continue
		}
		p.queued.Store(false) // appends from here on queue the partition again
		end := handle.EndOffset()
		if !handle.Stage(end) {
			others = append(others, p)
			continue
		}
		p.unsynced.Store(0)
		ends[handle] = end
		if len(f.postponed.partitions) == 0 {
			f.b.wheel.Schedule(&f.postponed.timer, maxSyncDelay)
		}
		f.postponed.partitions[p] = struct{}{}
	}
	for handle, end := range ends {
		_ = handle.WaitDurable(context.Background(), end) // an error has taken the partition offline
	}
	return others
}

// flushAll flushes partitions.
func (f *flusher) flushAll(queue []*Partition) {
	var moved atomic.Bool // some recovery point has moved
	forEachParallel(queue, maxSyncs, func(p *Partition) {
		// Appends from here on queue the partition again.
		p.sustained.Store(p.unsynced.Swap(0) >= f.b.o.SyncBytes)
		p.queued.Store(false)
		if f.flush(p) {
			moved.Store(true)
		}
	})
	if moved.Load() {
		f.b.saveLatestClock()
	}
	// One sync covers all recovery points of the round. Unsynced, they would stay in the store's buffer and be lost with
	// the process, and recovery would reread data that has long been durable.
	if moved.Load() || f.b.meta.Journalled() {
		if err := f.b.meta.SyncOwnFile(); err != nil {
			f.b.o.Logger.Warn("cannot sync recovery points", "error", err)
		}
	}
	if f.b.journal != nil {
		f.b.journal.Tidy()
	}
}

// flush makes a partition durable and moves its checkpoints, and reports whether it succeeded. It returns no error, because an error
// has either taken the partition offline or will show at the next append.
func (f *flusher) flush(p *Partition) bool {
	handle := p.handle.Load()
	if handle == nil || p.t.Deleted() {
		return false
	}
	if handle.injectSyncFault(context.Background(), handle.EndOffset()) != nil {
		return false
	}
	states := p.named.snapshot(handle)
	err := handle.l.Flush(context.Background())
	if p.awaitsFirstSync.Load() && handle.l.DurableEndKnown() { // even if a checkpoint or an index has failed since
		p.onSynced()
	}
	if err != nil {
		if !p.t.Deleted() {
			f.b.o.Logger.Warn("background sync failed", "partition", p.tp, "error", err)
		}
		return false
	}
	if err := p.saveNamed(states); err != nil {
		f.b.o.Logger.Warn("cannot save checkpoints of named producers", "partition", p.tp, "error", err)
	}
	p.expireProducers(handle)
	return true
}
