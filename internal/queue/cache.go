package queue

import (
	"cmp"
	"slices"
	"sync"
	"time"

	"github.com/runnelmq/runnel/internal/batch"
)

// batchCache holds the decompressed batches of all queues of an engine, and evicts the least recently used. Its lock is a
// leaf, and guards partition.batches and the links of the batches. The rest of a batch belongs to its queue.
type batchCache struct {
	mu    sync.Mutex
	limit int // bytes
	bytes int
	ring  indexedBatch // its older is the latest batch, and its newer the next to go
}

// batchOverhead is about the memory that a cached batch takes besides its bytes.
const batchOverhead = 256

func (c *batchCache) init(limit int) {
	c.limit = limit
	c.ring.newer = &c.ring
	c.ring.older = &c.ring
}

// searchBatches returns the index of the partition's first batch that ends at or after an offset.
func (p *partition) searchBatches(offset int64) int {
	// Batches mostly come at the end, and are used at the front.
	switch n := len(p.batches); {
	case n == 0 || offset <= p.batches[0].last:
		return 0
	case offset > p.batches[n-1].last:
		return n
	}
	i, _ := slices.BinarySearchFunc(p.batches, offset, func(b *indexedBatch, offset int64) int {
		return cmp.Compare(b.last, offset)
	})
	return i
}

// get returns the batch that has an offset, and makes it the latest. It returns nil if there is none.
func (c *batchCache) get(p *partition, offset int64) *indexedBatch {
	c.mu.Lock()
	defer c.mu.Unlock()
	i := p.searchBatches(offset)
	if i == len(p.batches) || p.batches[i].BaseOffset() > offset {
		return nil
	}
	b := p.batches[i]
	if !b.has(offset) {
		c.evict(b)
		return nil
	}
	b.unlink()
	c.link(b)
	b.wasCached = true
	return b
}

// add keeps b whatever its size, and evicts the batches that no longer fit.
func (c *batchCache) add(b *indexedBatch) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if b.newer != nil {
		return
	}
	p := b.partition
	i := p.searchBatches(b.BaseOffset())
	if i < len(p.batches) && p.batches[i].BaseOffset() <= b.LastOffset() {
		return // compaction has replaced it, and the queue is about to learn of that
	}
	p.batches = slices.Insert(p.batches, i, b)
	c.link(b)
	c.bytes += len(b.Batch) + batchOverhead
	for c.bytes > c.limit && c.ring.newer != b {
		c.evict(c.ring.newer)
	}
}

// remove forgets b, if the cache has it.
func (c *batchCache) remove(b *indexedBatch) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if b.newer != nil {
		c.evict(b)
	}
}

// drop forgets all batches of a partition.
func (c *batchCache) drop(p *partition) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for len(p.batches) > 0 {
		c.evict(p.batches[0])
	}
	p.batches = nil
}

// isCrowded reports whether a batch that is left alone may be evicted before its next use.
func (c *batchCache) isCrowded() bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.bytes > c.limit/4*3
}

func (c *batchCache) evict(b *indexedBatch) {
	p := b.partition
	if i := p.searchBatches(b.last); i == 0 {
		p.batches[0] = nil
		p.batches = p.batches[1:]
	} else {
		p.batches = slices.Delete(p.batches, i, i+1)
	}
	b.unlink()
	c.bytes -= len(b.Batch) + batchOverhead
}

func (c *batchCache) link(b *indexedBatch) {
	b.newer = &c.ring
	b.older = c.ring.older
	b.older.newer = b
	c.ring.older = b
}

func (b *indexedBatch) unlink() {
	b.older.newer = b.newer
	b.newer.older = b.older
	b.newer = nil
	b.older = nil
}

const (
	// idleAfter is how long a queue keeps its caches after it has last read or changed a job.
	idleAfter = 250 * time.Millisecond
	// idleYoungKeys is what an idle topic may keep young. Less is not worth a commit.
	idleYoungKeys = 256
)

// armIdleTimer has the caches dropped once the queue is idle.
func (q *Queue) armIdleTimer() {
	if !q.idleTimerIsSet && q.uses != q.usesAtIdleTimer && q.stopped == nil {
		q.idleTimerIsSet = true
		q.usesAtIdleTimer = q.uses
		q.clock.schedule(&q.idleTimer, idleAfter)
	}
}

// dropCachesIfIdle runs on the idle timer.
func (q *Queue) dropCachesIfIdle() {
	q.mu.Lock()
	defer q.unlock()
	q.idleTimerIsSet = false
	if q.uses != q.usesAtIdleTimer || q.stopped != nil {
		return
	}

	q.decompressor = batch.Decompressor{IsTrusting: true}
	q.filter = batch.Filter{}
	for _, t := range q.topics {
		for _, p := range t.partitions {
			if p.table != nil {
				p.dropBatches()
				p.table.DropCaches()
			}
		}
		if t.jobs == nil {
			continue
		}
		t.jobs.DropCaches()
		if t.jobs.YoungKeys() > idleYoungKeys && !q.readOnly && t.jobs.RequestCheckpoint() {
			q.markUnsaved(t)
			q.commitWithin(0)
			q.uses++ // the checkpoint fills the heads again
		}
	}
}
