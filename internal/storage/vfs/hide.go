package vfs

import (
	"io"
	"io/fs"
	"path"
)

// Hide returns a read-only view of fsys without the files and directories in hidden, in which the files in sizes end at
// the given size. Names must be clean. Pebble's view is not affected.
func Hide(fsys FS, hidden map[string]bool, sizes map[string]int64) FS {
	return hidingFS{readOnly{fsys}, hidden, sizes}
}

type hidingFS struct {
	readOnly
	hidden map[string]bool
	sizes  map[string]int64
}

func (h hidingFS) isHidden(name string) bool {
	for name = path.Clean(name); path.Dir(name) != name; name = path.Dir(name) {
		if h.hidden[name] {
			return true
		}
	}
	return false
}

// cut returns how much of a file of this size is visible.
func (h hidingFS) cut(name string, size int64) int64 {
	if limit, ok := h.sizes[path.Clean(name)]; ok {
		return min(size, limit)
	}
	return size
}

func (h hidingFS) Stat(name string) (Info, error) {
	if h.isHidden(name) {
		return Info{}, pathError("stat", name, fs.ErrNotExist)
	}
	info, err := h.FS.Stat(name)
	info.Size = h.cut(name, info.Size)
	return info, err
}

func (h hidingFS) List(dir string) ([]Info, error) {
	if h.isHidden(dir) {
		return nil, pathError("list", dir, fs.ErrNotExist)
	}
	infos, err := h.FS.List(dir)
	visible := infos[:0]
	for _, i := range infos {
		if name := path.Join(dir, i.Name); !h.hidden[name] {
			i.Size = h.cut(name, i.Size)
			visible = append(visible, i)
		}
	}
	return visible, err
}

func (h hidingFS) OpenRead(name string) (File, error) {
	if h.isHidden(name) {
		return nil, pathError("open", name, fs.ErrNotExist)
	}
	f, err := h.FS.OpenRead(name)
	limit, ok := h.sizes[path.Clean(name)]
	if err != nil || !ok {
		return f, err
	}
	return cutFile{f, limit}, nil
}

// cutFile is the first limit bytes of a file.
type cutFile struct {
	File
	limit int64
}

func (f cutFile) Size() int64 { return min(f.File.Size(), f.limit) }

func (f cutFile) ReadAt(p []byte, off int64) (int, error) {
	return io.NewSectionReader(f.File, 0, f.limit).ReadAt(p, off)
}

func (f cutFile) Window(off int64, n int, buf *[]byte) ([]byte, error) {
	if off+int64(n) > f.limit {
		return nil, errOutOfRange(f.Name(), off, n, f.limit)
	}
	return f.File.Window(off, n, buf)
}
