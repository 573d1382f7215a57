package backup

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"log/slog"
	"slices"
	"strings"
	"time"

	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/storage/datadir"
	"github.com/runnelmq/runnel/internal/storage/meta"
	"github.com/runnelmq/runnel/internal/storage/vfs"
)

// destination is the directory that a backup goes to. At every moment it holds the older backup or the new one, whole.
type destination struct{ datadir.Dir }

func refuseDestination(format string, args ...any) error {
	return fmt.Errorf("%w: the destination %s", kafka.ErrInvalidConfig, fmt.Sprintf(format, args...))
}

var errNotABackup = refuseDestination("is a data directory, or a backup that was opened for writing, " +
	"and may hold newer data; move it away or choose another")

// lock creates and locks the directory, if check accepts it.
func (d destination) lock(runnel string, update bool) (io.Closer, error) {
	if held, pid, _ := d.FS.Locked(d.Join(datadir.FileLock)); held {
		return nil, fmt.Errorf("%w: %w", kafka.ErrLocked, &vfs.LockedError{Name: d.Join(datadir.FileLock), PID: pid})
	}
	if err := d.check(runnel, update); err != nil { // before LOCK is created in it
		return nil, err
	}

	lock, err := d.Lock(0, nil)
	if err != nil {
		return nil, err
	}
	err = d.check(runnel, update) // it may have changed before the lock was taken
	if err == nil {
		err = d.finishSwitch()
	}
	if err != nil {
		return nil, errors.Join(err, lock.Close())
	}
	return lock, nil
}

// LockForRestore creates and locks a directory that is missing, empty or an unfinished copy, and refuses any other.
func LockForRestore(dir datadir.Dir) (io.Closer, error) { return destination{dir}.lock("", false) }

// check accepts a directory that is missing, empty or an unfinished copy. With update, it also accepts an unchanged
// backup of the engine whose RUNNEL has the given text, apart from a rise of the format.
func (d destination) check(runnel string, update bool) error {
	info, err := d.FS.Stat(d.Path)
	switch {
	case errors.Is(err, fs.ErrNotExist):
		return nil
	case err == nil && !info.Dir:
		return refuseDestination("is not a directory")
	}

	found := d.WithStagedParts()
	have, err := datadir.ReadText(d.FS, found.Part(datadir.FileRunnel))
	switch {
	case errors.Is(err, fs.ErrNotExist):
		return d.checkEmpty()
	case err != nil || have == datadir.RunnelUnfinished:
		return err
	case !update:
		return refuseDestination("holds a data directory or a backup; move it away first")
	}

	label, err := datadir.ReadText(d.FS, found.Part(datadir.FileBackup))
	switch {
	case errors.Is(err, fs.ErrNotExist):
		return errNotABackup
	case err != nil:
		return err
	case datadir.Raised(have) != datadir.Raised(runnel):
		return refuseDestination("is a backup of another engine")
	}

	generation, err := meta.Generation(d.FS, found.Part(datadir.Meta))
	if err == nil && !strings.Contains(label, "\nstore "+generation+"\n") {
		return errNotABackup // an older version has opened it
	}
	return err
}

// checkEmpty accepts what a new file system, or a backup that was killed at its start, leaves in a directory.
func (d destination) checkEmpty() error {
	infos, err := d.FS.List(d.Path)
	for _, i := range infos {
		if !slices.Contains([]string{datadir.FileLock, datadir.FileRunnelNew, datadir.FileRank, "lost+found"}, i.Name) {
			return refuseDestination("is not empty: it holds %q", i.Name)
		}
	}
	return err
}

// prepare creates an empty staging directory.
func (d destination) prepare() error {
	vfs.RemoveLeftovers(d.FS, d.Path)
	_, err := d.FS.Stat(d.Join(datadir.FileRunnel))
	if errors.Is(err, fs.ErrNotExist) {
		err = d.ReplaceRunnel(datadir.RunnelUnfinished)
	} else if err == nil {
		err = d.FS.SyncDir(d.Path) // the last switch may have been killed before its sync
	}
	if err == nil {
		err = vfs.RemoveTree(d.FS, d.InStaging(""))
	}
	if err != nil {
		return err
	}
	return errors.Join(datadir.MkdirAll(d.FS, d.InStaging(datadir.Meta)), datadir.MkdirAll(d.FS, d.InStaging(datadir.Topics)))
}

// writeList stages BACKUP, once all files are staged.
func (d destination) writeList(list *fileList, t time.Time) (err error) {
	list.time = t.UTC().Format(time.RFC3339Nano)
	list.id = rand.Text()
	list.store, err = meta.Generation(d.FS, d.InStaging(datadir.Meta))
	if err != nil {
		return err
	}
	return datadir.CreateSynced(d.FS, d.InStaging(datadir.FileBackup), list.encode())
}

// commit makes the staged backup the directory's. Replacing RUNNEL is the commit point.
func (d destination) commit() error {
	if err := d.ReplaceRunnel(datadir.RunnelSwitching); err != nil {
		return err
	}
	return d.finishSwitch()
}

// finishSwitch moves the staged parts to their places, if a switch is under way. The directory is locked.
func (d destination) finishSwitch() error {
	parts, err := d.StagedParts()
	if len(parts) == 0 {
		return err
	}

	sync := func() error { return errors.Join(d.FS.SyncDir(d.Path), d.FS.SyncDir(d.InStaging(""))) }
	for _, name := range parts {
		if err := sync(); err != nil {
			return err
		}
		if name == datadir.Topics || name == datadir.Meta { // a rename cannot replace a directory
			if err := d.FS.Rename(d.Join(name), d.InStaging(name+".old")); err != nil && !errors.Is(err, fs.ErrNotExist) {
				return err
			}
		}
		if err := d.FS.Rename(d.InStaging(name), d.Join(name)); err != nil {
			return err
		}
	}
	if err := sync(); err != nil {
		return err
	}

	_ = vfs.RemoveTree(d.FS, d.InStaging("")) // only costs space; the next backup tries again
	return nil
}

// Promote turns a backup into a data directory, which no backup replaces. It does nothing to other directories.
// The directory is locked.
func Promote(dir datadir.Dir, logger *slog.Logger) error {
	d := destination{dir}
	if err := d.finishSwitch(); err != nil {
		return err
	}
	label, _ := datadir.ReadText(d.FS, d.Join(datadir.FileBackup))
	if !strings.Contains(label, "\nstore OPTIONS-") && !hasList(label) {
		return nil
	}
	if made, _ := d.IsMade(); !made {
		return nil // a format that Open refuses
	}

	survey, err := Inspect(context.Background(), dir, ReadAll)
	if err != nil {
		return err
	}
	if survey != nil {
		if err := survey.err(); err != nil {
			return err
		}
		movedTo, err := survey.Tidy()
		if err != nil {
			return err
		}
		if movedTo != "" {
			logger.Warn("files are not part of the backup, set aside", "count", len(survey.Extra), "to", movedTo)
		}
	}
	return errors.Join(d.FS.Remove(d.Join(datadir.FileBackup)), d.FS.SyncDir(d.Path))
}
