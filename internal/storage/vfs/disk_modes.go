package vfs

import (
	"io/fs"
	"os"
	"path/filepath"
	"runtime"
)

// DirMark is the name of the file that makes a directory a store. Its mode and its owner stand for those of the store.
const DirMark = "RUNNEL"

// The modes of what a disk creates, before the umask.
const (
	dirMode  fs.FileMode = 0o750
	fileMode fs.FileMode = 0o640
)

// heritage is what the new files of an existing store take over from it, so that the readers of the store can read them too. The zero
// value is that of a new store, and of a file outside a store.
type heritage struct {
	dir      string
	isPublic bool // other users can read the store, as a sidecar may
	uid, gid int  // the store's owner, if this process is root and the owner is not
}

// inherit looks at the store in dir, which is about to be locked.
func (d *disk) inherit(dir string) {
	h := heritage{dir: dir}
	top, dirErr := os.Stat(dir)
	mark, markErr := os.Stat(filepath.Join(dir, DirMark))
	if dirErr == nil && markErr == nil && runtime.GOOS != "windows" {
		// A sidecar may enter through the group of the top directory, and read the files as any other user.
		h.isPublic = top.Mode()&0o011 != 0 && mark.Mode()&0o004 != 0
		if os.Geteuid() == 0 {
			h.uid, h.gid = int(ownerOf(mark)), int(groupOf(mark))
		}
	}
	if h.isPublic || h.uid != 0 {
		d.heritages.Store(dir, h)
	} else {
		d.heritages.Delete(dir)
	}
}

// heritageOf returns the heritage of the store that has, or will have, the named file or directory.
func (d *disk) heritageOf(name string) heritage {
	for _, value := range d.heritages.Range {
		h := value.(heritage)
		if rel, err := filepath.Rel(h.dir, name); err == nil && rel != "." && filepath.IsLocal(rel) {
			return h
		}
	}
	return heritage{}
}

// mode returns dirMode or fileMode, with the group's rights for other users too if the store is public.
func (h heritage) mode(private fs.FileMode) fs.FileMode {
	if h.isPublic {
		return private | private&groupBits>>3
	}
	return private
}

// handOver gives what root has created to the store's owner. Otherwise one command under sudo would leave files that the owner's program
// cannot read. It fails only where root may not change owners, and then there is nothing else to do.
func (h heritage) handOver(name string) {
	if h.uid == 0 {
		return
	}
	root, err := os.OpenRoot(h.dir) // so that no symbolic link of the owner's leads root out of the store
	if err != nil {
		return
	}
	defer root.Close()
	if rel, err := filepath.Rel(h.dir, name); err == nil {
		_ = root.Lchown(rel, h.uid, h.gid)
	}
}

// createFile is openFile for a file that may not exist yet.
func (d *disk) createFile(name string, flag int) (*os.File, error) {
	h := d.heritageOf(name)
	f, err := openFileWithMode(name, os.O_RDWR|os.O_CREATE|flag, h.mode(fileMode))
	if err != nil {
		return nil, spaceError(err)
	}
	h.handOver(name)
	return f, nil
}

func (d *disk) Mkdir(name string) error {
	defer d.watch.Begin().End()
	h := d.heritageOf(name)
	if err := os.Mkdir(name, h.mode(dirMode)); err != nil {
		return spaceError(err)
	}
	h.handOver(name)
	return nil
}

// adopt treats a file that pebble has created, with the mode 0666, as one of createFile. No other user can have opened it meanwhile,
// since its directory has dirMode.
func (d *disk) adopt(name string) {
	if runtime.GOOS == "windows" {
		return
	}
	h := d.heritageOf(name)
	if info, err := os.Stat(name); err == nil && !h.isPublic && info.Mode()&^fileMode != 0 {
		_ = os.Chmod(name, info.Mode()&fileMode) // it fails only on a file system without permissions
	}
	h.handOver(name)
}
