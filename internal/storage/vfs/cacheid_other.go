//go:build !linux

package vfs

func noteFailedSync(string) {}

// CacheID returns "", for unknown: only Linux can tell one mount from the next.
func (d *disk) CacheID(string) string { return "" }
