package guard

import (
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"sync/atomic"

	pebblevfs "github.com/cockroachdb/pebble/v2/vfs"

	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/storage/vfs"
)

// FS hides disk failures from pebble, which cannot handle them. If pebble cannot write, close or create a
// write-ahead log, it unlocks a mutex twice, which no recover stops. It retries a failed flush at once and forever, and
// a retry can leave a manifest that does not open.
//
// The first failed change freezes the guard. From then on every change appears to succeed, and none reaches the disk.
// The disk holds what a crash at that moment would have left, so the store can be reopened, and pebble closes normally.
// The store checks the guard after every commit, and fails the commit if it is frozen.
//
// A full disk is not yet a failure: OnFull may free space, and the operation is retried once. A sync is never retried.
type FS struct {
	pebblevfs.FS
	OnFull    func() // frees space if it can
	OnFailure func() // called once, at the first failure; other goroutines may see the failure earlier
	// Wrap, if not nil, returns the file that pebble gets in place of one that it has opened for writing.
	Wrap func(name string, guarded pebblevfs.File) pebblevfs.File

	frozen      atomic.Pointer[error]
	errorHidden atomic.Bool // pebble was told that a failed operation succeeded
}

// Err is the first failure, or nil.
func (g *FS) Err() error {
	if p := g.frozen.Load(); p != nil {
		return *p
	}
	return nil
}

// Freeze keeps all further changes from the disk. Only the first failure is kept.
func (g *FS) Freeze(err error) {
	if g.frozen.CompareAndSwap(nil, &err) {
		g.OnFailure()
	}
}

// Hide freezes the guard for a failure that pebble is not told of, and records that for HasHidden.
func (g *FS) Hide(err error) {
	g.errorHidden.Store(true)
	g.Freeze(err)
}

// HasHidden reports whether pebble was told that a failed operation succeeded. If so, what pebble reports as damage may not be real.
func (g *FS) HasHidden() bool { return g.errorHidden.Load() }

// Mutate runs an operation that changes the disk, and returns the result that pebble may see.
func (g *FS) Mutate(op func() error) error {
	if g.Err() != nil {
		return nil
	}
	err := op()
	if err != nil && vfs.IsNoSpace(err) {
		g.OnFull() // always retry: another operation may have freed the space
		err = op()
	}
	return g.filterError(err)
}

// sync runs an operation as Mutate does, but never retries it.
func (g *FS) sync(op func() error) error {
	if g.Err() != nil {
		return nil
	}
	return g.filterError(op())
}

// filterError passes on fs.ErrNotExist and fs.ErrExist. Any other error freezes the guard and is hidden.
func (g *FS) filterError(err error) error {
	if err == nil || errors.Is(err, fs.ErrNotExist) || errors.Is(err, fs.ErrExist) {
		return err
	}
	g.Hide(err)
	return nil
}

// openForWrite opens a file for writing. Here a missing directory is a failure too.
func (g *FS) openForWrite(name string, op func() (pebblevfs.File, error)) (pebblevfs.File, error) {
	f := pebblevfs.File(discardFile{})
	if err := g.Mutate(func() error {
		opened, err := op()
		if err == nil {
			f = opened
		}
		return err
	}); err != nil {
		g.Hide(err)
	}
	if g.Wrap == nil {
		return &file{f, g}, nil
	}
	return g.Wrap(name, &file{f, g}), nil
}

func (g *FS) Create(name string, c pebblevfs.DiskWriteCategory) (pebblevfs.File, error) {
	return g.openForWrite(name, func() (pebblevfs.File, error) { return g.FS.Create(name, c) })
}

func (g *FS) ReuseForWrite(old, name string, c pebblevfs.DiskWriteCategory) (pebblevfs.File, error) {
	return g.openForWrite(name, func() (pebblevfs.File, error) { return g.FS.ReuseForWrite(old, name, c) })
}

func (g *FS) OpenReadWrite(
	name string, c pebblevfs.DiskWriteCategory, opts ...pebblevfs.OpenOption,
) (pebblevfs.File, error) {
	return g.openForWrite(name, func() (pebblevfs.File, error) { return g.FS.OpenReadWrite(name, c, opts...) })
}

