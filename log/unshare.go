package log

import (
	"errors"
	"fmt"
	"path"
	"strings"

	"github.com/runnelmq/runnel/internal/storage/vfs"
)

// Unshare prepares a file for changes in place. If a backup may share the file through a hard link, Unshare durably replaces it with a
// copy of its first keep bytes. Every existing file must pass through Unshare before it is opened for writing.
func Unshare(fsys vfs.FS, name string, keep int64) error {
	if shared, err := vfs.Shared(fsys, name); !shared {
		return err
	}
	tmp := name + suffixCopy
	err := removeFile(fsys, tmp) // left by a crash
	if err == nil {
		err = copyHead(fsys, tmp, name, keep)
	}
	if err == nil {
		err = replaceByCopy(fsys, tmp, name)
	}
	if err != nil {
		return errors.Join(fmt.Errorf("copy %s, which has another hard link: %w", name, err), removeFile(fsys, tmp))
	}
	return fsys.SyncDir(path.Dir(name))
}

// replaceByCopy renames tmp over name. Windows refuses that while the file is open, as it is in a failed log that still serves reads. A
// segment is then replaced through a .swap file, as in compaction, so that recovery can finish the job after a crash. Other files are
// hints, and a crash may lose them.
func replaceByCopy(fsys vfs.FS, tmp, name string) error {
	err := fsys.Rename(tmp, name)
	if err == nil || !vfs.HasWindowsRules(fsys) {
		return err
	}
	stem, isSegment := strings.CutSuffix(name, suffixLog)
	if !isSegment {
		return renameOver(fsys, tmp, name)
	}
	if err := fsys.Rename(tmp, stem+suffixSwap); err != nil {
		return err
	}
	if err := fsys.SyncDir(path.Dir(name)); err != nil {
		return err
	}
	return renameOver(fsys, stem+suffixSwap, name)
}

// copyHead creates and syncs a file with up to n first bytes of another, and with its modification time.
func copyHead(fsys vfs.FS, to, from string, n int64) (err error) {
	info, err := fsys.Stat(from)
	if err != nil {
		return err
	}
	src, err := fsys.OpenRead(from)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, src.Close()) }()
	dst, err := fsys.Create(to, 0)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, dst.Close()) }()
	keepPrivate(fsys, to, from)
	if err := copyRange(dst, src, 0, min(n, info.Size)); err != nil {
		return err
	}
	_ = fsys.SetModTime(to, info.ModTime) // a later time only delays retention
	return dst.Sync()
}

// keepPrivate restricts the permissions of a new file or directory to those of the originals, whose bytes it will hold. It ignores
// errors, which occur only on a file system without permissions, and for a directory that another user has provided.
func keepPrivate(fsys vfs.FS, name string, originals ...string) {
	_ = vfs.Restrict(fsys, name, vfs.PrivacyOf(fsys, originals...))
}
