package broker

import (
	"errors"
	"fmt"
	"io/fs"
	"path"

	"github.com/runnelmq/runnel/internal/base/chans"
	"github.com/runnelmq/runnel/internal/copies/backup"
	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/storage/datadir"
	"github.com/runnelmq/runnel/internal/storage/meta"
	"github.com/runnelmq/runnel/internal/storage/vfs"
)

// Suffixes of directories in topics/ that belong to no partition.
const (
	suffixDelete = "-delete"
	suffixStray  = "-stray"
)

// dataDir returns the engine's directory, as the broker sees it.
func (o *Options) dataDir() datadir.Dir { return datadir.Dir{FS: o.FS, Path: o.Dir, Staged: o.staged} }

// openMeta opens the journal and the metadata store of a locked directory, and creates missing directories.
func (b *Broker) openMeta() (*meta.Store, error) {
	o := &b.o
	if err := backup.Promote(o.dataDir(), o.Logger); err != nil {
		return nil, err
	}
	made, err := o.dataDir().EnsureRunnel()
	if err != nil {
		return nil, err
	}
	dir := o.metaDir()
	_, err = o.FS.Stat(dir)
	missing := errors.Is(err, fs.ErrNotExist)
	if err != nil && !missing {
		return nil, err
	}
	if made && missing {
		return nil, fmt.Errorf("%w: %s is there, but the metadata in %s is missing", kafka.ErrCorrupt,
			datadir.FileRunnel, datadir.Meta)
	}
	for _, d := range []string{datadir.Topics, datadir.Meta} {
		if err := datadir.MkdirAll(o.FS, path.Join(o.Dir, d)); err != nil {
			return nil, err
		}
	}
	vfs.RemoveLeftovers(o.FS, o.Dir)
	vfs.RemoveLeftovers(o.FS, path.Join(o.Dir, datadir.Topics))
	shared := o.dataDir() // the journal and the store both change RUNNEL, from different goroutines
	shared.Editing = make(chans.Mutex, 1)
	if err := b.openJournal(shared); err != nil {
		return nil, err
	}
	s, err := meta.Open(meta.Options{
		FS: o.FS, Dir: dir, Create: !made, Ballast: path.Join(o.Dir, datadir.FileBallast),
		NeedsRecovery: b.repair.retrier.request, Corrupt: o.metaCorrupt, Journal: b.journal, CacheID: o.FS.CacheID(dir),
		Recorder: b.storeRecorder(), IsCache: b.IsCache(), OffsetChanged: b.noteOffsetChange, RaiseFormat: b.formatRaiser(shared),
	})
	if err != nil {
		return nil, err
	}
	if made {
		err = o.inheritFormat(s)
	} else {
		err = shared.MarkMade()
	}
	if err == nil && s.HasRaisedFormat() {
		err = o.FS.SyncDir(o.Dir) // the last process may have died before it synced the new RUNNEL
	}
	if err != nil {
		return nil, errors.Join(err, s.Close())
	}
	return s, nil
}

func (o *Options) metaDir() string { return o.dataDir().Part(datadir.Meta) }

// LockedDirOnDisk returns the directory if it is on this machine's file system and this broker holds its lock.
func (b *Broker) LockedDirOnDisk() (dir string, ok bool) {
	return b.o.Dir, vfs.IsDisk(b.o.FS) && !b.o.ReadOnly
}

// DiskSpace returns the engine's directory, and the free and total bytes of its file system: -1 if they are unknown.
func (b *Broker) DiskSpace() (dir string, free, total int64) {
	free, total, err := b.o.FS.Free(b.o.Dir)
	if err != nil || total == vfs.Unlimited {
		return b.o.Dir, -1, -1
	}
	return b.o.Dir, free, total
}
