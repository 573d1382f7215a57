//go:build !linux

package vfs

import (
	"io/fs"
	"os"
)

func deviceOf(fs.FileInfo) uint64 { return 0 }

func bootID() string { return "" }

func machineID() string {
	name, _ := os.Hostname() // "" says that it is unknown
	return name
}
