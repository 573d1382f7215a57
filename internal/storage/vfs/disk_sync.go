package vfs

import (
	"errors"
	"os"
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

func (f *diskFile) Sync() error {
	if !f.write {
		return errReadOnly("sync", f.name)
	}
	written := f.written.Load()
	err := f.writeBackInPieces(f.synced.Load(), written)
	if err == nil {
		op := f.fs.watch.Begin()
		err = syncFile(f.osf)
		op.EndOnDisk()
	}
	if err != nil {
		noteFailedSync(f.name)
		return spaceError(pathError("sync", f.name, err))
	}
	f.synced.Store(written)
	f.syncs.Add(1)
	return nil
}

// syncPiece is how many bytes of a large sync show that the disk makes progress. Two pieces are under way at a time, which keeps a quick
// disk busy.
const syncPiece = 4 << 20

// writeBackInPieces writes all but the last pieces of the bytes [from, to) to the disk, so that a large sync does not look like a stall.
// An error is that of the sync: the kernel reports it only once.
func (f *diskFile) writeBackInPieces(from, to int64) error {
	for at := from; at+2*syncPiece < to && !process.skipSyncs.Load(); at += syncPiece {
		op := f.fs.watch.Begin()
		err := writeBack(f.osf, at, syncPiece)
		if errors.Is(err, errors.ErrUnsupported) {
			op.End()
			return nil
		}
		op.EndOnDisk()
		if err != nil {
			return err
		}
	}
	return nil
}

func (d *disk) SyncDir(dir string) error {
	if process.skipSyncs.Load() {
		_, err := os.Stat(dir)
		return err
	}
	defer d.watch.Begin().End() // a directory without changes may need no disk
	return explainSync(syncDir(dir))
}
