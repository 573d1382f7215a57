//go:build !linux

package vfs

import (
	"errors"
	"os"

	"github.com/edsrzf/mmap-go"
)

// Off Linux writers are never mapped, so there is nothing to populate.
const canPopulate = false

func populate([]byte) error     { return nil }
func isNoPopulate(error) bool   { return true }
func mapBudget() int64          { return mapsPerDisk }
func datasync(f *os.File) error { return f.Sync() } // F_FULLFSYNC on darwin

func dropCache(*os.File, int64, ...*mapping) error { return nil }

func unpopulate([]byte) {}

func mapRegion(f *os.File, size, prot int) (mmap.MMap, error) {
	return mmap.MapRegion(f, size, prot, 0, 0)
}

func remap(mmap.MMap, int) (mmap.MMap, error) { return nil, errors.ErrUnsupported }
