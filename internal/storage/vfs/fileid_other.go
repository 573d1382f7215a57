//go:build !linux && !windows

package vfs

// generation is unknown here, so Info.ID is only the inode number.
func generation(string) uint64 { return 0 }
