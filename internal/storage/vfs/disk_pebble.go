package vfs

import (
	"io"
	"os"
	"path/filepath"
	"strings"

	pebblevfs "github.com/cockroachdb/pebble/v2/vfs"

	"github.com/runnelmq/runnel/internal/base/diskwatch"
)

func (d *disk) Pebble() pebblevfs.FS { return pebbleDisk{pebblevfs.Default, d} }

// ReleasePebbleLogs gives back the blocks that pebble has allocated behind the end of each write-ahead log in dir. That database must be
// closed. Only the disk has such blocks. A failure costs only space, and is ignored.
func ReleasePebbleLogs(fsys FS, dir string) {
	if _, isDisk := fsys.(*disk); !isDisk {
		return
	}
	files, _ := fsys.List(dir)
	for _, file := range files {
		if strings.HasSuffix(file.Name, ".log") {
			_ = os.Truncate(filepath.Join(dir, file.Name), file.Size)
		}
	}
}

// pebbleDisk is the disk as pebble sees it. Its files get the disk's modes, its syncs respect SkipSyncs, and a failed sync changes the
// cache id. The disk's Watch counts the calls for which a commit or a read can wait.
type pebbleDisk struct {
	pebblevfs.FS
	disk *disk
}

func (p pebbleDisk) Unwrap() pebblevfs.FS { return p.FS }

func (p pebbleDisk) Create(name string, c pebblevfs.DiskWriteCategory) (pebblevfs.File, error) {
	defer p.disk.watch.Begin().End()
	f, err := p.FS.Create(name, c)
	if err == nil {
		p.disk.adopt(name)
	}
	return p.wrap(name, f, err)
}

func (p pebbleDisk) Open(name string, opts ...pebblevfs.OpenOption) (pebblevfs.File, error) {
	defer p.disk.watch.Begin().End()
	f, err := p.FS.Open(name, opts...)
	return p.wrap(name, f, err)
}

func (p pebbleDisk) Lock(name string) (io.Closer, error) {
	lock, err := p.FS.Lock(name)
	if err == nil {
		p.disk.adopt(name)
	}
	return lock, err
}

func (p pebbleDisk) MkdirAll(dir string, _ os.FileMode) error {
	h := p.disk.heritageOf(dir)
	err := p.FS.MkdirAll(dir, h.mode(dirMode))
	if err == nil {
		h.handOver(dir)
	}
	return err
}

func (p pebbleDisk) OpenDir(name string) (pebblevfs.File, error) {
	f, err := p.FS.OpenDir(name)
	return p.wrap(name, f, err)
}

func (p pebbleDisk) OpenReadWrite(
	name string, c pebblevfs.DiskWriteCategory, opts ...pebblevfs.OpenOption,
) (pebblevfs.File, error) {
	f, err := p.FS.OpenReadWrite(name, c, opts...)
	return p.wrap(name, f, err)
}

func (p pebbleDisk) ReuseForWrite(oldname, newname string, c pebblevfs.DiskWriteCategory) (pebblevfs.File, error) {
	defer p.disk.watch.Begin().End()
	var f pebblevfs.File
	err := whileBusy(func() (err error) {
		f, err = p.FS.ReuseForWrite(oldname, newname, c)
		return err
	})
	return p.wrap(newname, f, err)
}

func (p pebbleDisk) Rename(oldname, newname string) error {
	defer p.disk.watch.Begin().End()
	return whileBusy(func() error { return p.FS.Rename(oldname, newname) })
}

func (p pebbleDisk) Remove(name string) error {
	return whileBusy(func() error { return p.FS.Remove(name) })
}

func (p pebbleDisk) RemoveAll(name string) error {
	return whileBusy(func() error { return p.FS.RemoveAll(name) })
}

func (p pebbleDisk) wrap(name string, f pebblevfs.File, err error) (pebblevfs.File, error) {
	if err != nil {
		return nil, err
	}
	return pebbleDiskFile{f, name, &p.disk.watch}, nil
}

type pebbleDiskFile struct {
	pebblevfs.File
	name  string
	watch *diskwatch.Watch
}

func (f pebbleDiskFile) ReadAt(p []byte, off int64) (int, error) {
	defer f.watch.Begin().EndRead()
	return f.File.ReadAt(p, off)
}

func (f pebbleDiskFile) Write(p []byte) (int, error) {
	defer f.watch.Begin().End()
	return f.File.Write(p)
}

func (f pebbleDiskFile) Preallocate(off, n int64) error {
	defer f.watch.Begin().End()
	return f.File.Preallocate(off, n)
}

func (f pebbleDiskFile) Sync() error {
	defer f.watch.Begin().EndOnDisk()
	return f.sync(f.File.Sync)
}

func (f pebbleDiskFile) SyncData() error {
	defer f.watch.Begin().EndOnDisk()
	return f.sync(f.File.SyncData)
}

func (f pebbleDiskFile) SyncTo(length int64) (full bool, err error) {
	defer f.watch.Begin().End() // it may only start the writes
	err = f.sync(func() (err error) {
		full, err = f.File.SyncTo(length)
		return err
	})
	return full, err
}

func (f pebbleDiskFile) sync(systemCall func() error) error {
	if process.skipSyncs.Load() {
		return nil
	}
	err := systemCall()
	if err != nil {
		noteFailedSync(f.name)
	}
	return explainSync(err)
}
