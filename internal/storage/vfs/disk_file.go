package vfs

import (
	"errors"
	"io"
	"io/fs"
	"os"
	"sync"
	"sync/atomic"
)

// mapAfter is how many bytes must be written to a reopened file before it gets a mapping for its writer: most
// partitions that are opened are written to rarely or never.
const mapAfter = 256 << 10

// diskFile is an open file. The fields above the dashed line belong to the writer: WriteAt, Reserve and Truncate are called by
// one goroutine at a time, so these fields need no lock.
type diskFile struct {
	low, high int64 // what may be stored through the writer's mapping: mapped, and its blocks allocated
	fs        *disk
	osf       *os.File
	name      string
	limit     int64
	reserved  int64 // bytes whose blocks are allocated
	written   int64 // by pwrite, for mapAfter
	next      int64 // a write that ends beyond it asks for more pages ahead
	starved   bool  // the window has been cut short by the end of the reserved space
	write     bool
	mapWrites bool // the writer may get a mapping, and has not been given one yet
	noReserve bool // the file system cannot fallocate
	inPlace   bool // the file system overwrites blocks where they are
	isCounted bool // in disk.writers
	pace      writePace

	// ----

	size      atomic.Int64
	syncs     atomic.Uint32 // that have ended
	syncing   atomic.Bool
	writer    atomic.Pointer[mapping]
	reader    atomic.Pointer[mapping]
	noReadMap atomic.Bool
	ahead     aheadState

	// unmapping keeps Close from freeing a mapping whose pages are being dropped. mu would make readers wait for the writer's disk.
	// On Windows it also keeps Close from freeing the handle during a read or a write.
	unmapping  sync.RWMutex
	isUnmapped bool

	// mu is held while a mapping is created, moved or freed, and by the fault-ahead helper while it works on one.
	mu struct {
		sync.Mutex
		closed bool
		kept   int64 // what lies before it has been taken out of the writer's mapping, see unpopulateWritten
	}
}

func (d *disk) newFile(osf *os.File, name string, limit int64, write bool) *diskFile {
	f := &diskFile{fs: d, osf: osf, name: name, limit: limit, write: write}
	var mayRead, mayWrite bool
	if limit > 0 {
		mayRead, mayWrite = mayMap(osf)
	}
	f.noReadMap.Store(!mayRead)
	f.mapWrites = mayWrite && write
	f.inPlace = f.mapWrites
	f.isCounted = f.mapWrites
	if f.isCounted {
		d.writers.Add(1)
	}
	return f
}

func (f *diskFile) Name() string { return f.name }

// WriteAt is the hot path of every append.
func (f *diskFile) WriteAt(p []byte, off int64) (int, error) {
	end := off + int64(len(p))
	if n := f.syncs.Load(); n != f.pace.syncs {
		f.pace.restart(n)
		f.repopulate(end)
	}
	f.pace.count(int64(len(p)), end, f.syncing.Load())
	if f.pace.synced {
		return f.writeSynced(p, off)
	}
	if len(p) >= largeWrite && f.isOneOfMany(bulkBytes) {
		return f.writeChecked(p, off)
	}
	if off < f.low || off >= f.high || end > f.high {
		return f.writeUnmapped(p, off)
	}
	if end > f.next && !f.isOneOfMany(minWindow) { // otherwise a sync would write more empty pages than records
		f.requestAhead(end)
	}
	n, err := f.store(p, off)
	if err != nil {
		return f.retryStore(p, off, err)
	}
	return n, nil
}

// headFirst is how many bytes of a write are stored before the others. They hold a batch's header, which tells recovery
// how far a torn batch reaches.
const headFirst = 64

func (f *diskFile) store(p []byte, off int64) (n int, err error) {
	defer Catch(Arm(), f, &err)
	dst := f.writer.Load().data[off:]
	if len(p) > headFirst { // copy may store the first bytes last
		*(*[headFirst]byte)(dst) = [headFirst]byte(p)
	}
	return copy(dst, p), nil
}

// pwrite writes with a system call. It goes to the same page cache as a store into the mapping, so the two may be mixed.
func (f *diskFile) pwrite(p []byte, off int64) (int, error) {
	n, err := f.writePlain(p, off)
	if end := off + int64(n); n > 0 && end > f.size.Load() {
		f.size.Store(end)
	}
	f.written += int64(n)
	return n, spaceError(err)
}

// writeUnmapped writes bytes that the writer's mapping does not cover, and creates that mapping if it is due.
func (f *diskFile) writeUnmapped(p []byte, off int64) (int, error) {
	n, err := f.pwrite(p, off)
	if err == nil && f.mapWrites && f.written >= mapAfter {
		f.mapLate(off + int64(n))
	}
	return n, err
}

