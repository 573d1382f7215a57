// Package datadir knows the top level of an engine's directory: its names, its lock, and the file RUNNEL, which says
// what state the directory is in. The broker and the backup share it. See docs/dev/format.md.
package datadir

import (
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"log/slog"
	"path"
	"slices"
	"time"

	"github.com/runnelmq/runnel/internal/base/chans"
	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/storage/vfs"
)

// Every name in an engine's directory.
const (
	FileRunnel    = vfs.DirMark
	FileRunnelNew = "RUNNEL.new"
	FileLock      = vfs.DirLock
	FileBallast   = "BALLAST"
	FileBackup    = "BACKUP"
	FileRank      = "RANK" // see stream.Remote.AutoRank

	Meta       = "meta"
	Topics     = "topics"
	Quarantine = "quarantine"
	Repair     = "repair"       // what runnel repair has replaced; no engine needs it
	RepairOld  = "old"          // in each numbered directory of Repair: the replaced files
	Staging    = "backup.new"   // in a destination: the backup that is being built
	Pins       = "backup.links" // in a source: links that keep files until a backup has copied them
	Extra      = "backup.extra" // files that were found in a backup, and are not part of it
	RemotePins = "remote.links" // links that keep files until they are in the remote copy
	Superseded = "superseded"   // the data of a writer whose remote copy another has continued
)

// Dir is a data directory or a backup.
type Dir struct {
	FS   vfs.FS
	Path string
	// Staged has the entries that Part finds in the staging directory; see WithStagedParts.
	Staged []string
	// Editing is held while RUNNEL is read and replaced. It may be nil if only one goroutine changes the file.
	Editing chans.Mutex
}

// Join returns the path of an entry of the directory.
func (d Dir) Join(name string) string { return path.Join(d.Path, name) }

// InStaging returns the path of an entry of the staging directory, or of that directory for "".
func (d Dir) InStaging(name string) string { return path.Join(d.Path, Staging, name) }

// Part returns the path of an entry: in the staging directory if Staged lists it, and otherwise in the directory itself.
func (d Dir) Part(name string) string {
	if slices.Contains(d.Staged, name) {
		return d.InStaging(name)
	}
	return d.Join(name)
}

// StagedParts returns the entries that an unfinished switch to a new backup has not moved into place yet, with RUNNEL last. It
// returns none if no switch is under way.
func (d Dir) StagedParts() ([]string, error) {
	text, err := ReadText(d.FS, d.Join(FileRunnel))
	if errors.Is(err, fs.ErrNotExist) {
		return nil, nil
	}
	if text != RunnelSwitching {
		return nil, err
	}

	infos, err := d.FS.List(d.InStaging(""))
	moved := func(name string) bool {
		return !slices.ContainsFunc(infos, func(i vfs.Info) bool { return i.Name == name })
	}
	return slices.DeleteFunc([]string{Topics, Meta, FileBackup, FileRunnel}, moved), err
}

// WithStagedParts returns d with Staged set, so that a reader that uses Part sees an interrupted switch as finished.
func (d Dir) WithStagedParts() Dir {
	d.Staged, _ = d.StagedParts() // after an error, reading RUNNEL fails or shows an unknown format
	return d
}

// create durably creates the engine's directory, unless it already has a store. It creates no file.
func (d Dir) create() error {
	if err := MkdirAll(d.FS, d.Path); err != nil {
		return err
	}
	if made, _ := d.IsMade(); made { // EnsureRunnel reports the error
		return nil
	}
	if err := d.FS.SyncDir(d.Path); err != nil {
		return err // no name in it could be made durable
	}
	// An earlier Open may have created these directories and crashed before it synced them.
	for dir := d.Path; path.Dir(dir) != dir; dir = path.Dir(dir) {
		if err := d.FS.SyncDir(path.Dir(dir)); vfs.CannotSyncDir(err) {
			break // so Runnel did not create it
		} else if err != nil {
			return err
		}
	}
	return nil
}

// lockInterval is the time between two attempts to take a lock that is held.
const lockInterval = 20 * time.Millisecond

// Lock creates the directory and locks it. It waits up to timeout for another engine to close. It uses the logger only if it has
// to wait.
func (d Dir) Lock(timeout time.Duration, logger *slog.Logger) (io.Closer, error) {
	return d.LockContext(context.Background(), timeout, logger)
}

// LockContext is Lock with a context that ends the wait.
func (d Dir) LockContext(ctx context.Context, timeout time.Duration, logger *slog.Logger) (io.Closer, error) {
	if err := d.create(); err != nil {
		return nil, fmt.Errorf("create directory: %w", err)
	}
	for begin, first := time.Now(), true; ; first = false {
		lock, err := d.FS.Lock(d.Join(FileLock))
		left := timeout - time.Since(begin)
		var held *vfs.LockedError
		switch {
		case err == nil:
			return lock, nil
		case errors.Is(err, vfs.ErrNoLocks):
			return nil, fmt.Errorf("%w: %w", kafka.ErrUnsupported, err)
		case !errors.As(err, &held):
			return nil, fmt.Errorf("lock directory: %w", err)
		case ctx.Err() != nil:
			return nil, kafka.ContextError(ctx)
		case left <= 0 && first:
			return nil, fmt.Errorf("%w: %w", kafka.ErrLocked, err)
		case left <= 0:
			return nil, fmt.Errorf("%w: %w (waited %v)", kafka.ErrLocked, err, timeout)
		case first:
			logger.Info("waiting for the directory lock", "dir", d.Path, "pid", held.PID, "timeout", timeout)
		}
		time.Sleep(min(left, lockInterval))
	}
}

// MkdirAll durably creates a directory and its missing parents.
func MkdirAll(fsys vfs.FS, dir string) error {
	if info, err := fsys.Stat(dir); err == nil {
		if !info.Dir {
			return fmt.Errorf("%s is not a directory", dir)
		}
		return nil
	} else if !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	parent := path.Dir(dir)
	if parent != dir {
		if err := MkdirAll(fsys, parent); err != nil {
			return err
		}
	}
	if err := fsys.Mkdir(dir); err != nil && !errors.Is(err, fs.ErrExist) {
		return err
	}
	if err := fsys.SyncDir(parent); !errors.Is(err, fs.ErrPermission) { // a parent may be writable but not readable
		return err
	}
	return nil
}

// CreateSynced creates a file with the bytes b and syncs it, but not its directory.
func CreateSynced(fsys vfs.FS, name string, b []byte) error {
	f, err := fsys.Create(name, 0)
	if err != nil {
		return err
	}
	if _, err = f.WriteAt(b, 0); err == nil {
		err = f.Sync()
	}
	return errors.Join(err, f.Close())
}

// ReadText returns the first 4 KiB of a file.
func ReadText(fsys vfs.FS, name string) (string, error) {
	f, err := fsys.OpenRead(name)
	if err != nil {
		return "", err
	}
	b := make([]byte, min(f.Size(), 4096))
	n, err := f.ReadAt(b, 0)
	if n == len(b) {
		err = nil
	}
	return string(b[:n]), errors.Join(err, f.Close())
}
