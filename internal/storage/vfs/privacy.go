package vfs

import (
	"errors"
	"io/fs"
	"os"
	"path"
	"runtime"
)

// Privacy says which users the permissions of files keep out, so that a copy can keep them out too. The zero value
// keeps out none. Only a disk outside Windows has permissions.
type Privacy struct {
	denied fs.FileMode // groupBits, otherBits, or both
	group  uint32      // the one that may read, if only otherBits are denied
}

const (
	groupBits fs.FileMode = 0o070
	otherBits fs.FileMode = 0o007
)

// OwnerOnly keeps out all but the owner.
var OwnerOnly = Privacy{denied: groupBits | otherBits}

// And returns a Privacy that keeps out the users that p or q keeps out.
func (p Privacy) And(q Privacy) Privacy {
	switch {
	case p.denied == 0:
		return q
	case q.denied == 0 || p == q:
		return p
	}
	return OwnerOnly
}

func hasPermissions(fsys FS) bool { return runtime.GOOS != "windows" && tree(fsys) == nil }

// PrivacyOf returns a Privacy that keeps out each user that cannot read one of the named files or directories. It skips missing names.
func PrivacyOf(fsys FS, names ...string) (p Privacy) {
	if !hasPermissions(fsys) {
		return p
	}
	for _, name := range names {
		info, err := os.Stat(name)
		if err == nil {
			p = p.And(privacyOf(info))
		} else if !errors.Is(err, fs.ErrNotExist) {
			return OwnerOnly
		}
	}
	return p
}

func privacyOf(info fs.FileInfo) (p Privacy) {
	needed := fs.FileMode(0o444)
	if info.IsDir() {
		needed = 0o555
	}
	missing := needed &^ info.Mode()
	if missing&groupBits != 0 {
		p.denied |= groupBits
	}
	if missing&otherBits != 0 {
		p.denied |= otherBits
	}
	if p.denied == otherBits {
		p.group = groupOf(info)
	}
	return p
}

// LocksOutGroup reports whether dir is shared with its group, and that group cannot read one of the named files or directories. A
// directory is shared if its group may read it, and either other users may not or it has the setgid bit.
func LocksOutGroup(fsys FS, dir string, names ...string) bool {
	if !hasPermissions(fsys) {
		return false
	}
	info, err := os.Stat(dir)
	if err != nil {
		return false
	}
	denied := privacyOf(info).denied
	if denied&groupBits != 0 || (denied == 0 && info.Mode()&fs.ModeSetgid == 0) {
		return false
	}
	p := PrivacyOf(fsys, names...)
	return p.denied&groupBits != 0 || (p.denied == otherBits && p.group != groupOf(info))
}

// Restrict takes permissions from a file or a directory until it is as private as p. It never adds any. It
// fails for another user's file, and on a file system without permissions.
func Restrict(fsys FS, name string, p Privacy) error {
	if p.denied == 0 || !hasPermissions(fsys) {
		return nil
	}
	info, err := os.Stat(name)
	if err != nil {
		return err
	}
	if p.denied == otherBits && groupOf(info) != p.group {
		p = OwnerOnly
	}
	if info.Mode()&p.denied == 0 {
		return nil
	}
	return os.Chmod(name, info.Mode()&^p.denied)
}

// RestrictTree applies Restrict to name and everything under it.
func RestrictTree(fsys FS, name string, p Privacy) error {
	if p.denied == 0 {
		return nil
	}
	if err := Restrict(fsys, name, p); err != nil {
		return err
	}
	info, err := fsys.Stat(name)
	if err != nil || !info.Dir {
		return err
	}
	infos, err := fsys.List(name)
	for _, i := range infos {
		err = errors.Join(err, RestrictTree(fsys, path.Join(name, i.Name), p))
	}
	return err
}