// writeChecked writes with pwrite where a store would be possible. If another program has truncated the file, the store would fault,
// while pwrite would fill the gap and hide the loss. So writeChecked first looks at the size.
func (f *diskFile) writeChecked(p []byte, off int64) (int, error) {
	if f.high > 0 || f.mapWrites {
		if size, err := f.osf.Seek(0, io.SeekEnd); err == nil && size < f.size.Load() {
			return 0, &FaultError{File: f.name, Off: off}
		}
	}
	return f.pwrite(p, off)
}

// mapLate creates the writer's mapping, for the bytes from off on. It first allocates those bytes: the file
// may have holes there if a tool has copied it sparsely, and a store must never need a new block.
func (f *diskFile) mapLate(off int64) {
	if size := f.size.Load(); off < size {
		if allocate(f.osf, off, size) != nil {
			f.mapWrites = false
			return
		}
	}
	f.reserved = f.size.Load()
	f.mapWriter(off)
}

func (f *diskFile) Size() int64 {
	if !f.write { // another opener may be writing it
		return f.refreshSize()
	}
	return f.size.Load()
}

// refreshSize asks the file system for the size of a file that another opener may be writing.
func (f *diskFile) refreshSize() int64 {
	if st, err := f.osf.Stat(); err == nil {
		f.size.Store(st.Size())
	}
	return f.size.Load()
}

func (f *diskFile) Reserve(size int64) error {
	if !f.write {
		return errReadOnly("reserve", f.name)
	}
	if size <= f.reserved {
		return nil
	}
	old := f.size.Load()
	if f.noReserve {
		if size <= old {
			return nil
		}
		return f.Truncate(size)
	}
	err := allocate(f.osf, f.reserved, size)
	switch {
	case errors.Is(err, errors.ErrUnsupported):
		f.noReserve = true
		f.dropWriter()
		return f.Reserve(size)
	case err != nil:
		err = spaceError(pathError("reserve", f.name, err))
		// A failed fallocate may keep what fitted, and the size may have grown with it. Undo that, or the file would hold
		// the last free space of the disk.
		if size > old {
			if terr := f.osf.Truncate(old); terr != nil {
				err = errors.Join(err, terr)
			}
		}
		return err
	}
	f.reserved = size
	if size > old {
		f.size.Store(size)
	}
	f.growWriter()
	f.setHigh()
	return nil
}

func (f *diskFile) Truncate(size int64) error {
	if !f.write {
		return errReadOnly("truncate", f.name)
	}
	// The fault-ahead helper takes the same lock: it must not populate pages that are about to go.
	f.mu.Lock()
	defer f.mu.Unlock()
	if err := f.osf.Truncate(size); err != nil {
		return spaceError(err)
	}
	f.ahead.clamp(size)
	f.pace.blank = min(f.pace.blank, size)
	f.mu.kept = min(f.mu.kept, size&^(f.fs.ahead.page-1))
	f.size.Store(size)
	f.reserved = min(f.reserved, size)
	f.setHigh()
	f.next = min(f.next, size+aheadAfter)
	return nil
}

// setHigh recomputes high, the end of the range that stores may use. Call it after each change of the writer's mapping or of the
// reserved space.
func (f *diskFile) setHigh() {
	f.high = 0
	if w := f.writer.Load(); w != nil {
		f.high = min(int64(len(w.data)), f.reserved)
	}
	if f.starved {
		f.starved = false
		f.next = 0
	}
}

func (f *diskFile) Sync() error {
	if !f.write {
		return errReadOnly("sync", f.name)
	}
	f.syncing.Store(true)
	defer f.syncing.Store(false)
	f.unpopulateWritten()
	if err := syncFile(f.osf); err != nil {
		noteFailedSync(f.name)
		return spaceError(pathError("sync", f.name, err))
	}
	f.syncs.Add(1)
	return nil
}

func (f *diskFile) DropCache(off int64) error {
	f.mu.Lock()
	defer f.mu.Unlock()
	return dropCache(f.osf, off, f.writer.Load(), f.reader.Load())
}

func (f *diskFile) Close() error {
	f.mu.Lock()
	if f.mu.closed {
		f.mu.Unlock()
		return pathError("close", f.name, fs.ErrClosed)
	}
	f.mu.closed = true
	if f.isCounted {
		f.fs.writers.Add(-1)
	}
	f.low, f.high = 0, 0
	f.noReadMap.Store(true)
	f.unmapping.Lock()
	f.isUnmapped = true
	f.unmapping.Unlock()
	err := errors.Join(f.fs.unmap(f.writer.Swap(nil)), f.fs.unmap(f.reader.Swap(nil)))
	f.mu.Unlock()
	return errors.Join(err, f.osf.Close())
}
