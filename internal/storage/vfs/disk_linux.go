package vfs

import (
	"os"
	"syscall"

	"golang.org/x/sys/unix"
)

const canPopulate = is64

// mayMap reports whether f's file system is safe to map. A writer needs an allocated block to stay allocated when it is
// overwritten, which copy-on-write file systems do not promise. Unknown, network and FUSE file systems use pread and pwrite. An
// overlay does not reveal the file system under it: see retryStore.
func mayMap(f *os.File) (read, write bool) {
	if !is64 {
		return false, false
	}
	var st unix.Statfs_t
	for {
		err := unix.Fstatfs(int(f.Fd()), &st)
		if err == unix.EINTR {
			continue
		}
		if err != nil {
			return false, false
		}
		break
	}
	switch int64(st.Type) {
	case unix.EXT4_SUPER_MAGIC, unix.XFS_SUPER_MAGIC, unix.TMPFS_MAGIC, unix.OVERLAYFS_SUPER_MAGIC:
		return true, true
	case unix.BTRFS_SUPER_MAGIC, unix.F2FS_SUPER_MAGIC:
		return true, false
	}
	return false, false
}

func allocate(f *os.File, from, to int64) error {
	return ignoringEINTR(func() error { return unix.Fallocate(int(f.Fd()), 0, from, to-from) })
}

func datasync(f *os.File) error {
	return ignoringEINTR(func() error { return unix.Fdatasync(int(f.Fd())) })
}

// dropCache drops the file's clean pages from off on from the page cache. It first removes the pages from the mappings, because
// the kernel keeps mapped pages. With a shared mapping of a file this loses nothing: the next access brings the page back, from
// the disk if it has left the cache.
func dropCache(f *os.File, off int64, maps ...*mapping) error {
	for _, m := range maps {
		for ; m != nil; m = m.outgrown {
			if err := dropPages(m.data); err != nil {
				return pathError("madvise", f.Name(), err)
			}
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

// populate makes the pages of b present and writable. If a page is not available, it returns an error, where a store would get a
// signal.
func populate(b []byte) error { return unix.Madvise(b, unix.MADV_POPULATE_WRITE) }

// unpopulate takes the pages of b out of the mapping; what was stored in them stays in the page cache. Failing costs
// only time.
func unpopulate(b []byte) { _ = dropPages(b) }

// isNoPopulate reports whether an error of populate comes from a kernel before 5.14, which lacks the call.
func isNoPopulate(err error) bool { return err == syscall.EINVAL }

func ignoringEINTR(call func() error) error {
	for {
		if err := call(); err != unix.EINTR {
			return err
		}
	}
}
