package host

import (
	"fmt"
	"os"
	"strconv"
	"strings"
	"time"
)

// procField returns the first value of a name in a file of "name: value" lines, or "".
func procField(file, name string) string {
	text, _ := os.ReadFile(file)
	for line := range strings.Lines(string(text)) {
		if key, value, _ := strings.Cut(line, ":"); strings.TrimSpace(key) == name {
			return strings.TrimSpace(value)
		}
	}
	return ""
}

// Memory returns the resident bytes of a process without its mapped files, or 0 on a host without /proc.
func Memory(pid int) int64 { return statusBytes(pid, "RssAnon") }

// PeakResident returns the most resident bytes that a process has had, with its mapped files, or 0 on a host without /proc.
func PeakResident(pid int) int64 { return statusBytes(pid, "VmHWM") }

// OwnWrites returns the bytes of the pages that this process has changed in files on a disk, if the host counts them.
func OwnWrites() (bytes int64, known bool) {
	bytes, err := strconv.ParseInt(procField("/proc/self/io", "write_bytes"), 10, 64)
	return bytes, err == nil
}

// OwnReads returns the bytes that this process has read from a disk, and not from the page cache, or 0 if the host does not count them.
func OwnReads() int64 {
	bytes, _ := strconv.ParseInt(procField("/proc/self/io", "read_bytes"), 10, 64)
	return bytes
}

func statusBytes(pid int, name string) int64 {
	field := procField(fmt.Sprintf("/proc/%d/status", pid), name)
	kib, _ := strconv.ParseInt(strings.TrimSuffix(field, " kB"), 10, 64)
	return kib << 10
}

// CPU returns the user and system time of a process, in steps of 10 ms, or 0 on a host without /proc.
func CPU(pid int) time.Duration {
	// The fields are counted from the end of the program's name, which may contain spaces.
	const userField, systemField, tick = 11, 12, 10 * time.Millisecond
	stat := ReadText(fmt.Sprintf("/proc/%d/stat", pid))
	fields := strings.Fields(stat[strings.LastIndex(stat, ")")+1:])
	if len(fields) <= systemField {
		return 0
	}
	user, _ := strconv.Atoi(fields[userField])
	system, _ := strconv.Atoi(fields[systemField])
	return time.Duration(user+system) * tick
}

// OpenFiles returns the number of this process's file descriptors, or 0 on a host without /proc.
func OpenFiles() int {
	files, _ := os.ReadDir("/proc/self/fd")
	return len(files)
}

func kernel() string { return ReadText("/proc/sys/kernel/osrelease") }

// ReadText returns a file's text without surrounding space, or "" if it cannot be read.
func ReadText(file string) string {
	text, _ := os.ReadFile(file)
	return strings.TrimSpace(string(text))
}

// A Load is how long all CPUs of the machine have been busy, and how long they have existed, in the kernel's ticks.
type Load struct{ busy, all int64 }

// LoadNow returns the load so far. It is zero on a host without /proc.
func LoadNow() (l Load) {
	// The fields are user, nice, system, idle, iowait, irq, softirq and steal. Later ones repeat parts of those.
	const idle, waitingForDisk, known = 3, 4, 8
	line, _, _ := strings.Cut(ReadText("/proc/stat"), "\n")
	for i, field := range strings.Fields(strings.TrimPrefix(line, "cpu")) {
		ticks, _ := strconv.ParseInt(field, 10, 64)
		if i < known {
			l.all += ticks
		}
		if i < known && i != idle && i != waitingForDisk {
			l.busy += ticks
		}
	}
	return l
}

// BusySince returns the share of the CPUs that all processes together have used since an earlier load, or 0 if that is not known.
func (l Load) BusySince(earlier Load) float64 {
	return float64(l.busy-earlier.busy) / float64(max(l.all-earlier.all, 1))
}
