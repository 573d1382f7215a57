// Package cache keeps a copy of a processor's state in pebble, on a disk or in memory.
//
// The cache has no write-ahead log. After a crash it is as it was after some earlier call of Apply, and the state topic has the rest.
// The first error of any kind ends a cache, and its owner then opens it again or removes it. No error ends the process.
package cache

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"sync"
	"sync/atomic"
	"time"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/bloom"

	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/storage/guard"
	"github.com/runnelmq/runnel/internal/storage/meta"
	"github.com/runnelmq/runnel/internal/storage/vfs"
)

var (
	// ErrEnded is matched by every error of a cache that has been opened.
	ErrEnded = errors.New("the cache of the state is not usable")
	// ErrDamaged means that the cache's files cannot be read, so they should be removed.
	ErrDamaged = fmt.Errorf("%w: it is damaged", ErrEnded)
	// ErrUnreadable means that a read has failed in a way that may pass.
	ErrUnreadable = fmt.Errorf("%w: it cannot be read", ErrEnded)

	errClosed = fmt.Errorf("%w: it is closed", ErrEnded)
)

// Reader reads keys. The results are the caller's own.
type Reader interface {
	// Get returns nil if the key has no value. An empty value is not nil.
	Get(key string) ([]byte, error)
	// Scan returns the first pairs of a span, up to limit, and the rest of the span. The caller continues until the rest is empty.
	Scan(s Span, limit int) (pairs []Pair, rest Span, err error)
}

// Snapshot reads one instant. It holds up neither Apply nor the cache's Close. It is for one goroutine at a time.
type Snapshot interface {
	Reader
	Close()
}

// Cache is safe for concurrent use, but only one goroutine at a time may call Apply.
//
// It is an interface to keep pebble's generic types from the packages above, each of which would compile them again.
type Cache interface {
	Reader
	// Apply makes all changes at once, in their order. It is fastest if they are sorted.
	Apply(changes []Pair) error
	Snapshot() (Snapshot, error)
	// Flush writes what is only in memory.
	Flush() error
	// CopyTo makes a copy in a new directory of the same file system. The two share their tables where hard links work.
	CopyTo(dir string) error
	// Purge returns when no file has a value that was replaced or deleted before the call. It waits for older snapshots.
	Purge() error
	// Context ends when the cache has failed or is closed. Its cause matches ErrEnded.
	Context() context.Context
	// Close writes what is only in memory, as far as it can.
	Close()
}

const (
	// memTableBytes bounds what a crash loses, and so how much the next start reads from the log. It is over twice the size that pebble
	// reckons for a processor's largest usual batch, or each such batch would become a file of its own.
	memTableBytes = 16 << 20
	maxMemTables  = 2
	// blockCacheBytes includes the memtables.
	blockCacheBytes = 64 << 20
	maxOpenFiles    = 256
	// flushInterval keeps the files of a quiet cache from falling behind the compaction of the state topic.
	flushInterval = time.Minute
)

type pebbleCache struct {
	db          *pebble.DB
	fs          vfs.FS
	dir         string
	keep        int64
	guard       *guard.FS
	compactions *guard.Scheduler
	ctx         context.Context
	end         context.CancelCauseFunc
	// flusher runs flushInterval after the first change that it has not covered. isDirty says that it is set.
	flusher *time.Timer
	isDirty atomic.Bool
	// shrinker and mayShrink are the same for shrink.
	shrinker  *time.Timer
	mayShrink atomic.Bool
	// forced counts the running calls of compactAll.
	forced atomic.Int32

	// inUse is held for reading during each use of db, since pebble panics once it is closed.
	inUse sync.RWMutex
	mu    struct {
		sync.Mutex
		snapshots map[*snapshot]struct{}
	}
}

// Open opens the cache in a directory, or creates it. Its tables leave keep bytes of the disk free. Errors: ErrDamaged; those of Failure.
func Open(fsys vfs.FS, dir string, keep int64) (_ Cache, err error) {
	c := &pebbleCache{fs: fsys, dir: dir, keep: keep}
	c.compactions = guard.NewScheduler(c.mayCompact)
	c.ctx, c.end = context.WithCancelCause(context.Background())
	c.guard = &guard.FS{FS: fsys.Pebble(), OnFull: func() {}, OnFailure: func() { c.fail(Failure(c.guard.Err())) }}
	c.guard.Wrap = c.limitTable
	c.mu.snapshots = map[*snapshot]struct{}{}
	defer func() {
		if v := recover(); v != nil { // pebble.Open may panic on a damaged file
			err = fmt.Errorf("%w: %v", ErrDamaged, v)
		}
	}()

	files := pebble.NewFileCache(1, maxOpenFiles) // with pebble's own cache, a failed Open leaks a goroutine
	defer files.Unref()
	blocks := pebble.NewCache(blockCacheBytes)
	defer blocks.Unref()
	c.db, err = pebble.Open(dir, c.options(files, blocks))
	if failure := c.guard.Err(); failure != nil {
		if err == nil {
			_ = c.db.Close()
		}
		return nil, Failure(failure)
	}
	if err != nil {
		return nil, fmt.Errorf("%w: %v", ErrDamaged, err)
	}
	c.compactions.Resume()
	context.AfterFunc(c.ctx, c.Close) // until it is closed, pebble reads a damaged table again and again without a pause
	return c, nil
}

