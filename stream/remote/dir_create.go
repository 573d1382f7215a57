package remote

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"io/fs"
	"path"
	"time"

	"github.com/runnelmq/runnel/internal/base/object"
	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/storage/vfs"
)

const (
	// tempDir holds the files that are being written. No object's name has a dot.
	tempDir = ".tmp"
	// tempLifetime is the age at which a temporary file counts as left by a crash. Removing one that is still in use
	// only fails that Create.
	tempLifetime = time.Hour
)

// Create writes and syncs a temporary file, and then links it: unlike a rename, a link fails if the name is taken.
func (d *dirStore) Create(ctx context.Context, name string, data []byte) error {
	if err := errors.Join(object.CheckNew(name, data), d.check(ctx)); err != nil {
		return err
	}
	file := path.Join(d.root, name)
	temp := path.Join(d.root, tempDir, rand.Text())
	for _, dir := range []string{path.Dir(temp), path.Dir(file)} {
		if err := d.makeDir(dir); err != nil {
			return err
		}
	}
	d.rootSeen.Store(true)
	defer d.fs.Remove(temp) // If this fails, a later sweep removes the file.
	if err := d.writeTemp(temp, data); err != nil {
		return err
	}
	d.sweep(temp)
	if err := kafka.ContextError(ctx); err != nil {
		return err
	}
	return d.publish(temp, file)
}

// makeDir makes sure that a directory and its parents exist durably.
func (d *dirStore) makeDir(dir string) error {
	info, err := d.fs.Stat(dir)
	missing := errors.Is(err, fs.ErrNotExist)
	_, durable := d.durableDirs.Load(dir)
	parent := path.Dir(dir)
	switch {
	case err != nil && (!missing || parent == dir):
		return err
	case !missing && !info.Dir:
		return fmt.Errorf("%w: %s is not a directory", kafka.ErrInvalidConfig, dir)
	case !missing && (durable || parent == dir):
		return nil
	}
	if err := d.makeDir(parent); err != nil {
		return err
	}
	if missing {
		if err := d.makePrivateDir(dir); err != nil {
			return err
		}
	}
	// Even a directory that exists needs this: another call may have made it, and not have synced it yet.
	if err := d.fs.SyncDir(parent); err != nil && !vfs.CannotSyncDir(err) {
		return err
	}
	d.durableDirs.Store(dir, nil)
	return nil
}

func (d *dirStore) makePrivateDir(dir string) error {
	if err := d.checkMounted(); err != nil { // the disk may have gone since the call began
		return err
	}
	if err := d.fs.Mkdir(dir); err != nil && !errors.Is(err, fs.ErrExist) {
		return err
	}
	return vfs.Restrict(d.fs, dir, vfs.OwnerOnly)
}

func (d *dirStore) writeTemp(temp string, data []byte) error {
	f, err := d.fs.Create(temp, 0)
	if err != nil {
		return err
	}
	err = vfs.Restrict(d.fs, temp, vfs.OwnerOnly)
	if err == nil {
		_, err = f.WriteAt(data, 0)
	}
	if err == nil {
		err = f.Sync()
	}
	return errors.Join(err, f.Close())
}

// publish gives a temporary file the name of its object.
func (d *dirStore) publish(temp, file string) error {
	err := vfs.Link(d.fs, temp, file)
	taken := errors.Is(err, fs.ErrExist)
	if err != nil && !taken {
		return fmt.Errorf("make a hard link, which a store's directory must allow: %w", err)
	}
	// A taken name is synced too. The caller may find its own bytes there, from a call whose sync has failed.
	if err := d.fs.SyncDir(path.Dir(file)); err != nil || !taken {
		return err
	}
	if info, err := d.fs.Stat(file); err == nil && info.Dir {
		return fmt.Errorf("%w: %s is a directory", kafka.ErrInvalidConfig, file)
	}
	return &fs.PathError{Op: "create", Path: file, Err: fs.ErrExist}
}

// sweep removes the temporary files that crashes have left, at most once in tempLifetime. It takes the time from a file
// that has just been written, since a network file system has a clock of its own. A file that stays only takes space.
func (d *dirStore) sweep(justWritten string) {
	written, err := d.fs.Stat(justWritten)
	now := written.ModTime
	if err != nil || now.Sub(time.Unix(0, d.lastSweep.Load())).Abs() < tempLifetime {
		return
	}
	d.lastSweep.Store(now.UnixNano())
	dir := path.Dir(justWritten)
	temps, _ := d.fs.List(dir)
	for _, temp := range temps {
		if !temp.Dir && now.Sub(temp.ModTime) > tempLifetime {
			_ = d.fs.Remove(path.Join(dir, temp.Name))
		}
	}
}
