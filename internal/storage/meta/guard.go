package meta

import (
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"strings"
	"sync/atomic"

	pebblevfs "github.com/cockroachdb/pebble/v2/vfs"

	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/storage/vfs"
)

// guardFS hides disk failures from pebble, which cannot handle them. If pebble cannot write, close or create a
// write-ahead log, it unlocks a mutex twice, which no recover stops. It retries a failed flush at once and forever, and
// a retry can leave a manifest that does not open.
//
// The first failed change freezes the guard. From then on every change appears to succeed, and none reaches the disk.
// The disk holds what a crash at that moment would have left, so the store can be reopened, and pebble closes normally.
// Store checks the guard after every commit, and fails the commit if it is frozen.
//
// A full disk is not yet a failure: onFull may free space, and the operation is retried once. A sync is never retried.
type guardFS struct {
	pebblevfs.FS
	onFull      func() // frees space if it can
	onFailure   func() // called once, at the first failure; other goroutines may see frozen earlier
	frozen      atomic.Pointer[error]
	errorHidden atomic.Bool // pebble was told that a failed operation succeeded

	journalling *journalling // nil in a guard without a store
	conditions  conditions
}

// err is the first failure, or nil.
func (g *guardFS) err() error {
	if p := g.frozen.Load(); p != nil {
		return *p
	}
	return nil
}

// freeze keeps the first failure.
func (g *guardFS) freeze(err error) {
	if g.frozen.CompareAndSwap(nil, &err) {
		g.onFailure()
	}
}

// mutate runs an operation that changes the disk, and returns the result that pebble may see.
func (g *guardFS) mutate(op func() error) error {
	if g.err() != nil {
		return nil
	}
	err := op()
	if err != nil && vfs.IsNoSpace(err) {
		g.onFull() // always retry: another operation may have freed the space
		err = op()
	}
	return g.filterError(err)
}

// sync is mutate for an operation that must not be retried.
func (g *guardFS) sync(op func() error) error {
	if g.err() != nil {
		return nil
	}
	return g.filterError(op())
}

// filterError passes on fs.ErrNotExist and fs.ErrExist. Any other error freezes the guard and is hidden.
func (g *guardFS) filterError(err error) error {
	if err == nil || errors.Is(err, fs.ErrNotExist) || errors.Is(err, fs.ErrExist) {
		return err
	}
	g.errorHidden.Store(true)
	g.freeze(err)
	return nil
}

// openForWrite opens a file for writing. Here a missing directory is a failure too.
func (g *guardFS) openForWrite(name string, op func() (pebblevfs.File, error)) (pebblevfs.File, error) {
	f := pebblevfs.File(discardFile{})
	if err := g.mutate(func() error {
		opened, err := op()
		if err == nil {
			f = opened
		}
		return err
	}); err != nil {
		g.errorHidden.Store(true)
		g.freeze(err)
	}
	return g.journalling.wrap(g, name, &guardFile{f, g}), nil
}

func (g *guardFS) Create(name string, c pebblevfs.DiskWriteCategory) (pebblevfs.File, error) {
	return g.openForWrite(name, func() (pebblevfs.File, error) {
		f, err := g.FS.Create(name, c)
		if err == nil && strings.HasSuffix(name, ".log") {
			f = &walFile{File: f}
		}
		return f, err
	})
}

func (g *guardFS) ReuseForWrite(old, name string, c pebblevfs.DiskWriteCategory) (pebblevfs.File, error) {
	return g.openForWrite(name, func() (pebblevfs.File, error) { return g.FS.ReuseForWrite(old, name, c) })
}

func (g *guardFS) OpenReadWrite(
	name string, c pebblevfs.DiskWriteCategory, opts ...pebblevfs.OpenOption,
) (pebblevfs.File, error) {
	return g.openForWrite(name, func() (pebblevfs.File, error) { return g.FS.OpenReadWrite(name, c, opts...) })
}

