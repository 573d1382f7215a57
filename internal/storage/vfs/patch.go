package vfs

import (
	"io"
	"path"
	"slices"
)

// Patch is bytes that belong at a position of a file.
type Patch struct {
	Pos  int64
	Data []byte
}

// End is the position after the patch.
func (p Patch) End() int64 { return p.Pos + int64(len(p.Data)) }

// PatchedFile says how a view changes one file.
type PatchedFile struct {
	ID      uint64 // see Info.ID: a file that takes the name later is shown as it is
	Patches []Patch
}

// size returns the size of the patched file, given the size of the real file.
func (f PatchedFile) size(real int64) int64 {
	for _, p := range f.Patches {
		real = max(real, p.End())
	}
	return real
}

// Patched returns a read-only view of fsys in which files read as if their patches had been written. Names must be
// clean. Pebble's view is not affected.
func Patched(fsys FS, files map[string]PatchedFile) FS { return patchingFS{readOnly{fsys}, files} }

type patchingFS struct {
	readOnly
	files map[string]PatchedFile
}

// patchesOf returns the patches for the file that has this name now. A file that has replaced the patched one gets none.
func (v patchingFS) patchesOf(name string) PatchedFile {
	f, ok := v.files[path.Clean(name)]
	if !ok {
		return f
	}
	if info, err := v.FS.Stat(name); err == nil && info.ID != f.ID {
		return PatchedFile{}
	}
	return f
}

func (v patchingFS) Stat(name string) (Info, error) {
	info, err := v.FS.Stat(name)
	info.Size = v.patchesOf(name).size(info.Size)
	return info, err
}

func (v patchingFS) List(dir string) ([]Info, error) {
	infos, err := v.FS.List(dir)
	for i, info := range infos {
		infos[i].Size = v.patchesOf(path.Join(dir, info.Name)).size(info.Size)
	}
	return infos, err
}

func (v patchingFS) OpenRead(name string) (File, error) {
	f, err := v.FS.OpenRead(name)
	changes := v.patchesOf(name)
	if err != nil || len(changes.Patches) == 0 {
		return f, err
	}
	return patchedFile{f, changes}, nil
}

type patchedFile struct {
	File
	changes PatchedFile
}

func (f patchedFile) Size() int64 { return f.changes.size(f.File.Size()) }

func (f patchedFile) ReadAt(p []byte, off int64) (int, error) {
	n, err := f.File.ReadAt(p, off)
	if n < len(p) && err != io.EOF {
		return n, err
	}
	clear(p[n:])
	for _, patch := range f.changes.Patches {
		from, to := max(patch.Pos, off), min(patch.End(), off+int64(len(p)))
		if from < to {
			copy(p[from-off:to-off], patch.Data[from-patch.Pos:])
		}
	}
	if left := max(f.changes.size(off+int64(n))-off, 0); left < int64(len(p)) {
		return int(left), io.EOF
	}
	return len(p), nil
}

func (f patchedFile) Window(off int64, n int, buf *[]byte) ([]byte, error) {
	if off+int64(n) <= min(f.changes.Patches[0].Pos, f.File.Size()) {
		return f.File.Window(off, n, buf)
	}
	if size := f.Size(); off+int64(n) > size {
		return nil, errOutOfRange(f.Name(), off, n, size)
	}
	*buf = slices.Grow((*buf)[:0], n)[:n]
	_, err := f.ReadAt(*buf, off)
	return *buf, err
}
