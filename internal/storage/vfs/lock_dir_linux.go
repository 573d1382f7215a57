package vfs

import (
	"io"
	"os"
	"path/filepath"

	"golang.org/x/sys/unix"
)

// A directory cannot be opened for writing, so it cannot have an exclusive lock of fcntl. Instead each holder takes a shared one, and looks
// for another. These locks belong to the open file, and do not meet those of flock, which a user's script may hold on the directory.

// shareDir takes a shared lock on an open directory, and reports whether it is the only one. Without such locks it reports true.
func shareDir(dir *os.File) (isAlone bool) {
	_ = unix.FcntlFlock(dir.Fd(), unix.F_OFD_SETLK, wholeFile(unix.F_RDLCK))
	return !isDirShared(dir)
}

// isDirShared reports whether another opener has called shareDir.
func isDirShared(dir *os.File) bool {
	conflict := wholeFile(unix.F_WRLCK)
	err := unix.FcntlFlock(dir.Fd(), unix.F_OFD_GETLK, conflict)
	return err == nil && conflict.Type != unix.F_UNLCK
}

func unshareDir(dir *os.File) {
	_ = unix.FcntlFlock(dir.Fd(), unix.F_OFD_SETLK, wholeFile(unix.F_UNLCK))
}

func wholeFile(kind int16) *unix.Flock_t { return &unix.Flock_t{Type: kind, Whence: io.SeekStart} }

// openLockedDir returns the directory that a lock file stands for, or nil if it stands for none, or that cannot be read.
func openLockedDir(name string) *os.File {
	if filepath.Base(name) != DirLock {
		return nil
	}
	dir, _ := os.Open(filepath.Dir(name))
	return dir
}
