//go:build !linux

package machine

import "os"

// NewSpace is plain memory here, and no file: a limit that no log on a disk can reach.
func NewSpace(_ string, size int) (*Space, error) {
	return &Space{bytes: make([]byte, size), unmap: func() error { return nil }}, nil
}

func Datasync(f *os.File) error { return f.Sync() }

// Syncs are not counted here.
func Syncs() int64 { return 0 }

// MapFile reads the file into memory, and maps nothing.
func MapFile(name string) ([]byte, func() error, error) {
	b, err := os.ReadFile(name)
	return b, func() error { return nil }, err
}
