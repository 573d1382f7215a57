//go:build !linux

package vfs

import (
	"io/fs"
	"net"
)

func deviceOf(fs.FileInfo) uint64 { return 0 }

func bootID() string { return "" }

// machineID identifies the hardware by the addresses of the network cards. The host name would not do, since a copy of the
// machine's disks carries it over.
func machineID() (id string) {
	interfaces, _ := net.Interfaces() // "" says that it is unknown
	for _, i := range interfaces {
		id += i.HardwareAddr.String()
	}
	return id
}
