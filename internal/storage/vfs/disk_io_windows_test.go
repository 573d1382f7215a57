package vfs

import (
	"io"
	"io/fs"
	"path"
	"testing"

	"github.com/runnelmq/runnel/internal/test/kit"
)

func createOnDisk(t *testing.T) *diskFile {
	d := NewDisk()
	t.Cleanup(func() { d.Close() })
	return kit.Must(d.Create(path.Join(NameOf(t.TempDir()), "a"), 1<<20))(t).(*diskFile)
}

// Reads and writes do not wait for the lock of the os.File, with which readers would starve the writer.
func TestReadsAndWritesBypassTheFileLock(t *testing.T) {
	f := createOnDisk(t)
	defer f.Close()
	// The callback runs under that lock.
	kit.Check(t, kit.Must(f.osf.SyscallConn())(t).Read(func(uintptr) bool {
		kit.Must(f.WriteAt([]byte("record"), 2))(t)
		kit.Eq(t, "window", string(window(t, f, 2, 6)), "record")
		n, err := f.ReadAt(make([]byte, 10), 2)
		kit.Is(t, err, io.EOF)
		kit.Eq(t, "bytes read", n, 6)
		return true
	}))
}

// Neither a negative offset nor the handle of a closed file reaches the system.
func TestReadsAndWritesRefuseMisuse(t *testing.T) {
	f := createOnDisk(t)
	_, err := f.WriteAt([]byte("a"), -1)
	kit.Is(t, err, fs.ErrInvalid)
	kit.Check(t, f.Close())
	_, err = f.ReadAt(make([]byte, 1), 0)
	kit.Is(t, err, fs.ErrClosed)
}
