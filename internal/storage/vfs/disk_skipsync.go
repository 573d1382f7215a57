package vfs

import "os"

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
	return explainSync(syncDir(dir))
}
