package broker

import (
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"path"
	"slices"
	"strconv"
	"time"

	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/meta"
	"github.com/runnelmq/runnel/internal/vfs"
	"github.com/runnelmq/runnel/log"
)

// capturedLog is a partition's part of a backup.
type capturedLog struct {
	f     *LogHandle
	image *log.Image
	files []log.ImageFile
	bytes int64 // of the files that have a path
	err   error // fails the backup, unless the topic was deleted before the instant
}

// capture fixes the state that a kill at this instant would leave. Appends pause while the store's snapshot and then
// the log ends are taken. So the logs have every record that the snapshot refers to, and the snapshot has every write
// that a record relies on, such as a marker's decision. The logs are held from before, so no segment goes in between.
func (k *backup) capture() (*meta.Snapshot, error) {
	if err := k.openLogs(); err != nil {
		return nil, err
	}
	if k.b.meta.Damaged() {
		return nil, fmt.Errorf("%w: the metadata in %s; repair or skip the damage first", kafka.ErrCorrupt, k.b.o.metaDir())
	}
	k.logs = map[meta.PartitionID]*capturedLog{}
	var read func() (*meta.Snapshot, error)
	for read == nil {
		k.hold(k.b.sortedTopics(), true)
		err := k.ctx.Err()
		if err == nil {
			k.b.gate.Pause(func() { read, err = k.tryCapture() })
		}
		if err != nil {
			return nil, err
		}
	}
	snap, err := read()
	if err != nil {
		return nil, err
	}
	k.info.Time = time.UnixMilli(k.b.clock.millis())
	k.b.removePins()
	canPin := k.b.o.FS.Mkdir(k.b.pinDir()) == nil
	for _, c := range k.logs {
		c.files, err = c.image.Files()
		c.err = c.f.explainClosed(err)
		for _, f := range c.files {
			c.bytes += f.Size
		}
		if canPin && k.pin(c.files) || k.b.o.ReadOnly {
			c.image.Release()
		}
	}
	return snap, nil
}

// openLogs opens the logs that may have records. Afterwards, a partition without a handle is empty.
func (k *backup) openLogs() error {
	for _, t := range k.b.sortedTopics() {
		for _, p := range t.Partitions() {
			if p.handle.Load() != nil {
				continue
			}
			st, err := k.b.meta.Partition(p.id)
			if err == nil && (written(st) || !p.dirMissing()) {
				_, err = p.ensureOpen()
			}
			if err = errors.Join(err, k.ctx.Err()); err != nil && !t.Deleted() {
				return err
			}
		}
	}
	return nil
}

// hold holds the open logs that are not held yet, and reports whether it could.
func (k *backup) hold(topics []*Topic, wait bool) bool {
	for _, t := range topics {
		for _, p := range t.Partitions() {
			// If a held handle is stale, its log has failed, and so does the backup.
			if f := p.handle.Load(); f != nil && k.logs[p.id] == nil {
				image := f.l.Hold(wait)
				if image == nil {
					return false
				}
				k.logs[p.id] = &capturedLog{f: f, image: image}
			}
		}
	}
	return true
}

// tryCapture runs while appends are paused. It returns nil, nil where it would have to wait for a lock.
func (k *backup) tryCapture() (read func() (*meta.Snapshot, error), err error) {
	if !k.b.topics.TryRLock() {
		return nil, nil
	}
	defer k.b.topics.RUnlock()
	if !k.hold(slices.Collect(maps.Values(k.b.topics.byID)), false) {
		return nil, nil
	}
	read, err = k.b.meta.Snapshot()
	for _, c := range k.logs {
		c.image.Capture()
	}
	return read, err
}

func (b *Broker) pinDir() string { return path.Join(b.o.Dir, dirPins) }

// pin gives the files second names in the source, so that the log may remove the first. If it cannot, it returns false,
// and the log stays held until it is copied.
func (k *backup) pin(files []log.ImageFile) bool {
	for i, f := range files {
		if f.Path == "" {
			continue
		}
		k.pinned++
		name := path.Join(k.b.pinDir(), strconv.Itoa(k.pinned)+"."+f.Name)
		if err := vfs.Link(k.b.o.FS, f.Path, name); err != nil && !(f.Hint && errors.Is(err, fs.ErrNotExist)) {
			return false
		}
		files[i].Path = name
	}
	return true
}

// release gives up what is still held or pinned.
func (k *backup) release() {
	for _, c := range k.logs {
		c.image.Release()
	}
	k.b.removePins()
}

// removePins removes the links of a backup that has ended, or was killed.
func (b *Broker) removePins() {
	if b.o.ReadOnly {
		return
	}
	if err := removeAll(b.o.FS, b.pinDir()); err != nil {
		b.o.Logger.Warn("cannot remove the temporary links of a backup", "dir", b.pinDir(), "error", err)
	}
}
