package records

import (
	"cmp"
	"slices"
	"sync"
)

// Cache holds the decompressed batches of all queues of an engine, and evicts the least recently used. Its lock is a
// leaf, and guards Partition.batches and the links of the batches. The rest of a batch belongs to its queue.
type Cache struct {
	mu    sync.Mutex
	limit int // bytes
	bytes int
	ring  Batch // the list's sentinel; ring.older is the latest batch, and ring.newer the next to be evicted
}

// batchOverhead is about the memory that a cached batch takes besides its bytes.
const batchOverhead = 256

// NewCache returns a cache that may hold limit bytes.
func NewCache(limit int) *Cache {
	c := &Cache{limit: limit}
	c.ring.newer = &c.ring
	c.ring.older = &c.ring
	return c
}

// Limit returns the bytes that the cache may hold.
func (c *Cache) Limit() int {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.limit
}

// SetLimit changes how many bytes the cache may hold. It takes effect when the next batch is added.
func (c *Cache) SetLimit(limit int) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.limit = limit
}

// Bytes returns about the memory that the batches take.
func (c *Cache) Bytes() int {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.bytes
}

// IsCrowded reports whether a batch that is left alone may be evicted before its next use.
func (c *Cache) IsCrowded() bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.bytes > c.limit/4*3
}

// searchBatches returns the index of the partition's first batch that ends at or after an offset.
func (p *Partition) searchBatches(offset int64) int {
	// Batches mostly come at the end, and are used at the front.
	switch n := len(p.batches); {
	case n == 0 || offset <= p.batches[0].last:
		return 0
	case offset > p.batches[n-1].last:
		return n
	}
	i, _ := slices.BinarySearchFunc(p.batches, offset, func(b *Batch, offset int64) int {
		return cmp.Compare(b.last, offset)
	})
	return i
}

// get returns the batch that has an offset, and makes it the latest. It returns nil if there is none.
func (c *Cache) get(p *Partition, offset int64) *Batch {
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
func (c *Cache) add(b *Batch) {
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
func (c *Cache) remove(b *Batch) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if b.newer != nil {
		c.evict(b)
	}
}

// drop forgets all batches of a partition.
func (c *Cache) drop(p *Partition) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for len(p.batches) > 0 {
		c.evict(p.batches[0])
	}
	p.batches = nil
}

func (c *Cache) evict(b *Batch) {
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

func (c *Cache) link(b *Batch) {
	b.newer = &c.ring
	b.older = c.ring.older
	b.older.newer = b
	c.ring.older = b
}

func (b *Batch) unlink() {
	b.older.newer = b.newer
	b.newer.older = b.older
	b.newer = nil
	b.older = nil
}
