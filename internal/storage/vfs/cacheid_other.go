//go:build !linux

package vfs

func noteFailedSync(string) {}

// CacheID is unknown: only Linux tells one mount from the next.
func (d *disk) CacheID(string) string { return "" }
