package replica

import (
	"errors"
	"io/fs"
	"path"
	"strconv"

	"github.com/runnelmq/runnel/internal/storage/datadir"
	"github.com/runnelmq/runnel/internal/storage/vfs"
)

// superseded/ has what the last takeover has set aside: a whole data directory, or only topics/ with the records that the copy lacks.
// These are the names beside that.
const (
	// dirUnsent has the records of the whole directory that the copy lacks. Only if it exists may the next takeover remove the whole.
	dirUnsent = "unsent"
	// dirPartial becomes dirUnsent, or topics/, once it is complete.
	dirPartial = "unsent.new"
	// dirEarlier has a numbered directory for each earlier takeover, with at least topics/. Only the user removes those.
	dirEarlier = "earlier"
)

// supersededDir is the directory superseded/.
type supersededDir struct{ datadir.Dir }

func supersededOf(dir datadir.Dir) supersededDir {
	return supersededDir{datadir.Dir{FS: dir.FS, Path: dir.Join(datadir.Superseded)}}
}

func (d supersededDir) has(name string) (bool, error) {
	_, err := d.FS.Stat(d.Join(name))
	if errors.Is(err, fs.ErrNotExist) {
		return false, nil
	}
	return err == nil, err
}

// replaceableParts are the parts of a whole directory that have no record that is missing from both the copy and dirUnsent. RUNNEL is
// first, so that the rest of an interrupted removal cannot be opened.
var replaceableParts = append([]string{datadir.FileRunnel, datadir.Meta, datadir.Topics}, datadir.JournalFiles[:]...)

// replaceableSize estimates the bytes that vacate frees.
func (d supersededDir) replaceableSize() int64 {
	size := sizeOfTree(d.FS, d.Join(dirPartial))
	if hasUnsent, _ := d.has(dirUnsent); hasUnsent { // vacate reports an error
		size += sizeOfTree(d.FS, d.Join(datadir.Meta)) + sizeOfTree(d.FS, d.Join(datadir.Topics))
	}
	return size
}

// vacate makes way for another takeover. The records that the copy lacks move to dirEarlier, with their whole directory if they have not
// been picked out of it. After a crash, the next call continues.
func (d supersededDir) vacate() error {
	if err := vfs.RemoveTree(d.FS, d.Join(dirPartial)); err != nil {
		return err
	}
	hasUnsent, unsentErr := d.has(dirUnsent)
	hasTopics, topicsErr := d.has(datadir.Topics)
	hasQuarantine, quarantineErr := d.has(datadir.Quarantine)
	if err := errors.Join(unsentErr, topicsErr, quarantineErr); err != nil {
		return err
	}
	if hasTopics && !hasUnsent {
		return d.moveToEarlier(datadir.Topics)
	}

	for _, name := range replaceableParts {
		if err := vfs.RemoveTree(d.FS, d.Join(name)); err != nil {
			return err
		}
	}
	if !hasUnsent && !hasQuarantine { // there was no takeover, or the user has taken the logs away
		return nil
	}
	if err := datadir.MkdirAll(d.FS, d.Join(dirUnsent)); err != nil {
		return err
	}
	return d.moveToEarlier(dirUnsent)
}

// moveToEarlier moves a directory of logs, and the parts that are left beside it, to the first numbered directory without topics/.
func (d supersededDir) moveToEarlier(logs string) error {
	partitions, err := d.FS.List(d.Join(logs))
	if err != nil {
		return err
	}
	hasQuarantine, err := d.has(datadir.Quarantine)
	if err != nil {
		return err
	}
	if logs == dirUnsent && len(partitions) == 0 && !hasQuarantine {
		return d.FS.Remove(d.Join(logs))
	}

	var to string
	for number, isTaken := 1, true; isTaken; number++ {
		to = path.Join(dirEarlier, strconv.Itoa(number))
		if isTaken, err = d.has(path.Join(to, datadir.Topics)); err != nil {
			return err
		}
	}
	to = d.Join(to)
	if err := datadir.MkdirAll(d.FS, to); err != nil {
		return err
	}
	for _, name := range append([]string{datadir.FileRunnel, datadir.Meta}, uncopiedParts...) {
		if err := d.FS.Rename(d.Join(name), path.Join(to, name)); err != nil && !errors.Is(err, fs.ErrNotExist) {
			return err
		}
	}
	// The logs go last, and durably so, because they say that the number is taken.
	if err := errors.Join(d.FS.SyncDir(to), d.FS.SyncDir(d.Path)); err != nil {
		return err
	}
	if err := d.FS.Rename(d.Join(logs), path.Join(to, datadir.Topics)); err != nil {
		return err
	}
	return errors.Join(d.FS.SyncDir(to), d.FS.SyncDir(d.Path))
}

// write copies each tail into a segment of its own. The directory with this name appears only when it has all of them.
func (d supersededDir) write(name string, unsent tails) error {
	logs := d.Join(dirPartial)
	if err := datadir.MkdirAll(d.FS, logs); err != nil {
		return err
	}
	_ = vfs.Restrict(d.FS, logs, vfs.OwnerOnly) // fails only where there are no permissions
	for _, t := range unsent.all {
		segment := path.Join(logs, t.dir, t.newName)
		if err := datadir.MkdirAll(d.FS, path.Dir(segment)); err != nil {
			return err
		}
		if err := datadir.CreateSynced(d.FS, segment, nil); err != nil {
			return err
		}
		if err := copyBytes(unsent.view.FS, t.pathIn(unsent.view), t.at, t.size, d.FS, segment); err != nil {
			return err
		}
		if err := d.FS.SyncDir(path.Dir(segment)); err != nil {
			return err
		}
	}
	if err := d.FS.Rename(logs, d.Join(name)); err != nil {
		return err
	}
	return d.FS.SyncDir(d.Path)
}
