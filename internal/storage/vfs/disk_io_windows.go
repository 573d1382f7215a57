package vfs

import (
	"io"
	"io/fs"

	"golang.org/x/sys/windows"
)

// On Windows, ReadAt and WriteAt of an os.File take one lock, to restore the file's position. That lock is not fair, so busy
// readers of a segment could keep its writer waiting for minutes. Nothing here uses the position, so these calls go to the
// system directly.

func (f *diskFile) readPlain(p []byte, off int64) (int, error) {
	return f.transfer("read", p, off, io.EOF)
}

func (f *diskFile) writePlain(p []byte, off int64) (int, error) {
	return f.transfer("write", p, off, io.ErrShortWrite)
}

// transfer reads or writes all of p. It returns short if the system stops before that without an error.
func (f *diskFile) transfer(op string, p []byte, off int64, short error) (int, error) {
	const mostAtOnce = 1 << 30 // the system counts in 32 bits
	if off < 0 {
		return 0, pathError(op, f.name, fs.ErrInvalid) // the system would take -1 for the end of the file
	}
	f.unmapping.RLock()
	defer f.unmapping.RUnlock()
	if f.isUnmapped {
		return 0, pathError(op, f.name, fs.ErrClosed)
	}
	handle, n := windows.Handle(f.osf.Fd()), 0
	for n < len(p) {
		part, at := p[n:n+min(len(p)-n, mostAtOnce)], off+int64(n)
		where := windows.Overlapped{Offset: uint32(at), OffsetHigh: uint32(at >> 32)}
		var done uint32
		var err error
		if op == "read" {
			err = windows.ReadFile(handle, part, &done, &where)
		} else {
			err = windows.WriteFile(handle, part, &done, &where)
		}
		n += int(done)
		if err != nil && err != windows.ERROR_HANDLE_EOF {
			return n, pathError(op, f.name, err)
		}
		if done == 0 {
			return n, short
		}
	}
	return n, nil
}
