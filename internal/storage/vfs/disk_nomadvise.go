//go:build !linux

package vfs

import (
	"errors"
	"os"

	"github.com/edsrzf/mmap-go"
)

func mapBudget() int64          { return mapsPerDisk }
func datasync(f *os.File) error { return f.Sync() } // F_FULLFSYNC on darwin

func populate([]byte) error                     { return errors.ErrUnsupported }
func requestRead(*os.File, int64, int64)        {}
func writeBack(*os.File, int64, int64) error    { return errors.ErrUnsupported }
func dropCache(*os.File, int64, *mapping) error { return nil }

func mapRegion(f *os.File, size int) (mmap.MMap, error) {
	return mmap.MapRegion(f, size, mmap.RDONLY, 0, 0)
}
