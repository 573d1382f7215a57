package vfs

import (
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	pebblevfs "github.com/cockroachdb/pebble/v2/vfs"

	"github.com/runnelmq/runnel/internal/base/diskwatch"
)

// disk is this machine's file system.
type disk struct {
	watch    diskwatch.Watch
	resident residentPages

	populate       func([]byte) error // tests replace it
	cannotPopulate atomic.Bool        // the system lacks that call, or refuses it

	maps      share // mappings that exist
	addresses share // their bytes
	maxMaps   int64 // how many there may be without other engines

	heritages sync.Map // the directory of a store that has been locked → its heritage, unless that is the zero value

	// CacheID remembers what is slow to ask for.
	bootID atomic.Pointer[string]
	mounts sync.Map // the kernel's number of a mount → mountID
}

// NewDisk returns this machine's file system. Each result has its own Watch, so use one for each directory that may be on another disk.
func NewDisk() FS { return newDisk() }

// IsDisk reports whether fsys came from NewDisk.
func IsDisk(fsys FS) bool {
	_, ok := fsys.(*disk)
	return ok
}

func newDisk() *disk {
	d := &disk{maxMaps: mapBudget(), populate: populate}
	d.maps.all, d.addresses.all = &process.maps, &process.addresses
	d.resident.init()
	return d
}

func (d *disk) Create(name string, limit int64) (File, error) {
	defer d.watch.Begin().End()
	osf, err := d.createFile(name, os.O_EXCL)
	if err != nil {
		return nil, err
	}
	return d.newFile(osf, name, 0, limit, true), nil
}

func (d *disk) Open(name string, limit int64) (File, error) { return d.open(name, limit, true) }

func (d *disk) OpenRead(name string) (File, error) { return d.open(name, 0, false) }

// openFile opens a file that exists.
func openFile(name string, flag int) (*os.File, error) { return openFileWithMode(name, flag, 0) }

func (d *disk) open(name string, limit int64, write bool) (File, error) {
	defer d.watch.Begin().End()
	flag := os.O_RDONLY
	if write {
		flag = os.O_RDWR
	}
	osf, err := openFile(name, flag)
	if err != nil {
		return nil, err
	}
	st, err := osf.Stat()
	if err == nil && st.IsDir() {
		err = pathError("open", name, syscall.EISDIR)
	}
	if err != nil {
		osf.Close()
		return nil, err
	}
	if limit > 0 || !write {
		limit = max(limit, st.Size())
	}
	return d.newFile(osf, name, st.Size(), limit, write), nil
}

func (d *disk) Remove(name string) error {
	defer d.watch.Begin().End()
	return whileBusy(func() error { return os.Remove(name) })
}

func (d *disk) Rename(oldname, newname string) error {
	defer d.watch.Begin().End()
	return spaceError(whileBusy(func() error { return os.Rename(oldname, newname) }))
}

func (d *disk) SetModTime(name string, t time.Time) error {
	defer d.watch.Begin().End()
	return spaceError(os.Chtimes(name, t, t))
}

func (d *disk) Stat(name string) (Info, error) {
	st, err := os.Stat(name)
	if err != nil {
		return Info{}, err
	}
	info := infoOf(st)
	if !info.Dir {
		info.ID = fileID(st) ^ generation(name)
	}
	return info, nil
}

func (d *disk) List(dir string) ([]Info, error) {
	es, err := os.ReadDir(dir)
	if err != nil {
		return nil, err
	}
	infos := make([]Info, 0, len(es))
	for _, e := range es {
		if e.IsDir() { // saves a system call for each partition
			infos = append(infos, Info{Name: e.Name(), Dir: true})
			continue
		}
		st, err := entryInfo(dir, e)
		if errors.Is(err, fs.ErrNotExist) {
			continue // removed since the directory was read
		}
		if err != nil {
			return nil, err
		}
		infos = append(infos, infoOf(st))
	}
	return infos, nil
}

// infoOf converts st to an Info. A directory gets no size and no time, because those vary between file systems.
func infoOf(st fs.FileInfo) Info {
	if st.IsDir() {
		return Info{Name: st.Name(), Dir: true}
	}
	return Info{Name: st.Name(), Size: st.Size(), ModTime: st.ModTime()}
}

// maxOpenCap stands for a limit that is infinite, or too large to mean anything.
const maxOpenCap = 1 << 20

func (d *disk) MaxOpen() int { return maxOpen() }

// Free implements FS.Free with pebble's GetDiskUsage, which has the system call for every platform that pebble runs on.
func (d *disk) Free(dir string) (free, total int64, err error) {
	u, err := pebblevfs.Default.GetDiskUsage(filepath.FromSlash(dir))
	if errors.Is(err, fs.ErrNotExist) {
		return 0, 0, pathError("statfs", dir, err)
	}
	if err != nil || u.TotalBytes == 0 {
		return Unlimited, Unlimited, nil // a full disk still shows in Reserve or WriteAt
	}
	return int64(u.AvailBytes), int64(u.TotalBytes), nil
}

func (d *disk) Watch() *diskwatch.Watch { return &d.watch }

func (d *disk) Close() error { return nil }

// spaceError makes errors of a full disk match ErrNoSpace.
func spaceError(err error) error {
	if err != nil && isNoSpace(err) {
		return &noSpaceError{err}
	}
	return err
}
