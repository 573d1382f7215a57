package vfs

import (
	"os"

	"golang.org/x/sys/unix"
)

func fileSystemOf(*os.File) fileSystem { return fileSystem{mayMap: is64} }

// allocate preallocates space, contiguous if possible, and then sets the file's size, which F_PREALLOCATE does not do. Without
// F_ALLOCATEALL, the call may succeed with less than was asked for.
func allocate(f *os.File, from, to int64) error {
	st, err := f.Stat()
	if err != nil {
		return err
	}
	if to <= st.Size() {
		return nil
	}
	store := unix.Fstore_t{Flags: unix.F_ALLOCATECONTIG | unix.F_ALLOCATEALL, Posmode: unix.F_PEOFPOSMODE, Length: to - st.Size()}
	if unix.FcntlFstore(f.Fd(), unix.F_PREALLOCATE, &store) != nil {
		store.Flags = unix.F_ALLOCATEALL
		if err := unix.FcntlFstore(f.Fd(), unix.F_PREALLOCATE, &store); err == unix.ENOSPC {
			return err // any other error: the file system cannot, and WriteAt will say when it is full
		}
	}
	return f.Truncate(to)
}
