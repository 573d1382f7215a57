package vfs

import (
	"math"
	"os"
	"strconv"
	"strings"

	"github.com/edsrzf/mmap-go"
	"golang.org/x/sys/unix"
)

// mapBudget is how many mappings one engine may have: a quarter of the kernel's limit.
func mapBudget() int64 {
	if n, ok := firstNumber("/proc/sys/vm/max_map_count"); ok {
		return min(n/4, mapsPerDisk)
	}
	return mapsPerDisk
}

// addressBudget is how many bytes one engine may map: a quarter of what the host program leaves of RLIMIT_AS now.
func addressBudget() int64 {
	var r unix.Rlimit
	if unix.Getrlimit(unix.RLIMIT_AS, &r) != nil || r.Cur >= math.MaxInt64 {
		return math.MaxInt64
	}
	pages, ok := firstNumber("/proc/self/statm")
	if !ok {
		return 0
	}
	host := max(pages*int64(os.Getpagesize())-process.addresses.Load(), 0)
	return (int64(r.Cur) - host) / 4
}

// firstNumber reads the number with which a file of /proc begins.
func firstNumber(name string) (int64, bool) {
	b, _ := os.ReadFile(name)
	word, _, _ := strings.Cut(strings.TrimSpace(string(b)), " ")
	n, err := strconv.ParseInt(word, 10, 64)
	return n, err == nil
}

// mapRegion maps the first size bytes of f. After mlockall(MCL_FUTURE) a plain mmap would read them all, pin them, and
// charge them to the host's RLIMIT_MEMLOCK. So it maps one page, unlocks it, and grows that mapping.
func mapRegion(f *os.File, size int) (mmap.MMap, error) {
	// mmap updates the time of access, and may then wait for the file system's journal while it keeps the Go runtime from mapping memory.
	// Only the file's owner may turn that off.
	_, _ = unix.FcntlInt(f.Fd(), unix.F_SETFL, unix.O_NOATIME)
	page, err := mmap.MapRegion(f, 1, mmap.RDONLY, 0, 0)
	if err != nil {
		return nil, err
	}
	var data mmap.MMap
	if err = dropPages(page); err == nil {
		data, err = unix.Mremap(page, size, unix.MREMAP_MAYMOVE)
	}
	if err != nil {
		_ = page.Unmap()
	}
	return data, err
}

// dropPages takes the pages of b out of their mapping. If the host program has locked them, it unlocks them first.
func dropPages(b []byte) error {
	err := unix.Madvise(b, unix.MADV_DONTNEED)
	if err == unix.EINVAL && unix.Munlock(b) == nil {
		err = unix.Madvise(b, unix.MADV_DONTNEED)
	}
	return err
}
