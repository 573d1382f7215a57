package vfs

import (
	"os"

	pebblevfs "github.com/cockroachdb/pebble/v2/vfs"
)

// SkipSyncs says whether the disks of this process leave out the system calls that sync. It is for TestMain: a sync
// can take tens of milliseconds, and only a power cut shows that it is missing. All else that a sync does still
// happens. It returns the setting before.
func SkipSyncs(skip bool) (before bool) { return process.skipSyncs.Swap(skip) }

// syncFile makes the bytes and the size of a file durable.
func syncFile(f *os.File) error {
	if process.skipSyncs.Load() {
		return nil
	}
	return datasync(f)
}

func (d *disk) SyncDir(dir string) error {
	if process.skipSyncs.Load() {
		_, err := os.Stat(dir)
		return err
	}
	return syncDir(dir)
}

func (d *disk) Pebble() pebblevfs.FS {
	if process.skipSyncs.Load() {
		return unsyncedPebble{pebblevfs.Default}
	}
	return pebblevfs.Default
}

// unsyncedPebble is the disk as pebble sees it under SkipSyncs.
type unsyncedPebble struct{ pebblevfs.FS }

func (p unsyncedPebble) Unwrap() pebblevfs.FS { return p.FS }

func (p unsyncedPebble) Create(name string, c pebblevfs.DiskWriteCategory) (pebblevfs.File, error) {
	return unsynced(p.FS.Create(name, c))
}

func (p unsyncedPebble) OpenDir(name string) (pebblevfs.File, error) {
	return unsynced(p.FS.OpenDir(name))
}

func (p unsyncedPebble) OpenReadWrite(
	name string, c pebblevfs.DiskWriteCategory, opts ...pebblevfs.OpenOption,
) (pebblevfs.File, error) {
	return unsynced(p.FS.OpenReadWrite(name, c, opts...))
}

func (p unsyncedPebble) ReuseForWrite(oldname, newname string, c pebblevfs.DiskWriteCategory) (pebblevfs.File, error) {
	return unsynced(p.FS.ReuseForWrite(oldname, newname, c))
}

func unsynced(f pebblevfs.File, err error) (pebblevfs.File, error) {
	if err != nil {
		return nil, err
	}
	return unsyncedFile{f}, nil
}

type unsyncedFile struct{ pebblevfs.File }

func (unsyncedFile) Sync() error                { return nil }
func (unsyncedFile) SyncData() error            { return nil }
func (unsyncedFile) SyncTo(int64) (bool, error) { return false, nil }
