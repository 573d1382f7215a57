//go:build !linux

package vfs

import (
	"io/fs"
	"net"
)

func deviceOf(fs.FileInfo) uint64 { return 0 }

func bootID() string { return "" }

// machineID has the addresses of the network cards, since a copy of the machine's disks brings its name along.
func machineID() (id string) {
	interfaces, _ := net.Interfaces() // "" says that it is unknown
	for _, i := range interfaces {
		id += i.HardwareAddr.String()
	}
	return id
}
