package broker

import (
	"crypto/rand"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"path"
	"slices"
	"strings"
	"time"

	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/meta"
	"github.com/runnelmq/runnel/internal/vfs"
)

// Texts of RUNNEL in the destination of a backup. Versions without backups refuse both as unknown formats.
const (
	// runnelUnfinished: the first backup into the directory, or a restore, has begun. There is nothing to open.
	runnelUnfinished = "runnel unfinished copy\n"
	// runnelSwitching: the staged backup is verified and durable. Each of its parts is still staged, or in its place.
	runnelSwitching = "runnel switching to backup.new\n"
)

// CheckCopyFinished returns an error if a text of RUNNEL says that a backup or restore into the directory has not
// finished. Tools that work on the files must leave such a directory alone.
func CheckCopyFinished(runnel string) error {
	switch runnel {
	case runnelUnfinished:
		return fmt.Errorf("%w: the directory is a backup or restore that has not finished; run that again", kafka.ErrCorrupt)
	case runnelSwitching:
		return fmt.Errorf("the files of this backup are still partly in %s; restore it, or update it again", dirStaging)
	}
	return nil
}

// backupDir is the destination of a backup. At every moment it holds the older backup or the new one, whole.
type backupDir struct {
	fs  vfs.FS
	dir string
}

func (d backupDir) path(name string) string   { return path.Join(d.dir, name) }
func (d backupDir) staged(name string) string { return path.Join(d.dir, dirStaging, name) }
func (d backupDir) options() *Options         { return &Options{FS: d.fs, Dir: d.dir} }

func refuseDestination(format string, args ...any) error {
	return fmt.Errorf("%w: the destination %s", kafka.ErrInvalidConfig, fmt.Sprintf(format, args...))
}

var errNotABackup = refuseDestination("is a data directory, or a backup that was opened for writing, " +
	"and may hold newer data; move it away or choose another")

// lock creates and locks the directory, if check accepts it.
func (d backupDir) lock(runnel string, update bool) (io.Closer, error) {
	if held, pid, _ := d.fs.Locked(d.path(fileLock)); held {
		return nil, fmt.Errorf("%w: %w", kafka.ErrLocked, &vfs.LockedError{Name: d.path(fileLock), PID: pid})
	}
	if err := d.check(runnel, update); err != nil { // before LOCK is created in it
		return nil, err
	}
	lock, err := d.options().lockDir()
	if err != nil {
		return nil, err
	}
	if err = d.check(runnel, update); err == nil {
		err = d.finishSwitch()
	}
	if err != nil {
		return nil, errors.Join(err, lock.Close())
	}
	return lock, nil
}

// check accepts a directory that is missing, empty or an unfinished copy. With update, it also accepts an unchanged
// backup of the engine whose RUNNEL has the given text.
func (d backupDir) check(runnel string, update bool) error {
	switch info, err := d.fs.Stat(d.dir); {
	case errors.Is(err, fs.ErrNotExist):
		return nil
	case err == nil && !info.Dir:
		return refuseDestination("is not a directory")
	}
	o := d.options()
	o.findStagedParts()
	have, err := readText(d.fs, o.part(fileRunnel))
	switch {
	case errors.Is(err, fs.ErrNotExist):
		return d.checkEmpty()
	case err != nil || have == runnelUnfinished:
		return err
	case !update:
		return refuseDestination("holds a data directory or a backup; move it away first")
	}
	label, err := readText(d.fs, o.part(fileBackup))
	switch {
	case errors.Is(err, fs.ErrNotExist):
		return errNotABackup
	case err != nil:
		return err
	case have != runnel:
		return refuseDestination("is a backup of another engine")
	}
	generation, err := meta.Generation(d.fs, o.metaDir())
	if err == nil && !strings.HasSuffix(label, storeLine(generation)) {
		return errNotABackup // an older version has opened it
	}
	return err
}

func (d backupDir) checkEmpty() error {
	infos, err := d.fs.List(d.dir)
	for _, i := range infos {
		if !slices.Contains([]string{fileLock, fileRunnelNew, "lost+found"}, i.Name) {
			return refuseDestination("is not empty: it holds %q", i.Name)
		}
	}
	return err
}