// OpenDir opens a directory to sync it.
func (g *FS) OpenDir(name string) (pebblevfs.File, error) {
	f, err := g.FS.OpenDir(name)
	if err != nil {
		return nil, err
	}
	return &file{f, g}, nil
}

func (g *FS) Link(old, name string) error {
	return g.Mutate(func() error { return g.FS.Link(old, name) })
}

func (g *FS) Rename(old, name string) error {
	return g.Mutate(func() error { return g.FS.Rename(old, name) })
}

func (g *FS) Remove(name string) error {
	return g.Mutate(func() error { return g.FS.Remove(name) })
}

func (g *FS) RemoveAll(name string) error {
	return g.Mutate(func() error { return g.FS.RemoveAll(name) })
}

func (g *FS) MkdirAll(dir string, perm os.FileMode) error {
	return g.Mutate(func() error { return g.FS.MkdirAll(dir, perm) })
}

// Lock takes pebble's lock file. Its error matches kafka.ErrLocked only if the lock is already held.
func (g *FS) Lock(name string) (io.Closer, error) {
	c, err := g.FS.Lock(name)
	if err = vfs.PebbleLockError(name, err); errors.As(err, new(*vfs.LockedError)) {
		err = fmt.Errorf("%w: %w", kafka.ErrLocked, err)
	}
	return c, err
}

// GetDiskUsage returns the disk's usage, and reports every failure as pebblevfs.ErrUnsupported. Pebble only paces its background
// work by the result, but it would report any other error as a failure of that work.
func (g *FS) GetDiskUsage(dir string) (pebblevfs.DiskUsage, error) {
	u, err := g.FS.GetDiskUsage(dir)
	if err != nil {
		err = pebblevfs.ErrUnsupported
	}
	return u, err
}

func (g *FS) Unwrap() pebblevfs.FS { return g.FS }

// file is open for writing, or a directory.
type file struct {
	pebblevfs.File
	g *FS
}

func (f *file) Write(p []byte) (int, error) {
	n := 0
	err := f.g.Mutate(func() error {
		k, err := f.File.Write(p[n:])
		n += k
		return err
	})
	return len(p), err
}

func (f *file) WriteAt(p []byte, off int64) (int, error) {
	n := 0
	err := f.g.Mutate(func() error {
		k, err := f.File.WriteAt(p[n:], off+int64(n))
		n += k
		return err
	})
	return len(p), err
}

// Preallocate is only a hint, so its error is ignored.
func (f *file) Preallocate(off, n int64) error {
	if f.g.Err() == nil {
		_ = f.File.Preallocate(off, n)
	}
	return nil
}

func (f *file) Sync() error     { return f.g.sync(f.File.Sync) }
func (f *file) SyncData() error { return f.g.sync(f.File.SyncData) }

func (f *file) SyncTo(n int64) (full bool, err error) {
	err = f.g.sync(func() (err error) {
		full, err = f.File.SyncTo(n)
		return err
	})
	return full, err
}

// Close closes the file even when the guard is frozen. A sync has already reported any error that matters.
func (f *file) Close() error {
	_ = f.File.Close()
	return nil
}

// discardFile replaces a file created after the guard froze. It has only the methods that file calls.
type discardFile struct{ pebblevfs.File }

func (discardFile) Close() error                      { return nil }
func (discardFile) Fd() uintptr                       { return pebblevfs.InvalidFd }
func (discardFile) Prefetch(int64, int64) error       { return nil }
func (discardFile) Read([]byte) (int, error)          { return 0, os.ErrClosed }
func (discardFile) ReadAt([]byte, int64) (int, error) { return 0, os.ErrClosed }
func (discardFile) Stat() (pebblevfs.FileInfo, error) { return emptyInfo{}, nil }

type emptyInfo struct{ pebblevfs.FileInfo }

func (emptyInfo) Size() int64 { return 0 }

// Logger keeps pebble from ending the process: its Fatalf freezes the guard, where pebble's default calls os.Exit. A Fatalf that
// panicked would end the process too, since it may run on one of pebble's goroutines.
type Logger struct{ FS *FS }

func (Logger) Infof(string, ...any)                {}
func (Logger) Errorf(string, ...any)               {}
func (l Logger) Fatalf(format string, args ...any) { l.FS.Freeze(fmt.Errorf(format, args...)) }
