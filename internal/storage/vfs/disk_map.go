package vfs

import (
	"errors"
	"unsafe"

	"github.com/edsrzf/mmap-go"
)

// mapsPerDisk bounds the mappings of one disk, whatever the kernel would allow.
const mapsPerDisk = 16_000

// mapping is one mapped range of a file, from offset 0.
type mapping struct {
	data mmap.MMap
	// outgrown is the readers' previous, smaller mapping. Windows alias it, so it stays until the file is closed.
	outgrown *mapping
	// residency is set in a mapping of the readers.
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
func (d *disk) mapFile(f *diskFile, size int64, prot int) *mapping {
	if size <= 0 || size > maxMapSize || !d.maps.tryAdd(1, d.maxMaps) {
		return nil
	}
	if d.addresses.tryAdd(size, addressBudget()) {
		if data, err := mapRegion(f.osf, int(size), prot); err == nil {
			return &mapping{data: data}
		}
		d.addresses.add(-size)
	}
	d.maps.add(-1)
	return nil
}

// grow replaces m by a mapping of size bytes, or returns nil and leaves m as it is.
func (d *disk) grow(m *mapping, size int64) *mapping {
	more := size - int64(len(m.data))
	if !d.addresses.tryAdd(more, addressBudget()) {
		return nil
	}
	data, err := remap(m.data, int(size))
	if err != nil {
		d.addresses.add(-more)
		return nil
	}
	return &mapping{data: data}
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

// mapWriter creates the writer's mapping and lets stores begin at low.
func (f *diskFile) mapWriter(low int64) {
	f.mapWrites = false
	f.mu.Lock()
	defer f.mu.Unlock()
	m := f.fs.mapFile(f, f.mapSize(f.reserved), mmap.RDWR)
	if m == nil {
		return
	}
	f.writer.Store(m)
	f.low = low
	f.setHigh()
	f.next = low + aheadAfter
}

// growWriter extends the writer's mapping over the reserved space, or drops it if it cannot. The mapping may move: only
// the writer and the holder of mu use its addresses.
func (f *diskFile) growWriter() {
	m := f.writer.Load()
	if m == nil || f.reserved <= int64(len(m.data)) {
		return
	}
	f.mu.Lock()
	if m = f.fs.grow(m, f.mapSize(f.reserved)); m != nil {
		f.writer.Store(m)
	}
	f.mu.Unlock()
	if m == nil {
		f.dropWriter()
	}
}

// retryStore repeats a store that has faulted as a pwrite, whose error names the cause. A copy-on-write file system, or
// a file with a reflinked copy, needs new blocks even for reserved space, and a full disk then raises a signal. A file
// that another program has truncated keeps its fault: a write would hide the loss.
func (f *diskFile) retryStore(p []byte, off int64, fault error) (int, error) {
	if st, err := f.osf.Stat(); err != nil || st.Size() < f.size.Load() {
		return 0, fault
	}
	f.dropWriter()
	f.inPlace = false
	return f.pwrite(p, off)
}

// dropWriter takes the writer's mapping away, so that writes use pwrite.
func (f *diskFile) dropWriter() {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.mapWrites = false
	_ = f.fs.unmap(f.writer.Swap(nil))
	f.setHigh()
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
	f.fs.resident.use(m.residency, off, end)
	return m.data[off:end:end], nil
}

func (m *mapping) covers(end int64) bool { return m != nil && end <= int64(len(m.data)) }

// mapReader returns the read-only mapping, and first tries to replace it if it does not reach end. The result may be nil or too short.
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
	m := f.fs.mapFile(f, f.mapSize(max(f.size.Load(), end)), mmap.RDONLY)
	if m == nil {
		f.noReadMap.Store(true)
		return nil
	}
	m.outgrown = old
	m.residency = newResidency(f, m.data)
	f.reader.Store(m)
	return m
}

func (f *diskFile) Fault(addr uintptr) (off int64, ok bool) {
	if off, ok = f.writer.Load().offset(addr); ok {
		return off, true
	}
	return f.reader.Load().offset(addr)
}