// prepare creates an empty staging directory.
func (d backupDir) prepare() error {
	_, err := d.fs.Stat(d.path(fileRunnel))
	if errors.Is(err, fs.ErrNotExist) {
		err = d.options().replaceRunnel(runnelUnfinished)
	} else if err == nil {
		err = d.fs.SyncDir(d.dir) // the last switch may have been killed before its sync
	}
	if err == nil {
		err = removeAll(d.fs, d.staged(""))
	}
	if err != nil {
		return err
	}
	return errors.Join(mkdir(d.fs, d.staged(dirMeta)), mkdir(d.fs, d.staged(dirTopics)))
}

func storeLine(generation string) string { return "store " + generation + "\n" }

// writeLabel stages BACKUP, once the staged store is closed.
func (d backupDir) writeLabel(t time.Time) error {
	generation, err := meta.Generation(d.fs, d.staged(dirMeta))
	if err != nil {
		return err
	}
	text := fmt.Sprintf("time %s\nid %s\n%s", t.UTC().Format(time.RFC3339Nano), rand.Text(), storeLine(generation))
	return createSynced(d.fs, d.staged(fileBackup), []byte(text))
}

// commit makes the staged backup the directory's. Replacing RUNNEL is the commit point.
func (d backupDir) commit() error {
	if err := d.options().replaceRunnel(runnelSwitching); err != nil {
		return err
	}
	return d.finishSwitch()
}

// stagedParts returns what a switch has not moved yet, RUNNEL last. It is empty if no switch is under way.
func (d backupDir) stagedParts() (parts []string, err error) {
	if text, err := readText(d.fs, d.path(fileRunnel)); text != runnelSwitching {
		if errors.Is(err, fs.ErrNotExist) {
			err = nil
		}
		return nil, err
	}
	infos, err := d.fs.List(d.staged(""))
	parts = []string{dirTopics, dirMeta, fileBackup, fileRunnel}
	return slices.DeleteFunc(parts, func(name string) bool { return !listed(infos, name) }), err
}

// finishSwitch moves the staged parts to their places, if a switch is under way. The directory is locked.
func (d backupDir) finishSwitch() error {
	parts, err := d.stagedParts()
	if len(parts) == 0 {
		return err
	}
	sync := func() error { return errors.Join(d.fs.SyncDir(d.dir), d.fs.SyncDir(d.staged(""))) }
	for _, name := range parts {
		if err := sync(); err != nil {
			return err
		}
		if name == dirTopics || name == dirMeta {
			if err := d.fs.Rename(d.path(name), d.staged(name+".old")); err != nil && !errors.Is(err, fs.ErrNotExist) {
				return err
			}
		}
		if err := d.fs.Rename(d.staged(name), d.path(name)); err != nil {
			return err
		}
	}
	if err := sync(); err != nil {
		return err
	}
	_ = removeAll(d.fs, d.staged("")) // only costs space; the next backup tries again
	return nil
}

// promote turns a backup into a data directory, which no backup replaces. It does nothing to other directories.
func (d backupDir) promote() error {
	if err := d.finishSwitch(); err != nil {
		return err
	}
	if label, _ := readText(d.fs, d.path(fileBackup)); !strings.Contains(label, "\nstore OPTIONS-") {
		return nil
	}
	if made, _ := d.options().runnelIsMade(); !made {
		return nil // a format that Open refuses
	}
	return errors.Join(d.fs.Remove(d.path(fileBackup)), d.fs.SyncDir(d.dir))
}

// findStagedParts lets a reader see an interrupted switch as finished. After an error, reading RUNNEL fails or shows
// an unknown format.
func (o *Options) findStagedParts() { o.staged, _ = backupDir{o.FS, o.Dir}.stagedParts() }

// part returns the path of an entry of the data directory.
func (o *Options) part(name string) string {
	if slices.Contains(o.staged, name) {
		return path.Join(o.Dir, dirStaging, name)
	}
	return path.Join(o.Dir, name)
}

// removeAll removes a directory, which may be missing, and all in it. It follows no symbolic link.
func removeAll(fsys vfs.FS, dir string) error {
	if _, err := fsys.Stat(dir); errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	return fsys.Pebble().RemoveAll(dir)
}
