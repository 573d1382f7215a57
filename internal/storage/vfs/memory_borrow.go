package vfs

import (
	"io"
	"io/fs"
)

// Borrow creates a read-only file in mem, which came from NewMemory. Its bytes take no memory: they are read from r,
// and must not change. Closing mem closes owner, which may be nil.
func Borrow(mem FS, name string, r *io.SectionReader, owner io.Closer) error {
	m := mem.(*memory)
	m.mu.Lock()
	defer m.mu.Unlock()
	if owner != nil {
		m.mu.lenders = append(m.mu.lenders, owner)
	}
	d := newMemData()
	d.borrowed = r
	d.size.Store(r.Size())
	return m.add("create", name, d)
}

// borrowedFile is an open file that Borrow has created. All but reading is left to the read-only memFile.
type borrowedFile struct {
	*memFile
	r *io.SectionReader
}

func (f borrowedFile) ReadAt(p []byte, off int64) (int, error) { return f.r.ReadAt(p, off) }

func (f borrowedFile) Window(off int64, n int, buf *[]byte) ([]byte, error) {
	return readWindow(f.r, f.name, off, n, buf)
}

// openBorrowed opens a file that Borrow has created. m.mu is held.
func (m *memory) openBorrowed(d *memData, name string, write bool) (File, error) {
	if write {
		return nil, pathError("open", name, fs.ErrPermission)
	}
	return borrowedFile{m.handle(d, name, false), d.borrowed}, nil
}
