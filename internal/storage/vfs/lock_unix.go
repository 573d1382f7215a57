//go:build darwin || dragonfly || freebsd || linux || netbsd || openbsd

package vfs

import (
	"os"

	"golang.org/x/sys/unix"
)

// flock returns false and no error if a conflicting lock is held. The lock belongs to the open file, so it also
// conflicts within one process.
func flock(f *os.File, exclusive bool) (bool, error) {
	how := unix.LOCK_SH | unix.LOCK_NB
	if exclusive {
		how = unix.LOCK_EX | unix.LOCK_NB
	}
	for {
		switch err := unix.Flock(int(f.Fd()), how); err {
		case nil:
			return true, nil
		case unix.EWOULDBLOCK:
			return false, nil
		case unix.EINTR:
		default:
			return false, lockError(f.Name(), err)
		}
	}
}

func funlock(f *os.File) error {
	if err := unix.Flock(int(f.Fd()), unix.LOCK_UN); err != nil {
		return pathError("unlock", f.Name(), err)
	}
	return nil
}

// isLockConflict reports whether pebble's lock was refused because it is held.
func isLockConflict(err error) bool { return err == unix.EAGAIN || err == unix.EACCES }
