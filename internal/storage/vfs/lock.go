package vfs

import (
	"errors"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"time"
)

// lockTries and lockPause bound how long Lock retries when it is blocked by something other than another Lock. Five seconds are
// longer than a call of Locked takes even in a throttled process. Lock waits that long only if some program keeps a shared lock.
const (
	lockTries = 5000
	lockPause = time.Millisecond
)

// DirLock is the name of a lock file that stands for its directory. On Linux such a lock holds even if someone deletes the file.
const DirLock = "LOCK"

func (d *disk) Lock(name string) (io.Closer, error) {
	if filepath.Base(name) == DirLock {
		d.inherit(filepath.Dir(name))
	}
	for range lockTries {
		f, err := d.createFile(name, 0)
		if err != nil {
			return nil, err
		}
		ok, err := lockFile(f, name)
		if ok {
			return withDirLock(f, name)
		}
		f.Close()
		if err != nil {
			return nil, err
		}
		time.Sleep(lockPause)
	}
	return nil, &LockedError{Name: name}
}

// lockFile takes the exclusive lock on f. It returns false and no error if the caller should reopen the file and retry, which has
// two causes. Either the file was removed between opening and locking, so a lock on it would exclude no other opener. Or the lock
// was refused though it has no holder, because a call of Locked was in the way.
func lockFile(f *os.File, name string) (bool, error) {
	ok, err := flock(f, true)
	if err != nil {
		return false, err
	}
	if !ok {
		if asked, err := flock(f, false); asked || err != nil {
			return false, err
		}
		return false, &LockedError{Name: name, PID: readPID(f)}
	}
	mine, err := f.Stat()
	if err != nil {
		return false, err
	}
	there, err := os.Stat(name)
	if os.IsNotExist(err) || (err == nil && !os.SameFile(mine, there)) {
		return false, nil
	}
	if err != nil {
		return false, err
	}
	writePID(f)
	return true, nil
}

// withDirLock completes the lock of a file. It closes the file if that has been replaced while another opener holds the lock.
func withDirLock(f *os.File, name string) (io.Closer, error) {
	l := diskLock{f: f, dir: openLockedDir(name)}
	if l.dir != nil && !shareDir(l.dir) {
		_ = l.Close() // the refusal says more
		return nil, &LockedError{Name: name}
	}
	return l, nil
}

// diskLock is a lock that is held. dir may be nil.
type diskLock struct{ f, dir *os.File }

// Close unlocks before it closes the file: a child process that is being started shares the file until its exec.
func (l diskLock) Close() error {
	if l.dir != nil {
		unshareDir(l.dir)
		_ = l.dir.Close() // nothing was written
	}
	err := funlock(l.f)
	return errors.Join(err, l.f.Close())
}

func (d *disk) Locked(name string) (held bool, pid int, err error) {
	if held, pid, err = isFileLocked(name); held || err != nil {
		return held, pid, err
	}
	dir := openLockedDir(name)
	if dir == nil {
		return false, 0, nil
	}
	defer dir.Close()
	return isDirShared(dir), 0, nil
}

// isFileLocked tries to take a shared lock, which is refused while the exclusive lock is held.
func isFileLocked(name string) (held bool, pid int, err error) {
	f, err := openFile(name, os.O_RDONLY)
	if errors.Is(err, fs.ErrNotExist) {
		return false, 0, nil
	}
	if err != nil {
		return false, 0, err
	}
	defer f.Close()
	st, err := f.Stat()
	if err == nil && st.IsDir() {
		err = pathError("lock", name, syscall.EISDIR)
	}
	if err != nil {
		return false, 0, err
	}
	free, err := flock(f, false)
	switch {
	case err != nil:
		return false, 0, err
	case free:
		return false, 0, funlock(f)
	}
	return true, readPID(f), nil
}

// writePID records the holder's process id. On a full or failing disk the lock holds without it.
func writePID(f *os.File) {
	if err := f.Truncate(0); err == nil {
		_, _ = f.WriteAt([]byte(strconv.Itoa(os.Getpid())+"\n"), 0)
	}
}

// readPID returns 0 if the holder has not written its process id yet.
func readPID(f *os.File) int {
	var b [32]byte
	n, _ := f.ReadAt(b[:], 0)
	pid, err := strconv.Atoi(strings.TrimSpace(string(b[:n])))
	if err != nil {
		return 0
	}
	return pid
}
