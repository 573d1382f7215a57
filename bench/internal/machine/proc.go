package machine

import (
	"fmt"
	"os"
	"strconv"
	"strings"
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
func Memory(pid int) int64 {
	field := procField(fmt.Sprintf("/proc/%d/status", pid), "RssAnon")
	kib, _ := strconv.ParseInt(strings.TrimSuffix(field, " kB"), 10, 64)
	return kib << 10
}

// OpenFiles returns the number of this process's file descriptors, or 0 on a host without /proc.
func OpenFiles() int {
	files, _ := os.ReadDir("/proc/self/fd")
	return len(files)
}

func kernel() string { return readText("/proc/sys/kernel/osrelease") }

// readText returns a file's text without surrounding space, or "" if it cannot be read.
func readText(file string) string {
	text, _ := os.ReadFile(file)
	return strings.TrimSpace(string(text))
}
