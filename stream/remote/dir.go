package remote

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"iter"
	"path"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"

	"github.com/runnelmq/runnel/internal/base/object"
	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/storage/vfs"
)

// Dir returns a store that keeps each object in a file of its name below path, such as on a second disk or a network
// file system. The file system must have hard links. Several processes may use the directory at once.
//
// A missing directory is an empty store, and the first Create makes it. If it disappears later, as when its disk is
// unmounted, calls fail until it is back. Only their owner can read the files and directories that the store creates.
// Create and Delete are durable when they return. List leaves out files whose names no object can have.
func Dir(path string) Store { return newDir(vfs.NewDisk(), path) }

type dirStore struct {
	// The store maps no file for writing, so a disk starts no goroutine and needs no Close.
	fs      vfs.FS
	root    string
	invalid error // why root cannot be used

	rootSeen    atomic.Bool
	durableDirs sync.Map     // the directories whose own names are known to be durable, as keys
	lastSweep   atomic.Int64 // in Unix nanoseconds of the file system's clock
}

func newDir(fsys vfs.FS, root string) *dirStore {
	if root == "" {
		return &dirStore{invalid: fmt.Errorf("%w: the path of the store's directory is empty", kafka.ErrInvalidConfig)}
	}
	// An absolute path keeps its meaning if the program changes its working directory.
	absolute, err := filepath.Abs(root)
	return &dirStore{fs: fsys, root: path.Clean(vfs.NameOf(absolute)), invalid: err}
}

func (d *dirStore) String() string { return d.root }

// check returns nil if the store is usable: its root is a directory, or has never existed. Each method calls it first.
func (d *dirStore) check(ctx context.Context) error {
	if err := errors.Join(d.invalid, kafka.ContextError(ctx)); err != nil {
		return err
	}
	wasSeen := d.rootSeen.Load()
	info, err := d.fs.Stat(d.root)
	switch {
	case errors.Is(err, fs.ErrNotExist) && wasSeen:
		return d.errDisappeared()
	case errors.Is(err, fs.ErrNotExist):
		return nil
	case err != nil:
		return err
	case !info.Dir:
		return fmt.Errorf("%w: the store %s is not a directory", kafka.ErrInvalidConfig, d.root)
	}
	d.rootSeen.Store(true)
	return d.checkMounted()
}

// checkMounted fails if all the subdirectories that Create has used are gone. A root that is a mount point stays when its
// disk is unmounted. One missing subdirectory proves nothing, since someone may have removed the empty ones.
func (d *dirStore) checkMounted() (err error) {
	for key := range d.durableDirs.Range {
		dir := key.(string)
		if !strings.HasPrefix(dir, d.root+"/") {
			continue
		}
		if _, err := d.fs.Stat(dir); !errors.Is(err, fs.ErrNotExist) {
			return err
		}
		err = d.errDisappeared()
	}
	return err
}

func (d *dirStore) errDisappeared() error {
	return fmt.Errorf("%w: the store in %s has disappeared; is its disk mounted?", kafka.ErrStorage, d.root)
}

// find returns the file of an object. The error matches fs.ErrNotExist if there is none.
func (d *dirStore) find(ctx context.Context, name string) (string, error) {
	if err := errors.Join(object.CheckName(name), d.check(ctx)); err != nil {
		return "", err
	}
	file := path.Join(d.root, name)
	info, err := d.fs.Stat(file)
	if err == nil && info.Dir {
		return "", &fs.PathError{Op: "stat", Path: file, Err: fs.ErrNotExist}
	}
	return file, err
}

func (d *dirStore) Get(ctx context.Context, name string) ([]byte, error) {
	file, err := d.find(ctx, name)
	if err != nil {
		return nil, err
	}
	f, err := d.fs.OpenRead(file)
	if err != nil {
		return nil, err
	}
	defer f.Close()
	if err := object.CheckStoredSize(name, f.Size()); err != nil {
		return nil, err
	}
	data := make([]byte, f.Size())
	if n, err := f.ReadAt(data, 0); n < len(data) {
		return nil, fmt.Errorf("read %s: %w", file, err)
	}
	return data, nil
}

// Delete leaves empty directories, since another process may be about to create an object in them.
func (d *dirStore) Delete(ctx context.Context, name string) error {
	file, err := d.find(ctx, name)
	if err == nil {
		err = d.fs.Remove(file)
	}
	// A missing file may be the work of an earlier call whose sync has failed.
	if err == nil || errors.Is(err, fs.ErrNotExist) {
		err = d.fs.SyncDir(path.Dir(path.Join(d.root, name)))
	}
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	return err
}

func (d *dirStore) List(ctx context.Context, prefix, after string) iter.Seq2[Object, error] {
	return func(yield func(Object, error) bool) {
		if err := d.check(ctx); err != nil {
			yield(Object{}, err)
			return
		}
		d.walk(ctx, "", prefix, after, yield)
	}
}

// walk lists the objects below dir, which is empty or ends in a slash. It reports whether the listing should continue.
func (d *dirStore) walk(ctx context.Context, dir, prefix, after string, yield func(Object, error) bool) bool {
	entries, err := d.entries(dir)
	if err != nil {
		yield(Object{}, err)
		return false
	}
	for _, entry := range entries {
		goOn := true
		switch {
		case ctx.Err() != nil:
			yield(Object{}, kafka.ContextError(ctx))
			return false
		case entry.Dir && mayHold(entry.Name, prefix, after):
			goOn = d.walk(ctx, entry.Name, prefix, after, yield)
		case !entry.Dir && strings.HasPrefix(entry.Name, prefix) && entry.Name > after:
			goOn = yield(Object{Name: entry.Name, Size: entry.Size, Time: entry.ModTime}, nil)
		}
		if !goOn {
			return false
		}
	}
	return true
}

// entries returns the objects and directories in dir, by their whole names. A directory's name ends in a slash, which
// sorts it where its objects belong.
func (d *dirStore) entries(dir string) ([]vfs.Info, error) {
	entries, err := d.fs.List(path.Join(d.root, dir))
	if errors.Is(err, fs.ErrNotExist) {
		return nil, nil
	}
	entries = slices.DeleteFunc(entries, func(entry vfs.Info) bool { return !object.IsName(dir + entry.Name) })
	for i, entry := range entries {
		entries[i].Name = dir + entry.Name
		if entry.Dir {
			entries[i].Name += "/"
		}
	}
	slices.SortFunc(entries, func(a, b vfs.Info) int { return strings.Compare(a.Name, b.Name) })
	return entries, err
}

// mayHold reports whether a name that begins with dir can begin with prefix, and can be greater than after.
func mayHold(dir, prefix, after string) bool {
	fitsPrefix := strings.HasPrefix(dir, prefix) || strings.HasPrefix(prefix, dir)
	return fitsPrefix && (dir > after || strings.HasPrefix(after, dir))
}
