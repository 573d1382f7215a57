package machine

import (
	"encoding/binary"
	"os"
	"slices"
	"strconv"
	"sync"
	"unsafe"

	"golang.org/x/sys/unix"

	"github.com/runnelmq/runnel/internal/tool/host"
)

// syncEvents are the kernel's tracepoints that every sync of a file or a directory passes: fsync, fdatasync, msync and
// a write with O_DSYNC.
var syncEvents = []string{"ext4/ext4_sync_file_enter", "xfs/xfs_file_fsync", "btrfs/btrfs_sync_file"}

// Syncs returns how many syncs this process has made since the first call. The kernel counts them, so the count is
// the same for every system and changes no system's code. It stays 0 unless the process is root and tracefs is mounted.
func Syncs() (total int64) {
	for _, counter := range syncCounters() {
		var count [8]byte
		if _, err := counter.Read(count[:]); err != nil {
			return 0
		}
		total += int64(binary.NativeEndian.Uint64(count[:]))
	}
	return total
}

// syncCounters stay open as long as the process runs. A counter covers one thread and those that it starts later.
var syncCounters = sync.OnceValue(func() []*os.File {
	const attempts = 20
	for range attempts {
		before := threads()
		counters, err := openSyncCounters(before)
		// A thread that started meanwhile may or may not be covered.
		if err == nil && slices.Equal(before, threads()) {
			return counters
		}
		for _, counter := range counters {
			_ = counter.Close() // nothing was written
		}
	}
	return nil
})

func threads() (ids []int) {
	entries, _ := os.ReadDir("/proc/self/task")
	for _, entry := range entries {
		id, _ := strconv.Atoi(entry.Name())
		ids = append(ids, id)
	}
	return ids
}

// openSyncCounters also returns the counters that it opened before an error.
func openSyncCounters(threads []int) (counters []*os.File, _ error) {
	for _, event := range syncEvents {
		id, err := strconv.ParseUint(host.ReadText("/sys/kernel/tracing/events/"+event+"/id"), 10, 64)
		if err != nil {
			continue // the kernel lacks this file system, or does not tell
		}
		attr := unix.PerfEventAttr{Type: unix.PERF_TYPE_TRACEPOINT, Config: id, Bits: unix.PerfBitInherit}
		attr.Size = uint32(unsafe.Sizeof(attr))
		for _, thread := range threads {
			const anyCPU, noGroup = -1, -1
			fd, err := unix.PerfEventOpen(&attr, thread, anyCPU, noGroup, unix.PERF_FLAG_FD_CLOEXEC)
			if err != nil {
				return counters, err
			}
			counters = append(counters, os.NewFile(uintptr(fd), event))
		}
	}
	return counters, nil
}
