package broker

import (
	"crypto/rand"
	"encoding/hex"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"path"
	"strings"
	"time"

	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/meta"
	"github.com/runnelmq/runnel/internal/vfs"
)

// Every name in an engine's directory.
const (
	fileRunnel    = "RUNNEL"
	fileRunnelNew = "RUNNEL.new"
	fileLock      = "LOCK"
	fileBallast   = "BALLAST"
	dirMeta       = "meta"
	dirTopics     = "topics"
	dirQuarantine = "quarantine"
	fileBackup    = "BACKUP"
	dirStaging    = "backup.new"
	dirPins       = "backup.links"

	suffixDelete = "-delete"
	suffixStray  = "-stray"
)

// RUNNEL has three lines: the format and its version, a random engine id, and whether the metadata store exists. It
// says "meta new" before the store is created and "meta made" afterwards. So a store that is missing later is known to
// be lost, while a crash in between only restarts the creation.
const (
	formatLine = "runnel 1\n"
	metaNew    = "meta new\n"
	metaMade   = "meta made\n"
)

// mkdir durably creates a directory and its missing parents.
func mkdir(fsys vfs.FS, dir string) error {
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
		if err := mkdir(fsys, parent); err != nil {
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

// createDir durably creates the engine's directory, unless it already has a store. It creates no file.
func (o *Options) createDir() error {
	if err := mkdir(o.FS, o.Dir); err != nil {
		return err
	}
	if made, _ := o.runnelIsMade(); made { // openMeta reports the error
		return nil
	}
	if err := o.FS.SyncDir(o.Dir); err != nil {
		return err // no name in it could be made durable
	}
	// An earlier Open may have created these directories and crashed before it synced them.
	for dir := o.Dir; path.Dir(dir) != dir; dir = path.Dir(dir) {
		if err := o.FS.SyncDir(path.Dir(dir)); vfs.CannotSyncDir(err) {
			break // so Runnel did not create it
		} else if err != nil {
			return err
		}
	}
	return nil
}

// lockInterval is the time between two attempts to take a lock that is held.
const lockInterval = 20 * time.Millisecond

// lockDir creates the directory and locks it. It waits up to LockTimeout for another engine to close.
func (o *Options) lockDir() (io.Closer, error) {
	if err := o.createDir(); err != nil {
		return nil, fmt.Errorf("create directory: %w", err)
	}
	for begin, first := time.Now(), true; ; first = false {
		lock, err := o.FS.Lock(path.Join(o.Dir, fileLock))
		left := o.LockTimeout - time.Since(begin)
		var held *vfs.LockedError
		switch {
		case err == nil:
			return lock, nil
		case errors.Is(err, vfs.ErrNoLocks):
			return nil, fmt.Errorf("%w: %w", kafka.ErrUnsupported, err)
		case !errors.As(err, &held):
			return nil, fmt.Errorf("lock directory: %w", err)
		case left <= 0 && first:
			return nil, fmt.Errorf("%w: %w", kafka.ErrLocked, err)
		case left <= 0:
			return nil, fmt.Errorf("%w: %w (waited %v)", kafka.ErrLocked, err, o.LockTimeout)
		case first:
			o.Logger.Info("waiting for the directory lock", "dir", o.Dir, "pid", held.PID, "timeout", o.LockTimeout)
		}
		time.Sleep(min(left, lockInterval))
	}
}

// openMeta opens the metadata store of a locked directory and creates missing directories. needsRecovery becomes
// meta.Options.NeedsRecovery.
func (o *Options) openMeta(needsRecovery func()) (*meta.Store, error) {
	if err := (backupDir{o.FS, o.Dir}).promote(); err != nil {
		return nil, err
	}
	made, err := o.readRunnel()
	if err != nil {
		return nil, err
	}
	dir := o.metaDir()
	_, err = o.FS.Stat(dir)
	missing := errors.Is(err, fs.ErrNotExist)
	if err != nil && !missing {
		return nil, err
	}
	if made && missing {
		return nil, fmt.Errorf("%w: %s is there, but the metadata in %s is missing", kafka.ErrCorrupt, fileRunnel, dirMeta)
	}
	for _, d := range []string{dirTopics, dirMeta} {
		if err := mkdir(o.FS, path.Join(o.Dir, d)); err != nil {
			return nil, err
		}
	}
	s, err := meta.Open(meta.Options{
		FS: o.FS, Dir: dir, Create: !made, Ballast: path.Join(o.Dir, fileBallast),
		NeedsRecovery: needsRecovery, Corrupt: o.metaCorrupt,
	})
	if err != nil {
		return nil, err
	}
	if !made {
		if err := o.markMade(); err != nil {
			return nil, errors.Join(err, s.Close())
		}
	}
	return s, nil
}

func (o *Options) metaDir() string { return o.part(dirMeta) }

// readRunnel reads RUNNEL, writing it if it is missing or if a crash left it torn before there was anything else.
func (o *Options) readRunnel() (made bool, err error) {
	name := path.Join(o.Dir, fileRunnel)
	text, err := readText(o.FS, name)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return false, err
	}
	if err == nil {
		if made, known, err := parseRunnel(text); known || err != nil {
			return made, err
		}
	}
	for _, d := range []string{dirMeta, dirTopics} {
		if infos, err := o.FS.List(path.Join(o.Dir, d)); err == nil && len(infos) > 0 {
			return false, fmt.Errorf("%w: %s is missing or damaged, but %s is not empty", kafka.ErrCorrupt, fileRunnel, d)
		}
	}
	return false, o.writeRunnel(metaNew)
}

// parseRunnel parses the text of RUNNEL. known is false if the text is torn, damaged or something else.
func parseRunnel(text string) (made, known bool, err error) {
	switch ours := strings.HasPrefix(text, formatLine); {
	case ours && strings.HasSuffix(text, metaMade):
		return true, true, nil
	case ours && strings.HasSuffix(text, metaNew):
		return false, true, nil
	case text == runnelUnfinished:
		return false, false, CheckCopyFinished(text)
	case !ours && strings.HasPrefix(text, "runnel "):
		line, _, _ := strings.Cut(text, "\n")
		return false, false, fmt.Errorf("%w: the directory has format %q, this version reads %q",
			kafka.ErrUnsupported, line, strings.TrimSpace(formatLine))
	}
	return false, false, nil
}

func (o *Options) writeRunnel(state string) error {
	var id [16]byte
	if _, err := rand.Read(id[:]); err != nil {
		return err
	}
	return o.replaceRunnel(formatLine + "id " + hex.EncodeToString(id[:]) + "\n" + state)
}

func (o *Options) markMade() error {
	text, err := readText(o.FS, path.Join(o.Dir, fileRunnel))
	if err != nil {
		return err
	}
	return o.replaceRunnel(strings.TrimSuffix(text, metaNew) + metaMade)
}

func (o *Options) replaceRunnel(text string) (err error) {
	tmp := path.Join(o.Dir, fileRunnelNew)
	if err := o.FS.Remove(tmp); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	if err := createSynced(o.FS, tmp, []byte(text)); err != nil {
		return err
	}
	if err := o.FS.Rename(tmp, path.Join(o.Dir, fileRunnel)); err != nil {
		return err
	}
	return o.FS.SyncDir(o.Dir)
}

// createSynced creates a file with the bytes b and syncs it, but not its directory.
func createSynced(fsys vfs.FS, name string, b []byte) error {
	f, err := fsys.Create(name, 0)
	if err != nil {
		return err
	}
	if _, err = f.WriteAt(b, 0); err == nil {
		err = f.Sync()
	}
	return errors.Join(err, f.Close())
}

func readText(fsys vfs.FS, name string) (string, error) {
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
