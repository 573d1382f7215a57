package host

import (
	"fmt"
	"os"
	"path/filepath"
	"strconv"
	"strings"

	"golang.org/x/sys/unix"
)

// deviceOf returns the directory in sysfs of the block device that holds dir, or "" if it has none.
func deviceOf(dir string) string {
	var st unix.Stat_t
	if unix.Stat(dir, &st) != nil {
		return ""
	}
	dev := uint64(st.Dev)
	device, _ := filepath.EvalSymlinks(fmt.Sprintf("/sys/dev/block/%d:%d", unix.Major(dev), unix.Minor(dev)))
	return device
}

// statField returns a number from a device's statistics, or 0 if it is missing.
func statField(device string, index int) int64 {
	fields := strings.Fields(ReadText(filepath.Join(device, "stat")))
	if len(fields) <= index {
		return 0
	}
	n, _ := strconv.ParseInt(fields[index], 10, 64)
	return n
}

// DiskCounts returns the bytes written so far to the block device of dir, and the flushes of its cache. Both include
// the file system's journal and other processes, and are 0 if there is no such device.
func DiskCounts(dir string) (bytes, flushes int64) {
	// The kernel counts in sectors of 512 bytes, whatever the device's own size.
	const sectorsWritten, flushRequests, sectorSize = 6, 15, 512
	device := deviceOf(dir)
	if device == "" {
		return 0, 0
	}
	disk := device
	if ReadText(filepath.Join(device, "partition")) != "" {
		disk = filepath.Dir(device) // only a whole disk counts flushes
	}
	return statField(device, sectorsWritten) * sectorSize, statField(disk, flushRequests)
}

// describeFileSystem adds to the name of dir's file system what decides the cost of a sync.
func describeFileSystem(dir string) string {
	description := fileSystem(dir)
	device := deviceOf(dir)
	if device == "" {
		return description
	}
	switch ReadText(filepath.Join("/sys/fs/ext4", filepath.Base(device), "journal_task")) {
	case "": // another file system
	case "<none>":
		description = "ext4 without a journal"
	default:
		description = "ext4 with its journal"
	}
	switch ReadText(filepath.Join(device, "loop", "dio")) {
	case "0":
		description += " on a loop device without direct I/O"
	case "1":
		description += " on a loop device with direct I/O"
	}
	return description
}

// SyncFileSystem writes the dirty pages of dir's file system, so that the next measurement does not pay for them.
func SyncFileSystem(dir string) error {
	f, err := os.Open(dir)
	if err != nil {
		return err
	}
	defer f.Close()
	return os.NewSyscallError("syncfs", unix.Syncfs(int(f.Fd())))
}

// FreeSpace returns the bytes available in dir, if they are known.
func FreeSpace(dir string) (bytes int64, known bool) {
	var st unix.Statfs_t
	err := unix.Statfs(dir, &st)
	return int64(st.Bavail) * int64(st.Bsize), err == nil
}

// DiskUse returns the bytes of the blocks that the files in and below dir take, also those that are only reserved.
func DiskUse(dir string) (bytes int64) {
	_ = filepath.WalkDir(dir, func(name string, _ os.DirEntry, _ error) error {
		var st unix.Stat_t
		if unix.Lstat(name, &st) == nil && st.Mode&unix.S_IFMT == unix.S_IFREG {
			bytes += st.Blocks * 512
		}
		return nil
	})
	return bytes
}

// fileSystem names the file system of a directory.
func fileSystem(dir string) string {
	var st unix.Statfs_t
	if unix.Statfs(dir, &st) != nil {
		return ""
	}
	switch int64(st.Type) {
	case unix.EXT4_SUPER_MAGIC:
		return "ext2/3/4"
	case unix.XFS_SUPER_MAGIC:
		return "xfs"
	case unix.BTRFS_SUPER_MAGIC:
		return "btrfs"
	case unix.TMPFS_MAGIC:
		return "tmpfs"
	case unix.OVERLAYFS_SUPER_MAGIC:
		return "overlay"
	}
	return ""
}
