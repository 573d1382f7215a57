//go:build !linux

package machine

// DiskWritten is not known here.
func DiskWritten(string) int64 { return 0 }

// SyncFileSystem does nothing here.
func SyncFileSystem(string) error { return nil }

// FreeSpace is not known here.
func FreeSpace(string) (bytes int64, known bool) { return 0, false }
