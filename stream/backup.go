package stream

import (
	"context"
	"errors"
	"fmt"
	"path/filepath"
	"time"

	"github.com/runnelmq/runnel/internal/base/usercode"
	"github.com/runnelmq/runnel/internal/copies/backup"
	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/storage/vfs"
)

// BackupOptions configures Engine.BackupWith and Restore.
type BackupOptions struct {
	// Rate limits copying, comparing and verifying, in bytes per second. The default is 128 MiB for an engine that can write, and
	// no limit for a read-only engine and for Restore. A negative value means no limit.
	Rate int64
	// NoHardLinks copies files even where a hard link to the source is possible, so that a program that overwrites a file cannot
	// damage both the source and the backup. Restore never makes hard links. Reflinks are still used.
	NoHardLinks bool
	// Reread makes an update compare and verify every byte of the source and of the older backup, and replace what the
	// backup's disk has damaged. By default an update reads only what has changed since the older backup.
	Reread bool
	// Progress is called often, on the caller's goroutine. It must not call the engine. It may be nil.
	Progress func(BackupProgress)
}

// BackupProgress reports the progress of a backup or a restore. Done goes from 0 to Total twice: first while copying, then while
// verifying.
type BackupProgress struct {
	Verifying   bool
	Done, Total int64 // bytes
}

// BackupInfo describes a finished backup or restore.
type BackupInfo struct {
	Time               time.Time // when the source was captured, by Options.WallClock
	Topics, Partitions int
	// These count the bytes of the partitions' files. Copied bytes were written, Linked bytes are shared with the source by a
	// hard link or reflink, and Reused bytes were kept from the older backup.
	Copied, Linked, Reused int64
	// Metadata is the size in bytes of the metadata store, which each backup writes in full, in addition to Copied.
	Metadata int64
}

const defaultBackupRate = 128 << 20

// Backup copies the engine into dir while it keeps running. Records, topics, committed offsets, transactions, named producers and
// queues are those of one instant during the call, as if the process had been killed then. So the backup has everything that was
// acknowledged as written or synced before the call. On success it is durable and has been verified. Read it with
// Options.ReadOnly, or use Restore.
//
// dir must be missing, empty, or an older backup of this engine, which is then updated. After an error or a crash dir holds
// either the complete older backup or the complete new one; an unfinished first backup cannot be opened. On the engine's file
// system, sealed segments are hard links. An update reads and writes only what has changed. The backup is as private as the data
// directory. An engine from OpenMemory or streamtest writes to the disk. Concurrent calls run one at a time, and Close cancels
// them.
//
// If dir exists, it keeps its mode. If it is shared with a group that cannot read the backup, a warning is logged.
//
// A backup leaves out quarantine/, directories that belong to no topic, and files that Runnel did not write. Owners and access
// control lists are not copied. A backup on the engine's file system leaves twice Options.MinFree free for appends. Retention,
// compaction and deletions may wait until the backup is done. After the source has crashed, been restored or been moved, the next
// update has to compare more bytes. A restored engine may update the backup of the engine that it was restored from.
//
// Errors: ErrInvalidConfig if dir holds something else, lies inside the data directory, or is a backup that has been
// opened for writing; ErrLocked if dir is in use, or if this engine is read-only and another has opened its directory;
// ErrCorrupt for damage that has not been skipped; ErrDiskFull; ErrPartitionFailed; ErrMetaFailed; ErrStorage;
// ErrUnsupported if dir's file system has no locks; ErrClosed; ctx's.
func (e *Engine) Backup(ctx context.Context, dir string) error {
	_, err := e.BackupWith(ctx, dir, BackupOptions{})
	return err
}

// BackupWith is like Backup, but takes options and describes the finished backup.
func (e *Engine) BackupWith(ctx context.Context, dir string, o BackupOptions) (BackupInfo, error) {
	ctx = usercode.OrBackground(ctx)
	info, err := e.copyTo(ctx, dir, o, false)
	if err != nil {
		return info, fmt.Errorf("back up to %s: %w", dir, err)
	}
	return info, nil
}

// Restore creates the data directory dir from a backup, and verifies it. dir must be missing, empty, or left over from an
// interrupted Restore. Open refuses such a leftover directory. The backup is not changed, and may be on a read-only file system.
// Any closed data directory can serve as the backup. From a backup that Engine.Backup has made, Restore takes only the files that
// the backup lists, and returns ErrCorrupt if a file is missing or has the wrong checksum.
//
// You can also pass a backup directly to Open, which saves the copying. Open moves files that the backup does not list to
// backup.extra/, and turns the backup into a data directory, which Engine.Backup no longer updates. Retention then applies at
// once, and may delete the records of an old backup. To inspect a backup, open it with Options.ReadOnly.
//
// Errors: those of Open for the backup, and those of Engine.Backup.
func Restore(ctx context.Context, backup, dir string, o BackupOptions) (info BackupInfo, err error) {
	ctx = usercode.OrBackground(ctx)
	e, err := Open(backup, &Options{ReadOnly: true})
	if err == nil {
		info, err = e.copyTo(ctx, dir, o, true)
		err = errors.Join(err, e.Close())
	}
	if err != nil {
		return BackupInfo{}, fmt.Errorf("restore %s to %s: %w", backup, dir, err)
	}
	return info, nil
}

func (e *Engine) copyTo(ctx context.Context, dir string, o BackupOptions, restore bool) (_ BackupInfo, err error) {
	if dir == "" {
		return BackupInfo{}, fmt.Errorf("%w: the directory path is empty", kafka.ErrInvalidConfig)
	}
	toDisk := e.fs != nil || e.b.Injection.Injector != nil // otherwise dir lies on the file system that a test has given the engine
	if toDisk {
		if dir, err = filepath.Abs(dir); err != nil {
			return BackupInfo{}, err
		}
	}
	to := backup.Options{
		Dir: vfs.NameOf(filepath.Clean(dir)), Rate: o.Rate, NoLinks: o.NoHardLinks || restore, Restore: restore,
		Reread: o.Reread,
	}
	if o.Rate == 0 && !e.o.ReadOnly {
		to.Rate = defaultBackupRate
	}
	if toDisk && !vfs.IsDisk(e.fs) {
		to.FS = vfs.NewDisk()
		defer func() { err = errors.Join(err, to.FS.Close()) }()
	}
	if o.Progress != nil {
		to.Progress = func(verifying bool, done, total int64) {
			e.callUnlessClosing(func() { o.Progress(BackupProgress{verifying, done, total}) })
		}
	}
	info, err := e.b.Backups.Backup(ctx, to)
	return BackupInfo(info), err
}
