package vfs

import (
	"hash/fnv"
	"runtime"

	"golang.org/x/sys/unix"
)

// generation returns a number that tells apart the files that have had the same inode number, or 0 if it is unknown. ext4 and XFS
// reuse an inode number at once. It prefers the file handle, which holds the inode's generation. The time of birth is the second
// choice, because it is only as precise as the kernel's tick.
func generation(name string) uint64 {
	if runtime.GOOS != "android" { // Android kills a process that makes this call
		const handleFID = 0x200 // AT_HANDLE_FID, which an overlay needs
		for _, flags := range []int{0, handleFID} {
			if h, _, err := unix.NameToHandleAt(unix.AT_FDCWD, name, flags|unix.AT_SYMLINK_FOLLOW); err == nil {
				sum := fnv.New64a()
				sum.Write(h.Bytes())
				return sum.Sum64()
			}
		}
	}
	var st unix.Statx_t
	if unix.Statx(unix.AT_FDCWD, name, 0, unix.STATX_BTIME, &st) != nil || st.Mask&unix.STATX_BTIME == 0 {
		return 0
	}
	const spread = 0x9e3779b97f4a7c15 // so that close times and close inode numbers do not cancel out
	return (uint64(st.Btime.Sec)*1e9 + uint64(st.Btime.Nsec)) * spread
}
