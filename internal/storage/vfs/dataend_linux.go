package vfs

import (
	"errors"

	"golang.org/x/sys/unix"
)

// DataEnd implements the function DataEnd with SEEK_DATA and SEEK_HOLE. Pages that are only in the cache count as data.
func (f *diskFile) DataEnd(off int64) int64 {
	for {
		data, err := f.osf.Seek(off, unix.SEEK_DATA)
		if errors.Is(err, unix.ENXIO) {
			return off
		}
		hole, herr := f.osf.Seek(data, unix.SEEK_HOLE)
		if err != nil || herr != nil || hole <= off {
			return max(off, f.Size())
		}
		off = hole
	}
}
