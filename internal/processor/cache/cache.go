// Package cache keeps a copy of a processor's state in pebble, on a disk or in memory.
//
// Changes gather in a buffer (buffer.go, run.go), which goes to pebble as a whole (write.go, ingest.go). A scan merges the two, and
// jumps over deleted keys that an earlier scan has passed (scan.go, gaps.go).
//
// The cache has no write-ahead log. After a crash it is as it was after some earlier call of Apply, and the state topic has the rest.
// The first error of any kind ends a cache, and its owner then opens it again or removes it. No error ends the process.
package cache

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"slices"
	"sync"
	"sync/atomic"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/bloom"
	"github.com/cockroachdb/pebble/v2/sstable"

	"github.com/runnelmq/runnel/internal/base/chans"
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
	// Apply makes all changes at once.
	Apply(changes *Batch) error
	Snapshot() (Snapshot, error)
	// Flush writes what is only in memory.
	Flush() error
	// CopyTo makes a copy in a new directory of the same file system. The two share their tables where hard links work.
	CopyTo(dir string) error
	// Purge returns when no file has a value that was replaced or deleted before the call. It waits for older snapshots.
	Purge() error
	// Budget returns the budget that the cache was opened with.
	Budget() *Budget
	// Context ends when the cache has failed or is closed. Its cause matches ErrEnded.
	Context() context.Context
	// Close writes what is only in memory, as far as it can.
	Close()
}

const (
	// memTableBytes is small, since no write goes to a memtable.
	memTableBytes   = 64 << 10
	blockCacheBytes = 24 << 20
	maxOpenFiles    = 256
)

type pebbleCache struct {
	db           *pebble.DB
	fs           vfs.FS
	dir          string
	keep         int64
	pool         *pool
	tableOptions sstable.WriterOptions
	guard        *guard.FS
	compactions  *guard.Scheduler
	ctx          context.Context
	end          context.CancelCauseFunc
	// Each change sets these two; see rest.go.
	flusher, shrinker *alarm
	// These two count from the last compactAll or Open.
	deadBytes, extraLooks atomic.Int64
	// weighFlushes sets these three.
	isTrickling                  atomic.Bool
	smallTables, looksPerRewrite atomic.Int64
	// forced counts the running calls of compactAll.
	forced atomic.Int32

	// The locks are taken in the order in which they stand here.
	//
	// inUse is held for reading during each use of db, since pebble panics once it is closed.
	inUse sync.RWMutex
	// flushing is held from the start of a flush until its file is written.
	flushing chans.Mutex
	// open has what was applied since the last flush began. It has a lock of its own, so that no read waits for a merge.
	open struct {
		sync.Mutex
		buffer  buffer
		applied int // bytes, with those that were replaced
	}
	mu struct {
		sync.Mutex
		buffer      buffer // the open runs, and then the frozen ones
		frozen      int    // how many runs the running flush writes
		flushes     int64  // how often runs have left the buffer
		storedBytes int64  // of the files, at the last flush
		gaps        gaps
		snapshots   map[*snapshot]struct{}
	}
}

// Open opens the cache in a directory, or creates it. Its tables leave keep bytes of the disk free. Errors: ErrDamaged; those of Failure.
func Open(fsys vfs.FS, dir string, keep int64) (Cache, error) {
	return (&pool{maxFiles: maxOpenFiles}).open(fsys, dir, keep)
}