func (c *pebbleCache) options(files *pebble.FileCache, blocks *pebble.Cache) *pebble.Options {
	o := &pebble.Options{
		FS:                          optionalLinks{FS: c.guard, isRefused: vfs.HasWindowsRules(c.fs)},
		FormatMajorVersion:          meta.PebbleFormat,
		Logger:                      guard.Logger{FS: c.guard},
		Cache:                       blocks,
		FileCache:                   files,
		DisableWAL:                  true,
		MemTableSize:                memTableBytes,
		MemTableStopWritesThreshold: maxMemTables,
		L0StopWritesThreshold:       1000, // a stall would never end once a failure has paused the compactions
		L0CompactionThreshold:       c.flushesPerCompaction(),
		MaxManifestFileSize:         maxManifestBytes,
		LBaseMaxBytes:               32 << 20,
		EventListener: &pebble.EventListener{
			DataCorruption:  func(info pebble.DataCorruptionInfo) { c.failReading(info.Details) },
			BackgroundError: func(err error) { c.failReading(err) },
		},
	}
	o.Levels[0].FilterPolicy = bloom.FilterPolicy(10)
	o.Experimental.CompactionScheduler = c.compactions
	return o
}

// Failure returns the error for a failure of the file system. Of the cause's kinds it keeps only a full disk, because the others
// would be mistaken for errors of the log.
func Failure(cause error) error {
	if vfs.IsNoSpace(cause) {
		return fmt.Errorf("%w: %w: %v", ErrEnded, kafka.ErrDiskFull, cause)
	}
	return fmt.Errorf("%w: %v", ErrEnded, cause)
}

func (c *pebbleCache) fail(err error) {
	c.compactions.Pause()
	c.end(err)
}

// failReading ends the cache after an error that the guard has not caught, and returns the cause of the end.
func (c *pebbleCache) failReading(cause error) error {
	kind := ErrUnreadable
	if pebble.IsCorruptionError(cause) || errors.Is(cause, fs.ErrNotExist) {
		kind = ErrDamaged
	}
	c.fail(fmt.Errorf("%w: %v", kind, cause))
	return context.Cause(c.ctx)
}

// use calls fn unless the cache has ended.
func (c *pebbleCache) use(fn func() error) error {
	c.inUse.RLock()
	defer c.inUse.RUnlock()
	if c.ctx.Err() != nil {
		return context.Cause(c.ctx)
	}
	if err := fn(); err != nil {
		return c.failReading(err)
	}
	return nil
}

func (c *pebbleCache) Context() context.Context { return c.ctx }

func (c *pebbleCache) Apply(changes []Pair) error {
	return c.use(func() error {
		batch := c.db.NewBatch()
		defer batch.Close()
		for _, change := range changes {
			var op *pebble.DeferredBatchOp
			if change.Value == nil {
				op = batch.DeleteDeferred(len(change.Key))
			} else {
				op = batch.SetDeferred(len(change.Key), len(change.Value))
				copy(op.Value, change.Value)
			}
			copy(op.Key, change.Key)
			if err := op.Finish(); err != nil {
				return err
			}
		}
		err := batch.Commit(pebble.NoSync)
		if !c.isDirty.Swap(true) {
			c.flusher = time.AfterFunc(flushInterval, c.flushInBackground)
		}
		if !c.mayShrink.Swap(true) {
			c.shrinker = time.AfterFunc(c.shrinkDelay(), c.shrink)
		}
		return err
	})
}

func (c *pebbleCache) flushInBackground() {
	c.isDirty.Store(false)
	_ = c.Flush() // an error ends the cache
}

func (c *pebbleCache) Flush() error { return c.use(c.flush) }

// flush writes the memtables, unless the cache ends first.
func (c *pebbleCache) flush() error {
	flushed, err := c.db.AsyncFlush()
	if err != nil {
		return err
	}
	select {
	case <-flushed:
	case <-c.ctx.Done():
	}
	return context.Cause(c.ctx)
}

func (c *pebbleCache) Close() {
	_ = c.Flush() // the log has what is lost
	c.fail(errClosed)

	c.inUse.Lock()
	defer c.inUse.Unlock()
	if c.db == nil {
		return
	}
	if c.flusher != nil {
		c.flusher.Stop()
		c.shrinker.Stop()
	}
	for s := range c.mu.snapshots { // inUse keeps all others from the map
		_ = s.iterator.Close()
	}
	clear(c.mu.snapshots)
	_ = c.db.Close()
	c.db = nil
}
