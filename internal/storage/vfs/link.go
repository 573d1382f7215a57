package vfs

import (
	"os"
	"path/filepath"
	"slices"

	pebblevfs "github.com/cockroachdb/pebble/v2/vfs"
)

// Link gives a file a second name, a hard link. The name is durable only after SyncDir. Link fails between two mounts,
// and on a file system without hard links.
func Link(fsys FS, oldname, newname string) error {
	return spaceError(fsys.Pebble().Link(oldname, newname))
}

// treeRoot ends the chain of Unwrap. A wrapper that only embeds a pebbleFS leads to it too.
type treeRoot struct{ pebbleFS }

func (treeRoot) Unwrap() pebblevfs.FS { return nil }

// tree returns the Memory or Sim under fsys and its wrappers, or nil for a disk.
func tree(fsys FS) linkFS {
	p, _ := pebblevfs.Root(fsys.Pebble()).(treeRoot)
	return p.fs
}

// Shared reports whether a file may have another name, as in a backup. Such a file must not be changed in place.
func Shared(fsys FS, name string) (bool, error) {
	if t := tree(fsys); t != nil {
		return t.shared(name)
	}
	n, err := linkCount(name)
	return n > 1, err
}

func (s *Sim) shared(name string) (bool, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	n, err := s.mu.find("stat", name)
	return err == nil && n.links > 1, err
}

func (m *memory) shared(name string) (bool, error) {
	m.mu.Lock()
	defer m.mu.Unlock()
	n, _, err := m.find("stat", name)
	d, ok := n.(*memData)
	return ok && d.linked, err
}

// Clone makes the empty file dst a copy of src that shares its blocks (a reflink), and reports whether it could.
func Clone(dst, src File) bool {
	to, ok := dst.(*diskFile)
	from, ok2 := src.(*diskFile)
	if !ok || !ok2 || !cloneFile(to.osf, from.osf) {
		return false
	}
	to.refreshSize()
	return true
}

// Within reports whether name is dir or lies under it, after symbolic links. Neither has to exist. On a disk, name must
// be absolute.
func Within(fsys FS, name, dir string) bool {
	if tree(fsys) != nil {
		n, d := split(name), split(dir)
		return len(n) >= len(d) && slices.Equal(n[:len(d)], d)
	}
	outer, err := os.Stat(dir)
	if err != nil {
		return false
	}
	for ; ; name = filepath.Dir(name) {
		if real, err := filepath.EvalSymlinks(name); err == nil {
			name = real
		}
		if st, err := os.Stat(name); err == nil && os.SameFile(st, outer) {
			return true
		}
		if filepath.Dir(name) == name {
			return false
		}
	}
}

// IsVolatile reports whether fsys is plain memory, whose files are not meant to survive a crash.
func IsVolatile(fsys FS) bool {
	_, ok := tree(fsys).(*memory)
	return ok
}
