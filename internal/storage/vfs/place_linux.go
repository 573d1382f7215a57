package vfs

import (
	"bytes"
	"io/fs"
	"os"
	"path/filepath"
	"syscall"
)

func deviceOf(info fs.FileInfo) uint64 {
	if s, ok := info.Sys().(*syscall.Stat_t); ok {
		return uint64(s.Dev)
	}
	return 0
}

func bootID() string {
	id, _ := os.ReadFile("/proc/sys/kernel/random/boot_id") // "" says that it is unknown
	return string(bytes.TrimSpace(id))
}

// machineID identifies the hardware, using only what a copy of the machine's disks would not carry over: the firmware's id, which
// only root can read, and the addresses of the network cards, which most containers cannot see.
func machineID() string {
	names := []string{"/sys/class/dmi/id/product_uuid"}
	devices, _ := filepath.Glob("/sys/class/net/*/device") // virtual interfaces have none
	for _, device := range devices {
		names = append(names, filepath.Join(filepath.Dir(device), "address"))
	}
	var id []byte
	for _, name := range names {
		part, _ := os.ReadFile(name)
		id = append(id, part...)
	}
	return string(id)
}
