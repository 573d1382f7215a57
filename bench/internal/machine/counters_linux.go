package machine

import (
	"fmt"
	"os"
	"strconv"
	"strings"

	"golang.org/x/sys/unix"
)

// DiskWritten returns the bytes written so far to the block device of dir, or 0 if it has none. The count includes the
// file system's journal, and other processes.
func DiskWritten(dir string) int64 {
	var st unix.Stat_t
	if unix.Stat(dir, &st) != nil {
		return 0
	}
	const sectorsWritten, sectorSize = 6, 512
	dev := uint64(st.Dev)
	text, _ := os.ReadFile(fmt.Sprintf("/sys/dev/block/%d:%d/stat", unix.Major(dev), unix.Minor(dev)))
	fields := strings.Fields(string(text))
	if len(fields) <= sectorsWritten {
		return 0
	}
	sectors, _ := strconv.ParseInt(fields[sectorsWritten], 10, 64)
	return sectors * sectorSize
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
