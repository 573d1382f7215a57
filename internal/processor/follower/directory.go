package follower

import (
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"path"
	"path/filepath"
	"time"

	"github.com/runnelmq/runnel/internal/base/chans"
	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/processor/cache"
	"github.com/runnelmq/runnel/internal/processor/poll"
	"github.com/runnelmq/runnel/internal/storage/datadir"
	"github.com/runnelmq/runnel/internal/storage/vfs"
)

// The names in Config.Dir are the processor's name with these suffixes. So processors can share a directory, and nothing else in it is
// ever removed.
const (
	lockSuffix     = ".lock"
	stateSuffix    = ".state"
	lookupsSuffix  = ".lookups"
	keptSuffix     = ".kept"
	earlierSuffix  = ".kept-earlier"
	previousSuffix = ".previous"
	copyingSuffix  = ".copying"
	// readerSuffix comes before those of a reader, so that it never touches the files of a service. No name of a processor has an @.
	readerSuffix = "@reader"
)

// A new process waits up to lockTimeout for the previous process to release the directory.
const (
	lockTimeout  = 3 * poll.StopTimeout
	lockInterval = 10 * time.Millisecond
)

// Directory is where an instance keeps its caches: Config.Dir, or memory.
type Directory struct {
	fs     vfs.FS
	base   string // the paths, without their suffixes
	lock   io.Closer
	space  space
	budget *cache.Budget

	isInMemory bool
	isScratch  bool // see OpenScratch
	isOfShard  bool
}

// OpenDirectory locks a processor's files in the directory configured, which is "" for memory. disk is nil except in tests.
func OpenDirectory(ctx context.Context, source *Source, configured string, disk vfs.FS) (*Directory, error) {
	if configured == "" {
		return &Directory{fs: vfs.NewMemory(), base: "/" + source.Name, isInMemory: true}, nil
	}
	dir := vfs.NameOf(configured)
	d := &Directory{fs: disk, base: path.Join(dir, source.Name)}
	if source.IsReader {
		d.base += readerSuffix
	}
	if d.fs == nil {
		d.fs = vfs.NewDisk()
	}
	err := datadir.MkdirAll(d.fs, dir)
	if err == nil {
		err = d.awaitLock(ctx)
	}
	if err == nil {
		d.space = newSpace(d.fs, dir, source.Client)
		return d, nil
	}
	d.Close()
	if ctx.Err() != nil {
		return nil, ctx.Err()
	}
	return nil, fmt.Errorf("cannot keep the cache of processor %s in %s (Config.Dir): %w", source.Name, configured, kafka.Storage(err))
}

// OfShard returns the part of the directory that has a shard's caches. It must be closed before the whole.
func (d *Directory) OfShard(source *Source) *Directory {
	part := *d
	part.base += source.Shard.Suffix()
	part.budget = source.Budget
	part.isOfShard = true
	return &part
}

func (d *Directory) awaitLock(ctx context.Context) (err error) {
	for began := time.Now(); ; {
		d.lock, err = d.fs.Lock(d.base + lockSuffix)
		if _, isHeld := errors.AsType[*vfs.LockedError](err); !isHeld {
			return err
		}
		if time.Since(began) >= lockTimeout || !chans.Sleep(ctx, lockInterval) {
			return fmt.Errorf("%w: each instance needs a directory of its own: %v", kafka.ErrLocked, err)
		}
	}
}

// open opens the cache with a suffix. None of its errors is permanent.
func (d *Directory) open(suffix string) (cache.Cache, error) {
	if err := d.makePrivate(suffix); err != nil {
		return nil, err
	}
	name := d.base + suffix
	c, err := d.budget.Open(d.fs, name, d.space.keep)
	if errors.Is(err, cache.ErrDamaged) { // one failed read looks the same
		return d.budget.Open(d.fs, name, d.space.keep)
	}
	return c, err
}

// makePrivate creates the directory with a suffix if it is missing, and closes it to other users.
func (d *Directory) makePrivate(suffix string) error {
	if err := datadir.MkdirAll(d.fs, d.base+suffix); err != nil {
		return cache.Failure(err)
	}
	_ = vfs.Restrict(d.fs, d.base+suffix, vfs.OwnerOnly) // some file systems have no permissions
	return nil
}

// copy copies an open cache to a suffix that is free. The copy gets that name only when it is whole.
func (d *Directory) copy(c cache.Cache, suffix string) error {
	const unfinished = copyingSuffix + "/cache" // pebble creates it readable for all, so it needs a private parent
	if err := d.makePrivate(copyingSuffix); err != nil {
		return err
	}
	if err := c.CopyTo(d.base + unfinished); err != nil {
		return err
	}
	if err := d.makePrivate(unfinished); err != nil {
		return err
	}
	return d.rename(unfinished, suffix)
}

// removeUnfinishedCopy removes what copy has left.
func (d *Directory) removeUnfinishedCopy() error { return d.remove(copyingSuffix) }

// remove removes a cache that is not open.
func (d *Directory) remove(suffix string) error {
	if err := vfs.RemoveTree(d.fs, d.base+suffix); err != nil {
		return cache.Failure(err)
	}
	return nil
}

// rename gives a closed cache a suffix that is free.
func (d *Directory) rename(from, to string) error {
	if err := d.fs.Rename(d.base+from, d.base+to); err != nil {
		return cache.Failure(err)
	}
	_ = d.fs.SyncDir(path.Dir(d.base)) // after a crash it has one of the two names
	return nil
}

// pathOf returns the directory of the cache with a suffix, or "" if there is none.
func (d *Directory) pathOf(suffix string) string {
	if _, err := d.fs.Stat(d.base + suffix); errors.Is(err, fs.ErrNotExist) {
		return ""
	}
	return filepath.FromSlash(d.base + suffix)
}

// use opens a cache for fn. Errors: errStale if it has no whole state; those of the cache and of fn.
func (d *Directory) use(suffix string, fn func(cache.Cache, Mark) error) error {
	c, err := d.open(suffix)
	if err != nil {
		return err
	}
	defer c.Close()
	m, err := MarkOf(c)
	if err != nil {
		return err
	}
	if m.Offset < 0 {
		return stale("it is empty")
	}
	return fn(c, m)
}

// markOf returns the mark of a closed cache. It is zero if that is missing or has no whole state.
func (d *Directory) markOf(suffix string) (mark Mark, _ error) {
	if d.pathOf(suffix) == "" {
		return mark, nil
	}
	err := d.use(suffix, func(_ cache.Cache, m Mark) error {
		mark = m
		return nil
	})
	if hasNoWholeState(err) {
		return mark, nil
	}
	return mark, err
}

// Close releases the directory. Its caches must be closed.
func (d *Directory) Close() {
	d.space.hold(0)
	if d.isOfShard {
		return
	}
	if d.lock != nil {
		_ = d.lock.Close()
	}
	if d.isScratch && !d.isInMemory {
		_ = vfs.RemoveTree(d.fs, path.Dir(d.base)) // the next OpenScratch tries again
	}
	_ = d.fs.Close()
}
