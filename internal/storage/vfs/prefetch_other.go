//go:build !amd64

package vfs

// Prefetch is a hint to the processor on amd64, and does nothing here.
func Prefetch(p []byte, off, n int) {}
