package backup

import (
	"errors"
	"fmt"
	"io/fs"
	"iter"
	"log/slog"
	"path"
	"strconv"
	"time"

	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/storage/datadir"
	"github.com/runnelmq/runnel/internal/storage/meta"
	"github.com/runnelmq/runnel/internal/storage/vfs"
	"github.com/runnelmq/runnel/log"
)

// capturedLog is a partition's part of a backup.
type capturedLog struct {
	log   Log
	image *log.Image
	files []log.ImageFile
	bytes int64 // of the files that have a path
	err   error // fails the backup, unless the topic was deleted before the instant
	// verified says, by name, how many bytes at the start of a segment an earlier backup has verified.
	verified map[string]int64
}

// dir returns the name of the partition's directory, relative to the data directory.
func (c *capturedLog) dir() string { return path.Join(datadir.Topics, c.log.Name().String()) }

// capture fixes the state that a kill at this instant would leave. Appends pause while the store's snapshot and then
// the log ends are taken. So the logs have every record that the snapshot refers to, and the snapshot has every write
// that a record relies on, such as a marker's decision. The logs are held from before, so no segment goes in between.
func (j *job) capture() (*meta.Snapshot, error) {
	if err := j.src.OpenLogs(j.ctx); err != nil {
		return nil, err
	}
	if j.src.Store.Damaged() {
		return nil, fmt.Errorf("%w: the metadata in %s; repair or skip the damage first", kafka.ErrCorrupt,
			j.src.Dir.Part(datadir.Meta))
	}

	endCapture := j.src.BeginCapture()
	defer endCapture()
	j.logs = map[meta.PartitionID]*capturedLog{}
	var snap *meta.Snapshot
	for snap == nil {
		j.takeImages(j.src.Logs(), true)
		err := j.ctx.Err()
		if err == nil {
			snap, err = j.tryCapture()
		}
		if err != nil {
			return nil, err
		}
	}
	j.info.Time = time.UnixMilli(j.src.Now())

	j.pinLogs()
	return snap, nil
}

// takeImages pins the logs that have no image yet, which keeps retention and compaction away from them. It reports whether it
// could pin them all.
func (j *job) takeImages(logs iter.Seq[Log], wait bool) bool {
	for l := range logs {
		if j.logs[l.ID()] != nil {
			continue // if it has been reopened since, the held log has failed, and so does the backup
		}
		image := l.Pin(wait)
		if image == nil {
			return false
		}
		j.logs[l.ID()] = &capturedLog{log: l, image: image}
	}
	return true
}

// tryCapture pauses appends, takes a snapshot of the store, and captures the logs. If it would have to wait for a lock, it
// returns no snapshot and no error.
func (j *job) tryCapture() (snap *meta.Snapshot, err error) {
	j.src.TryPause(func(logs iter.Seq[Log]) {
		if !j.takeImages(logs, false) { // some may have been opened just now
			return
		}
		snap, err = j.src.Store.Snapshot()
		for _, c := range j.logs {
			c.image.Capture()
		}
	})
	return snap, err
}

// pinLogs lists the files of the captured logs, and releases each log once its files cannot vanish.
func (j *job) pinLogs() {
	j.removePins()
	canPin := j.src.Dir.FS.Mkdir(j.pinDir()) == nil
	if canPin {
		_ = vfs.Restrict(j.src.Dir.FS, j.pinDir(), vfs.OwnerOnly) // fails only where there are no permissions
	}

	for _, c := range j.logs {
		files, err := c.image.Files()
		c.files = files
		c.err = c.log.Explain(err)
		for _, f := range c.files {
			c.bytes += f.Size
		}

		pinned := canPin && j.pin(c.files)
		if pinned || j.src.ReadOnly { // a read-only engine removes no files
			c.image.Unpin()
		}
	}
}

func (j *job) pinDir() string { return j.src.Dir.Join(datadir.Pins) }

// pin gives the files second names in the source, so that the log may remove the first. If it cannot, it returns false,
// and the log stays held until it is copied.
func (j *job) pin(files []log.ImageFile) bool {
	for i, f := range files {
		if f.Path == "" {
			continue
		}
		j.pinned++
		name := path.Join(j.pinDir(), strconv.Itoa(j.pinned)+"."+f.Name)
		err := vfs.Link(j.src.Dir.FS, f.Path, name)
		missingHint := f.Hint && errors.Is(err, fs.ErrNotExist)
		if err != nil && !missingHint {
			return false
		}
		files[i].Path = name
	}
	return true
}

// unpin gives up what is still held or pinned.
func (j *job) unpin() {
	for _, c := range j.logs {
		c.image.Unpin()
	}
	j.removePins()
}

func (j *job) removePins() {
	if !j.src.ReadOnly {
		RemovePins(j.src.Dir, j.src.Logger)
	}
}

// RemovePins removes the links that a backup has made in its source, after it has ended or was killed.
func RemovePins(source datadir.Dir, logger *slog.Logger) {
	pins := source.Join(datadir.Pins)
	if err := vfs.RemoveTree(source.FS, pins); err != nil {
		logger.Warn("cannot remove the temporary links of a backup", "dir", pins, "error", err)
	}
}