func (p *pool) open(fsys vfs.FS, dir string, keep int64) (_ Cache, err error) {
	c := &pebbleCache{fs: fsys, dir: dir, keep: keep, pool: p, flushing: make(chans.Mutex, 1)}
	c.compactions = guard.NewScheduler(c.mayCompact)
	c.ctx, c.end = context.WithCancelCause(context.Background())
	c.guard = &guard.FS{FS: fsys.Pebble(), OnFull: func() {}, OnFailure: func() { c.fail(Failure(c.guard.Err())) }}
	c.guard.Wrap = c.limitTable
	c.mu.snapshots = map[*snapshot]struct{}{}
	defer func() {
		if v := recover(); v != nil { // pebble.Open may panic on a damaged file
			err = fmt.Errorf("%w: %v", ErrDamaged, v)
		}
		if err != nil {
			p.release()
		}
	}()

	options := c.options(p.acquire())
	c.db, err = pebble.Open(dir, options)
	if failure := c.guard.Err(); failure != nil {
		if err == nil {
			_ = c.db.Close()
		}
		return nil, Failure(failure)
	}
	if err != nil {
		return nil, fmt.Errorf("%w: %v", ErrDamaged, err)
	}
	if err := c.checkSequence(); err != nil {
		_ = c.db.Close()
		return nil, fmt.Errorf("%w: %v", ErrDamaged, err)
	}
	options.EnsureDefaults()
	c.tableOptions = options.MakeWriterOptions(0, c.db.TableFormat())
	c.flusher = newAlarm(func() { _ = c.Flush() }) // an error ends the cache
	c.shrinker = newAlarm(c.shrink)
	c.weighFlushes()
	c.compactions.Resume()
	context.AfterFunc(c.ctx, c.Close) // until it is closed, pebble reads a damaged table again and again without a pause
	return c, nil
}

// checkSequence returns an error if pebble would number new changes below stored ones, which would then hide them. That happens if the
// manifest has lost all but its first record, which lists the tables but lacks the last sequence number.
func (c *pebbleCache) checkSequence() error {
	now := c.db.NewSnapshot() // pebble shows its next number only as that of a snapshot
	defer now.Close()
	next := c.db.Metrics().Snapshots.EarliestSeqNum
	levels, err := c.db.SSTables()
	for _, table := range slices.Concat(levels...) {
		if table.LargestSeqNum >= next {
			return errors.New("the manifest has lost its end")
		}
	}
	return err
}

func (c *pebbleCache) options(files *pebble.FileCache, blocks *pebble.Cache) *pebble.Options {
	o := &pebble.Options{
		FS:                    optionalLinks{FS: c.guard, isRefused: vfs.HasWindowsRules(c.fs)},
		FormatMajorVersion:    meta.PebbleFormat,
		Logger:                guard.Logger{FS: c.guard},
		Cache:                 blocks,
		FileCache:             files,
		DisableWAL:            true,
		MemTableSize:          memTableBytes,
		L0StopWritesThreshold: 1000, // a stall would never end once a failure has paused the compactions
		L0CompactionThreshold: c.flushesPerCompaction(),
		MaxManifestFileSize:   maxManifestBytes,
		LBaseMaxBytes:         32 << 20,
		EventListener: &pebble.EventListener{
			DataCorruption:  func(info pebble.DataCorruptionInfo) { c.failReading(info.Details) },
			BackgroundError: func(err error) { c.failReading(err) },
		},
	}
	o.Levels[0].FilterPolicy = bloom.FilterPolicy(10)
	// Windows and timers put many deletions into each file. Scans jump over them, so they need no compaction of their own.
	o.Experimental.TombstoneDenseCompactionThreshold = -1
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

// hiddenFailure returns the cause of the cache's end, if the guard has hidden a failure from pebble.
func (c *pebbleCache) hiddenFailure() error {
	if c.guard.Err() == nil {
		return nil
	}
	<-c.ctx.Done() // the guard is about to end it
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

func (c *pebbleCache) Budget() *Budget { return c.pool.budget }

func (c *pebbleCache) Context() context.Context { return c.ctx }

func (c *pebbleCache) Close() {
	_ = c.Flush() // the log has what is lost
	c.fail(errClosed)

	c.inUse.Lock()
	defer c.inUse.Unlock()
	if c.db == nil {
		return
	}
	c.flusher.timer.Stop()
	c.shrinker.timer.Stop()
	for s := range c.mu.snapshots { // inUse keeps all others from the map
		_ = s.iterator.Close()
	}
	clear(c.mu.snapshots)
	c.open.buffer = nil
	c.mu.buffer = nil
	_ = c.db.Close()
	c.db = nil
	c.pool.release()
}
