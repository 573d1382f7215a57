//go:build !linux

package host

// DiskCounts are not known here.
func DiskCounts(string) (bytes, flushes int64) { return 0, 0 }

func describeFileSystem(string) string { return "" }

// SyncFileSystem does nothing here.
func SyncFileSystem(string) error { return nil }

// FreeSpace is not known here.
func FreeSpace(string) (bytes int64, known bool) { return 0, false }

// DiskUse is not known here.
func DiskUse(string) (bytes int64) { return 0 }
