package vfs

// Prefetch asks the processor to load the n bytes that begin off bytes after the start of p into its cache. It does not
// wait for them. They may lie beyond p, and need not be mapped: a prefetch never faults.
//
//go:noescape
func Prefetch(p []byte, off, n int)
