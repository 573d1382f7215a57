package vfs

import (
	"crypto/rand"
	"errors"
	"io/fs"
	"path"
	"runtime"
	"strings"
)

// HasWindowsRules reports whether fsys treats open files as Windows may; see the package comment.
func HasWindowsRules(fsys FS) bool {
	switch t := tree(fsys).(type) {
	case nil:
		return runtime.GOOS == "windows"
	case *Sim:
		return t.hasWindowsRules()
	}
	return false
}

// suffixRemoved ends the name of a file that is removed once it is closed.
const suffixRemoved = ".runnel-removed"

// RemoveOpen removes a file that may be open, so that its name is free at once and its directory can be removed. Under
// Windows' rules the file waits in the directory aside until it is closed. A crash can leave it there for RemoveLeftovers.
func RemoveOpen(fsys FS, name, aside string) error {
	if !HasWindowsRules(fsys) {
		return fsys.Remove(name)
	}
	info, err := fsys.Stat(name)
	if err != nil {
		return err
	}
	if info.Dir {
		return fsys.Remove(name)
	}
	if removeVia(fsys, name, aside) == nil {
		return nil
	}
	return removeVia(fsys, name, path.Dir(name)) // aside may be on another volume
}

// removeVia moves a file into a directory, and removes it there.
func removeVia(fsys FS, name, dir string) error {
	waiting := path.Join(dir, rand.Text()+suffixRemoved)
	if err := fsys.Rename(name, waiting); err != nil {
		return err
	}
	_ = fsys.Remove(waiting) // the name is free; RemoveLeftovers tries again
	return nil
}

// RemoveTree removes a directory, which may be missing, and all in it. It follows no symbolic link. Files in it may be
// open; they wait in its parent as with RemoveOpen.
func RemoveTree(fsys FS, dir string) error {
	if _, err := fsys.Stat(dir); errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	if HasWindowsRules(fsys) {
		if err := removeOpenFiles(fsys, dir, path.Dir(dir)); err != nil {
			return err
		}
	}
	return fsys.Pebble().RemoveAll(dir)
}

// removeOpenFiles moves the files under dir into the directory aside, and removes them there. It removes no file in place: if the
// file were open, its directory could not be removed until the file is closed.
func removeOpenFiles(fsys FS, dir, aside string) error {
	if info, err := fsys.Stat(dir); err != nil || !info.Dir {
		return err
	}
	infos, err := fsys.List(dir)
	for _, i := range infos {
		name := path.Join(dir, i.Name)
		if i.Dir {
			err = errors.Join(err, removeOpenFiles(fsys, name, aside))
		} else {
			err = errors.Join(err, removeVia(fsys, name, aside))
		}
	}
	return err
}

// IsRemoved reports whether RemoveOpen has given a file this name.
func IsRemoved(name string) bool { return strings.HasSuffix(name, suffixRemoved) }

// RemoveLeftovers removes what RemoveOpen has left in dir, as far as it can. A file that stays only takes space.
func RemoveLeftovers(fsys FS, dir string) {
	if !HasWindowsRules(fsys) {
		return
	}
	infos, _ := fsys.List(dir)
	for _, i := range infos {
		if IsRemoved(i.Name) {
			_ = fsys.Remove(path.Join(dir, i.Name))
		}
	}
}
