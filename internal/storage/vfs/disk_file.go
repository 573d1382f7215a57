package vfs

import (
	"errors"
	"io"
	"io/fs"
	"os"
	"sync"
	"sync/atomic"
)

// diskFile is an open file. The fields above the dashed line belong to the writer: WriteAt, Reserve and Truncate are called by
// one goroutine at a time, so these fields need no lock.
type diskFile struct {
	fs         *disk
	osf        *os.File
	name       string
	limit      int64
	openedSize int64 // the size that Open has found
	reserved   int64 // bytes whose blocks are allocated
	write      bool
	noReserve  bool       // the file system cannot fallocate
	kind       fileSystem // zero if limit is 0
	pace       writePace

	// ----

	size      atomic.Int64
	written   atomic.Int64  // the bytes from here on are only reserved
	synced    atomic.Int64  // the value of written when the last sync began
	syncs     atomic.Uint32 // that have ended
	reader    atomic.Pointer[mapping]
	noReadMap atomic.Bool

	// unmapping keeps Close from freeing a mapping whose pages are being dropped. On Windows it also keeps Close from freeing the handle
	// during a read or a write.
	unmapping  sync.RWMutex
	isUnmapped bool

	// mu is held while a mapping is created or freed.
	mu struct {
		sync.Mutex
		closed bool
	}
}

// fileSystem is what is known of the file system under a file.
type fileSystem struct {
	mayMap         bool
	inPlace        bool // it overwrites blocks where they are, which copy-on-write file systems do not
	hasLargeFolios bool // it caches a large write in one piece
}

func (d *disk) newFile(osf *os.File, name string, size, limit int64, write bool) *diskFile {
	f := &diskFile{fs: d, osf: osf, name: name, limit: limit, write: write, openedSize: size, reserved: size}
	f.size.Store(size)
	f.written.Store(size)
	f.pace.blank = size
	if limit > 0 {
		f.kind = fileSystemOf(osf)
	}
	f.noReadMap.Store(!f.kind.mayMap)
	return f
}

func (f *diskFile) Name() string { return f.name }

func (f *diskFile) ReadAt(p []byte, off int64) (int, error) {
	defer f.fs.watch.Begin().EndRead()
	return f.readPlain(p, off)
}

// WriteAt is the hot path of every append. It makes a system call, although a store into a mapping would be quicker. A store can wait for
// write-back, for the file system's journal, or for the kernel's limit on dirty pages, and the whole program would wait with it.
func (f *diskFile) WriteAt(p []byte, off int64) (int, error) {
	defer f.fs.watch.Begin().End()
	w, end := &f.pace, off+int64(len(p))
	w.count(int64(len(p)), f.syncs.Load())
	if (w.writes == 1 || off>>pageShift != end>>pageShift) && f.isCutShort() {
		w.writes = 0 // so that the next write looks again
		return 0, &FaultError{File: f.name, Off: off}
	}
	if end > w.blank {
		f.writeZerosAhead(int64(len(p)))
	}

	n, err := f.writePlain(p, off)
	if end = off + int64(n); n > 0 && end > f.written.Load() {
		w.blank = max(w.blank, end)
		f.written.Store(end)
		if end > f.size.Load() {
			f.size.Store(end)
		}
	}
	return n, spaceError(err)
}

// isCutShort reports whether another program has truncated a segment. Writes would fill the gap, and hide the loss. It is enough to look
// once for each page and each sync, since the file stays too short until they reach the end of its reserved space.
func (f *diskFile) isCutShort() bool {
	if !f.kind.inPlace {
		return false
	}
	size, err := f.osf.Seek(0, io.SeekEnd)
	return err == nil && size < f.size.Load()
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
		f.written.Store(st.Size())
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
	defer f.fs.watch.Begin().End()
	err := allocate(f.osf, f.reserved, size)
	switch {
	case errors.Is(err, errors.ErrUnsupported):
		f.noReserve = true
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
	return nil
}

func (f *diskFile) Truncate(size int64) error {
	if !f.write {
		return errReadOnly("truncate", f.name)
	}
	defer f.fs.watch.Begin().End()
	if err := f.osf.Truncate(size); err != nil {
		return spaceError(err)
	}
	f.pace.blank = min(f.pace.blank, size)
	f.size.Store(size)
	f.written.Store(min(f.written.Load(), size))
	f.reserved = min(f.reserved, size)
	return nil
}

func (f *diskFile) DropCache(off int64) error {
	f.mu.Lock()
	defer f.mu.Unlock()
	for m := f.reader.Load(); m != nil; m = m.outgrown {
		defer m.residency.forgetLoads()
	}
	return dropCache(f.osf, off, f.reader.Load())
}

func (f *diskFile) Close() error {
	f.mu.Lock()
	if f.mu.closed {
		f.mu.Unlock()
		return pathError("close", f.name, fs.ErrClosed)
	}
	f.mu.closed = true
	f.noReadMap.Store(true)
	f.unmapping.Lock()
	f.isUnmapped = true
	f.unmapping.Unlock()
	err := f.fs.unmap(f.reader.Swap(nil))
	f.mu.Unlock()
	defer f.fs.watch.Begin().End() // the last close of a removed file frees its blocks
	return errors.Join(err, f.osf.Close())
}
