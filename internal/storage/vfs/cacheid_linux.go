package vfs

import (
	"crypto/rand"
	"fmt"
	"os"
	"path/filepath"

	"golang.org/x/sys/unix"
)

// failedSyncAttr is an extended attribute of a directory. It gets a new value when the sync of a file in it fails. The
// kernel reports that failure once, and the next process has to know of it too. The attribute need not reach the disk:
// it matters only while the file system stays mounted.
const failedSyncAttr = "user.runnel.failed-sync"

func noteFailedSync(file string) {
	// A file system that refuses this has usually shut down, and gets a new id when it is mounted again.
	_ = unix.Setxattr(filepath.Dir(file), failedSyncAttr, []byte(rand.Text()[:12]), 0)
}

// CacheID implements FS.CacheID. The id includes the directory's inode, since a copy of a directory that was being written may
// have holes.
func (d *disk) CacheID(dir string) string {
	boot := d.boot()
	if boot == "" {
		return ""
	}
	var st unix.Statx_t
	if unix.Statx(unix.AT_FDCWD, dir, 0, unix.STATX_INO|unix.STATX_BTIME|unix.STATX_MNT_ID_UNIQUE, &st) != nil {
		return ""
	}
	mount := d.mountOf(&st)
	var failed [32]byte
	n, err := unix.Getxattr(dir, failedSyncAttr, failed[:])
	if mount == "" || (err != nil && err != unix.ENODATA) {
		return ""
	}
	return fmt.Sprintf("%s %s %d.%d.%d %s",
		boot, mount, st.Ino, st.Btime.Sec, st.Btime.Nsec, failed[:max(n, 0)])
}

// boot returns bootID. It does not remember a failure, which may be a lack of file descriptors.
func (d *disk) boot() string {
	if known := d.bootID.Load(); known != nil {
		return *known
	}
	id := bootID()
	if id != "" {
		d.bootID.Store(&id)
	}
	return id
}

// mountOf returns mountID. It asks the system once for each mount, if the kernel gives mounts numbers that it never reuses.
func (d *disk) mountOf(st *unix.Statx_t) string {
	if st.Mask&unix.STATX_MNT_ID_UNIQUE == 0 {
		return mountID(st)
	}
	if known, ok := d.mounts.Load(st.Mnt_id); ok {
		return known.(string)
	}
	id := mountID(st)
	d.mounts.Store(st.Mnt_id, id)
	return id
}

// mountID returns an id that tells a mount from all others since the boot, or "" if there is none. The plain mount id is not
// enough: the next mount reuses the number of the last one.
func mountID(st *unix.Statx_t) string {
	if st.Mask&(unix.STATX_MNT_ID|unix.STATX_MNT_ID_UNIQUE) == 0 {
		return "" // before Linux 5.8
	}
	// ext4 and XFS get a new directory in sysfs each time that their device is mounted. It is the same under all bind
	// mounts, so it outlives a container, as the page cache does.
	if device, err := os.Readlink(fmt.Sprintf("/sys/dev/block/%d:%d", st.Dev_major, st.Dev_minor)); err == nil {
		for _, kind := range []string{"ext4", "xfs"} {
			if info, err := os.Stat(filepath.Join("/sys/fs", kind, filepath.Base(device))); err == nil {
				return fmt.Sprint(kind, ":", fileID(info))
			}
		}
	}
	if st.Mask&unix.STATX_MNT_ID_UNIQUE == 0 {
		return "" // before Linux 6.8
	}
	return fmt.Sprint("mount:", st.Mnt_id)
}