// OpenDir opens a directory to sync it.
func (g *guardFS) OpenDir(name string) (pebblevfs.File, error) {
	f, err := g.FS.OpenDir(name)
	if err != nil {
		return nil, err
	}
	return &guardFile{f, g}, nil
}

func (g *guardFS) Link(old, name string) error {
	return g.mutate(func() error { return g.FS.Link(old, name) })
}

func (g *guardFS) Rename(old, name string) error {
	return g.mutate(func() error { return g.FS.Rename(old, name) })
}

func (g *guardFS) Remove(name string) error {
	return g.mutate(func() error { return g.FS.Remove(name) })
}

func (g *guardFS) RemoveAll(name string) error {
	return g.mutate(func() error { return g.FS.RemoveAll(name) })
}

func (g *guardFS) MkdirAll(dir string, perm os.FileMode) error {
	return g.mutate(func() error { return g.FS.MkdirAll(dir, perm) })
}

// Lock returns kafka.ErrLocked only for a lock that is already held.
func (g *guardFS) Lock(name string) (io.Closer, error) {
	c, err := g.FS.Lock(name)
	if err = vfs.PebbleLockError(name, err); errors.As(err, new(*vfs.LockedError)) {
		err = fmt.Errorf("%w: %w", kafka.ErrLocked, err)
	}
	return c, err
}

// GetDiskUsage reports every failure as unsupported. Pebble only paces its work by the result, but it would report any
// other error as a failure of that work.
func (g *guardFS) GetDiskUsage(dir string) (pebblevfs.DiskUsage, error) {
	u, err := g.FS.GetDiskUsage(dir)
	if err != nil {
		err = pebblevfs.ErrUnsupported
	}
	return u, err
}

func (g *guardFS) Unwrap() pebblevfs.FS { return g.FS }

// guardFile is a file open for writing, or a directory.
type guardFile struct {
	pebblevfs.File
	g *guardFS
}

func (f *guardFile) Write(p []byte) (int, error) {
	n := 0
	err := f.g.mutate(func() error {
		k, err := f.File.Write(p[n:])
		n += k
		return err
	})
	return len(p), err
}

func (f *guardFile) WriteAt(p []byte, off int64) (int, error) {
	n := 0
	err := f.g.mutate(func() error {
		k, err := f.File.WriteAt(p[n:], off+int64(n))
		n += k
		return err
	})
	return len(p), err
}

// Preallocate is only a hint, so its error is ignored.
func (f *guardFile) Preallocate(off, n int64) error {
	if f.g.err() == nil {
		_ = f.File.Preallocate(off, n)
	}
	return nil
}

func (f *guardFile) Sync() error     { return f.g.sync(f.File.Sync) }
func (f *guardFile) SyncData() error { return f.g.sync(f.File.SyncData) }

func (f *guardFile) SyncTo(n int64) (full bool, err error) {
	err = f.g.sync(func() (err error) {
		full, err = f.File.SyncTo(n)
		return err
	})
	return full, err
}

// Close closes the file even when the guard is frozen. A sync has already reported any error that matters.
func (f *guardFile) Close() error {
	_ = f.File.Close()
	return nil
}

// discardFile replaces a file created after the guard froze. It has only the methods that guardFile calls.
type discardFile struct{ pebblevfs.File }

func (discardFile) Close() error                      { return nil }
func (discardFile) Fd() uintptr                       { return pebblevfs.InvalidFd }
func (discardFile) Prefetch(int64, int64) error       { return nil }
func (discardFile) Read([]byte) (int, error)          { return 0, os.ErrClosed }
func (discardFile) ReadAt([]byte, int64) (int, error) { return 0, os.ErrClosed }
func (discardFile) Stat() (pebblevfs.FileInfo, error) { return emptyInfo{}, nil }

type emptyInfo struct{ pebblevfs.FileInfo }

func (emptyInfo) Size() int64 { return 0 }
