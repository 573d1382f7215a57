package broker

import (
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/runnelmq/runnel/internal/queue/ledger"
)

// Processing jobs that have ids or due times makes the store grow before GC frees their records. So appends leave room for that growth
// in addition to Options.MinFree. A disk that such jobs have filled can then still be drained.

const (
	// storeBytesPerJob is about what such a job takes in the store's tables. Their compaction needs as much again.
	storeBytesPerJob = 128
	// maxJobsPerGC is about how many small jobs are finished before a segment can go.
	maxJobsPerGC = 600_000
	maxUntilGC   = 2 * maxJobsPerGC * storeBytesPerJob
	// storeRoom is the bytes that the store needs for itself, however large MinFree is.
	storeRoom = 16 << 20
)

// jobReserve lists the partitions that have jobs with ids or due times, as far as this process has seen them.
type jobReserve struct {
	mu         sync.Mutex // held to change partitions
	partitions atomic.Pointer[[]*Partition]
	nextGC     atomic.Int64 // when a full disk next wakes the cleaner, in ns
	added      atomic.Int64 // see AddToReserve
}

// NoteJobs says that the partition has records with an id or a due time.
func (p *Partition) NoteJobs() {
	if p.hasJobs.Load() || p.hasJobs.Swap(true) {
		return
	}
	r := &p.b.jobReserve
	r.mu.Lock()
	defer r.mu.Unlock()
	var all []*Partition
	if known := r.partitions.Load(); known != nil {
		all = slices.DeleteFunc(slices.Clone(*known), func(p *Partition) bool { return p.t.Deleted() })
	}
	r.partitions.Store(new(append(all, p)))
}

// reserve returns the bytes that appends leave free. It takes no lock.
func (b *Broker) reserve() int64 {
	partitions := b.jobReserve.partitions.Load()
	if b.o.MinFree <= 0 {
		return b.o.MinFree
	}
	least := b.o.MinFree + b.jobReserve.added.Load()
	if partitions == nil {
		return least
	}
	var collected, kept int64
	for _, p := range *partitions {
		f := p.handle.Load()
		if f == nil || p.t.Deleted() {
			continue
		}
		records, bytes := f.l.EstimateSize()
		untilGC := min(2*records*storeBytesPerJob, maxUntilGC)
		if p.t.DeletesFinished() {
			collected += untilGC + max(records*storeBytesPerJob-bytes, 0) // tiny records free less than their jobs take
		} else {
			kept += untilGC // most of its jobs are long finished
		}
	}
	return least + collected + min(kept, maxUntilGC)
}

// exhaustedBelow returns the number of free bytes below which the disk counts as ledger.SpaceExhausted.
func (b *Broker) exhaustedBelow() int64 { return min(b.o.MinFree/4, storeRoom) }

// hurryGC wakes the cleaner, at most once a second, for a reader that is using up the reserve.
func (b *Broker) hurryGC() {
	now := time.Now()
	if next := &b.jobReserve.nextGC; now.UnixNano() >= next.Load() {
		next.Store(now.Add(time.Second).UnixNano())
		b.cleaner.wake()
	}
}

// Space tells the queues how full the disk is. While the disk is full it also hurries GC.
func (h queueHost) Space() ledger.Space {
	b := h.b
	if b.o.MinFree <= 0 || b.o.ReadOnly {
		return ledger.SpaceAmple
	}
	free, _, err := b.o.FS.Free(b.o.Dir)
	if err != nil || free >= b.reserve() {
		return ledger.SpaceAmple
	}

	b.hurryGC()
	if free < b.exhaustedBelow() {
		b.cleaner.room.ask() // notes are refused now
		return ledger.SpaceExhausted
	}
	return ledger.SpaceInReserve
}
