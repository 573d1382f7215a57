package vfs

import (
	"errors"
	"fmt"
	"os"
	"sync"

	"golang.org/x/sys/unix"
)

// fileSystemOf describes f's file system. Unknown, network and FUSE file systems are not mapped. An overlay does not reveal the file
// system under it, and is taken for ext4.
func fileSystemOf(f *os.File) fileSystem {
	var st unix.Statfs_t
	if !is64 || ignoringEINTR(func() error { return unix.Fstatfs(int(f.Fd()), &st) }) != nil {
		return fileSystem{}
	}
	switch int64(st.Type) {
	case unix.EXT4_SUPER_MAGIC, unix.OVERLAYFS_SUPER_MAGIC:
		return fileSystem{mayMap: true, inPlace: true, hasLargeFolios: kernelVersion() >= 6_016}
	case unix.XFS_SUPER_MAGIC:
		return fileSystem{mayMap: true, inPlace: true, hasLargeFolios: kernelVersion() >= 6_006}
	case unix.TMPFS_MAGIC:
		return fileSystem{mayMap: true, inPlace: true}
	case unix.BTRFS_SUPER_MAGIC, unix.F2FS_SUPER_MAGIC:
		return fileSystem{mayMap: true}
	}
	return fileSystem{}
}

// kernelVersion returns 6_016 for Linux 6.16, and 0 if the kernel does not tell.
var kernelVersion = sync.OnceValue(func() int {
	var name unix.Utsname
	var major, minor int
	_ = unix.Uname(&name)
	_, _ = fmt.Sscanf(unix.ByteSliceToString(name.Release[:]), "%d.%d", &major, &minor)
	return 1000*major + minor
})

func allocate(f *os.File, from, to int64) error {
	return ignoringEINTR(func() error { return unix.Fallocate(int(f.Fd()), 0, from, to-from) })
}

func datasync(f *os.File) error {
	return ignoringEINTR(func() error { return unix.Fdatasync(int(f.Fd())) })
}

// dropCache drops the file's clean pages from off on from the page cache. It first removes the pages from the mappings, because
// the kernel keeps mapped pages. With a shared mapping of a file this loses nothing: the next access brings the page back, from
// the disk if it has left the cache.
func dropCache(f *os.File, off int64, m *mapping) error {
	for ; m != nil; m = m.outgrown {
		if err := dropPages(m.data); err != nil {
			return pathError("madvise", f.Name(), err)
		}
	}
	// The kernel keeps a folio that is only partly in the range. The largest is a huge page: one page of 8-byte entries.
	page := int64(os.Getpagesize())
	off &^= page*(page/8) - 1
	err := ignoringEINTR(func() error { return unix.Fadvise(int(f.Fd()), off, 0, unix.FADV_DONTNEED) })
	if err != nil {
		return pathError("fadvise", f.Name(), err)
	}
	return nil
}

// populate reads the pages of b and puts them into their mapping. If a page is not available, it returns an error, where touching it would
// raise a signal. Kernels before 5.14 lack the call.
func populate(b []byte) error {
	return unsupportedIfRefused(ignoringEINTR(func() error { return unix.Madvise(b, unix.MADV_POPULATE_READ) }))
}

// requestRead starts to read n bytes into the page cache. Failing costs only time.
func requestRead(f *os.File, off, n int64) {
	// The kernel cuts a request to the device's limit, which is at least this.
	const leastRequest = 128 << 10
	for done := int64(0); done < n; done += leastRequest {
		_ = unix.Fadvise(int(f.Fd()), off+done, n-done, unix.FADV_WILLNEED)
	}
}

// writeBack starts to write 2n bytes at off to the disk, and waits for the first n.
func writeBack(f *os.File, off, n int64) error {
	return unsupportedIfRefused(ignoringEINTR(func() error {
		if err := unix.SyncFileRange(int(f.Fd()), off, 2*n, unix.SYNC_FILE_RANGE_WRITE); err != nil {
			return err
		}
		return unix.SyncFileRange(int(f.Fd()), off, n, unix.SYNC_FILE_RANGE_WAIT_BEFORE)
	}))
}

// unsupportedIfRefused returns errors.ErrUnsupported if err says that the kernel lacks a call, or that a filter has refused it.
func unsupportedIfRefused(err error) error {
	if err == unix.EINVAL || err == unix.EPERM || err == unix.EACCES || errors.Is(err, errors.ErrUnsupported) {
		return errors.ErrUnsupported
	}
	return err
}

func ignoringEINTR(call func() error) error {
	for {
		if err := call(); err != unix.EINTR {
			return err
		}
	}
}
