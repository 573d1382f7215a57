package cache

import (
	"sync"
	"sync/atomic"

	"github.com/cockroachdb/pebble/v2"

	"github.com/runnelmq/runnel/internal/storage/vfs"
)

const (
	// A share gets no smaller beyond so many shards, since tiny buffers and batches would cost more time than they save memory.
	maxShares = 64
	// maxSharedFiles is above maxOpenFiles, since shards have more and smaller files.
	maxSharedFiles = 2048
)

// Budget divides the memory of one processor among the shards of an instance. A nil Budget shares nothing. It is safe for concurrent use.
type Budget struct {
	shards atomic.Int32
	open   func(fsys vfs.FS, dir string, keep int64) (Cache, error) // a function, which hides pebble's types
}

// NewBudget returns a budget for a number of shards.
func NewBudget(shards int) *Budget {
	b := new(Budget)
	b.open = (&pool{budget: b, maxFiles: maxSharedFiles}).open
	b.Divide(shards)
	return b
}

// Divide sets the number of shards.
func (b *Budget) Divide(shards int) { b.shards.Store(int32(min(max(shards, 1), maxShares))) }

// Share returns one shard's part of what a whole processor may keep.
func (b *Budget) Share(whole int) int {
	if b == nil {
		return whole
	}
	return whole / int(b.shards.Load())
}

// Open is the function Open for a cache that lives within the budget.
func (b *Budget) Open(fsys vfs.FS, dir string, keep int64) (Cache, error) {
	if b == nil {
		return Open(fsys, dir, keep)
	}
	return b.open(fsys, dir, keep)
}

// pool has the open files and the blocks of some caches, for as long as one of them is open.
type pool struct {
	budget   *Budget
	maxFiles int
	mu       struct {
		sync.Mutex
		users  int
		files  *pebble.FileCache // with pebble's own, a failed Open would leak a goroutine
		blocks *pebble.Cache
	}
}

func (p *pool) acquire() (*pebble.FileCache, *pebble.Cache) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.mu.users == 0 {
		p.mu.files = pebble.NewFileCache(1, p.maxFiles)
		p.mu.blocks = pebble.NewCache(blockCacheBytes)
	}
	p.mu.users++
	return p.mu.files, p.mu.blocks
}

func (p *pool) release() {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.mu.users--
	if p.mu.users == 0 {
		p.mu.files.Unref()
		p.mu.blocks.Unref()
	}
}
