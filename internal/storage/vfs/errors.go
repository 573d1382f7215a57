package vfs

import (
	"errors"
	"fmt"
	"io"
	"io/fs"
	"syscall"
)

// noSpaceError wraps a file system's own "full" error so that it matches ErrNoSpace.
type noSpaceError struct{ err error }

func (e *noSpaceError) Error() string   { return e.err.Error() }
func (e *noSpaceError) Unwrap() []error { return []error{e.err, ErrNoSpace} }

// errNoSpace is the "full" error of Memory and Sim. It matches ENOSPC too: pebble looks for that.
func errNoSpace(op, name string) error {
	return &noSpaceError{&fs.PathError{Op: op, Path: name, Err: syscall.ENOSPC}}
}

// IsNoSpace reports whether err means that the disk, the quota or the file size limit is exhausted. It also recognises
// the raw kernel errors that pebble's view of a file system returns.
func IsNoSpace(err error) bool { return errors.Is(err, ErrNoSpace) || isNoSpace(err) }

// IsTooManyOpen reports whether err means that the process, or the machine, has as many files open as it may.
func IsTooManyOpen(err error) bool { return isTooManyOpen(err) }

// CannotSyncDir reports whether an error of SyncDir means that this process can never sync the directory: it may not
// read it, or the file system has no such call, as squashfs and erofs. An I/O error is not of this kind.
func CannotSyncDir(err error) bool {
	return errors.Is(err, fs.ErrPermission) || errors.Is(err, errors.ErrUnsupported) ||
		errors.Is(err, syscall.EINVAL) || errors.Is(err, syscall.EROFS) || errors.Is(err, syscall.EBADF)
}

// explainSync names the cause if a sync has failed because the file system has no such call. The system says only "invalid argument".
func explainSync(err error) error {
	if errors.Is(err, syscall.EINVAL) || errors.Is(err, errors.ErrUnsupported) {
		return fmt.Errorf("%w; this file system cannot sync, as with some shared folders and network drives, so a power cut could lose "+
			"files; use a directory on a local disk", err)
	}
	return err
}

// ErrNoLocks matches the errors of Lock and Locked on a file system that cannot lock files.
var ErrNoLocks = errors.New("the file system does not support locks")

// lockError describes the failure of a system call that locks.
func lockError(name string, err error) error {
	if errors.Is(err, syscall.ENOLCK) || errors.Is(err, syscall.EINVAL) || errors.Is(err, errors.ErrUnsupported) {
		err = fmt.Errorf("%w: %w", ErrNoLocks, err)
	}
	return pathError("lock", name, err)
}

// PebbleLockError turns an error of Lock in pebble's view of a file system into one of FS.Lock. Pebble returns the bare
// error number, or a text if this process holds the lock.
func PebbleLockError(name string, err error) error {
	var errno syscall.Errno
	switch {
	case err == nil, errors.As(err, new(*fs.PathError)), errors.As(err, new(*LockedError)):
		return err
	case errors.As(err, &errno) && !isLockConflict(errno):
		return lockError(name, err)
	}
	return &LockedError{Name: name}
}

// Unlimited is the size that Free returns if there is no limit: enough for every rule, and too small to overflow.
const Unlimited = 1 << 50

// errReadOnly is the error of a write to a file opened by OpenRead.
func errReadOnly(op, name string) error {
	return &fs.PathError{Op: op, Path: name, Err: fmt.Errorf("opened read-only: %w", fs.ErrPermission)}
}

func errOutOfRange(name string, off int64, n int, size int64) error {
	return fmt.Errorf("%s: %d bytes at %d reach beyond the size %d: %w", name, n, off, size, io.ErrUnexpectedEOF)
}

func pathError(op, name string, err error) error {
	return &fs.PathError{Op: op, Path: name, Err: err}
}

// readWindow implements Window by copying. It reads the n bytes of r at off into *buf, which it replaces if it is too small.
func readWindow(r io.ReaderAt, name string, off int64, n int, buf *[]byte) ([]byte, error) {
	if cap(*buf) < n {
		*buf = make([]byte, n)
	}
	p := (*buf)[:n]
	if got, err := r.ReadAt(p, off); got < n {
		if err == io.EOF {
			return nil, errOutOfRange(name, off, n, off+int64(got))
		}
		return nil, err
	}
	return p, nil
}
