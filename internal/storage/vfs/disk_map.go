package vfs

import (
	"errors"
	"unsafe"

	"github.com/edsrzf/mmap-go"
)

// mapsPerDisk bounds the mappings of one disk, whatever the kernel would allow.
const mapsPerDisk = 16_000

// mapping is one read-only mapped range of a file, from offset 0.
type mapping struct {
	data mmap.MMap
	// outgrown is the file's previous, smaller mapping. Windows alias it, so it stays until the file is closed.
	outgrown  *mapping
	residency *residency
}

func (m *mapping) offset(addr uintptr) (int64, bool) {
	for ; m != nil; m = m.outgrown {
		base := uintptr(unsafe.Pointer(unsafe.SliceData(m.data)))
		if addr >= base && addr-base < uintptr(len(m.data)) {
			return int64(addr - base), true
		}
	}
	return 0, false
}

// minMapSize is the size of a growing file's first mapping.
const minMapSize = 1 << 20

// mapSize returns how many bytes to map for a file of this size. The result grows fourfold, so that few mappings are outgrown.
func (f *diskFile) mapSize(size int64) int64 {
	n := int64(minMapSize)
	for n < size && n < Unlimited {
		n *= 4
	}
	if size <= f.limit {
		return min(n, f.limit)
	}
	return n
}

// mapFile maps the first size bytes of f, which may be shorter than that. It returns nil if it cannot: mappings are optional.
func (d *disk) mapFile(f *diskFile, size int64) *mapping {
	if size <= 0 || size > maxMapSize || !d.maps.tryAdd(1, d.maxMaps) {
		return nil
	}
	if d.addresses.tryAdd(size, addressBudget()) {
		if data, err := mapRegion(f.osf, int(size)); err == nil {
			return &mapping{data: data, residency: newResidency(f, data)}
		}
		d.addresses.add(-size)
	}
	d.maps.add(-1)
	return nil
}

// unmap frees m, which may be nil, and the mappings that it has outgrown.
func (d *disk) unmap(m *mapping) (err error) {
	for ; m != nil; m = m.outgrown {
		d.maps.add(-1)
		d.addresses.add(-int64(len(m.data)))
		err = errors.Join(err, freeMapping(&mapping{data: m.data})) // a copy: Fault may be reading m
	}
	return err
}

func (f *diskFile) Window(off int64, n int, buf *[]byte) ([]byte, error) {
	end := off + int64(n)
	if size := f.size.Load(); off < 0 || n < 0 || end < off || (end > size && (f.write || end > f.refreshSize())) {
		return nil, errOutOfRange(f.name, off, n, f.size.Load())
	}
	m := f.reader.Load()
	if !m.covers(end) {
		if m = f.mapReader(end); !m.covers(end) {
			return readWindow(f, f.name, off, n, buf)
		}
	}
	if m.residency.load(off, end) {
		return m.data[off:end:end], nil
	}
	p, err := readWindow(f, f.name, off, n, buf)
	if err == nil {
		m.residency.noteRead(off, end)
	}
	return p, err
}

func (m *mapping) covers(end int64) bool { return m != nil && end <= int64(len(m.data)) }

// mapReader returns the mapping, and first tries to replace it if it does not reach end. The result may be nil or too short.
func (f *diskFile) mapReader(end int64) *mapping {
	if f.noReadMap.Load() {
		return nil
	}
	f.mu.Lock()
	defer f.mu.Unlock()
	old := f.reader.Load()
	if old.covers(end) || f.noReadMap.Load() {
		return old
	}
	m := f.fs.mapFile(f, f.mapSize(max(f.size.Load(), end)))
	if m == nil {
		f.noReadMap.Store(true)
		return nil
	}
	m.outgrown = old
	f.reader.Store(m)
	return m
}

func (f *diskFile) Fault(addr uintptr) (off int64, ok bool) { return f.reader.Load().offset(addr) }
