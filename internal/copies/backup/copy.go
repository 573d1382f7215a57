package backup

import (
	"bytes"
	"errors"
	"fmt"
	"hash/crc32"
	"io"
	"io/fs"
	"path"

	"github.com/runnelmq/runnel/internal/storage/datadir"
	"github.com/runnelmq/runnel/internal/storage/vfs"
	"github.com/runnelmq/runnel/log"
)

const (
	// chunkSize is how much is read at a time.
	chunkSize = 256 << 10
	// syncBytes is how much is copied between two syncs. One large sync would delay those of the producers.
	syncBytes = 16 << 20
)

// copyLog durably stages the directory of one partition.
func (j *job) copyLog(c *capturedLog) error {
	defer c.image.Unpin()
	if len(c.files) == 0 {
		return nil
	}

	dir := c.dir()
	if err := j.dst.FS.Mkdir(j.dst.InStaging(dir)); err != nil {
		return err
	}
	topics := j.src.Dir.Part(datadir.Topics)
	privacy := j.privacyOf(j.src.Dir.Path, topics, path.Join(topics, path.Base(dir)))
	j.restrict(j.dst.InStaging(dir), privacy)

	c.verified = map[string]int64{}
	for _, f := range c.files {
		progressTo := j.done + f.Size
		staged := &stagedFile{ImageFile: f, job: j, name: path.Join(dir, f.Name), privacy: privacy, progressTo: progressTo}
		if err := errors.Join(staged.run(), j.ctx.Err()); err != nil {
			return fmt.Errorf("%s: %w", c.log.Name(), err)
		}
		if f.IsSegment() && staged.verified > 0 {
			c.verified[f.Name] = staged.verified
		}
		if path.Dir(f.Path) == j.pinDir() {
			_ = vfs.RemoveOpen(j.src.Dir.FS, f.Path, j.src.Dir.Path) // frees the space early; removePins tries again
		}
		j.advance(progressTo - j.done)
	}

	if err := c.log.Err(); err != nil {
		return err // the bytes after its durable end cannot be trusted
	}
	return j.dst.FS.SyncDir(j.dst.InStaging(dir))
}

// stagedFile is one file on its way into the staging directory.
type stagedFile struct {
	log.ImageFile
	job        *job
	name       string // relative to the data directory
	privacy    vfs.Privacy
	progressTo int64 // job.done after this file

	src      io.ReaderAt
	original vfs.Info // zero for a file that is encoded
	// entry describes the bytes that are staged so far.
	entry listedFile
	// verified is how many of them an earlier backup has verified.
	verified int64
}

func (f *stagedFile) path() string { return f.job.dst.InStaging(f.name) }

// run stages and lists the file.
func (f *stagedFile) run() error {
	j := f.job
	if f.Encode != nil {
		encoded := f.Encode()
		f.src = bytes.NewReader(encoded)
		f.Size = int64(len(encoded))
		return f.stage()
	}

	info, err := j.src.Dir.FS.Stat(f.Path)
	var src vfs.File
	if err == nil {
		src, err = j.src.Dir.FS.OpenRead(f.Path)
	}
	if f.Hint && errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	if err != nil {
		return err
	}

	if f.Hint {
		f.Size = info.Size // it may have been written since it was listed
	}
	f.src = src
	f.original = info
	f.privacy = f.privacy.And(j.privacyOf(f.Path))
	return errors.Join(f.stage(), src.Close())
}

// stage takes the cheapest way that works: a hard link, the older backup's file, a reflink, or a copy.
func (f *stagedFile) stage() error {
	j := f.job
	mayLink := f.Sealed && j.options.FS == nil && !j.options.NoLinks
	var err error
	if mayLink && vfs.Link(j.dst.FS, f.Path, f.path()) == nil {
		err = f.sumLink() // its permissions are the source's own
	} else {
		err = f.writeOwnFile()
	}
	if err != nil {
		return err
	}
	return f.list()
}

// sumLink finds the checksum of a file that is linked to the source.
func (f *stagedFile) sumLink() error {
	f.job.info.Linked += f.Size
	older, ok := f.findOlder()
	if ok && older.info.ID == f.original.ID && f.isUnchanged(older) {
		f.trust(older)
		return nil
	}
	return f.sum()
}

// writeOwnFile stages a file that is no hard link to the source.
func (f *stagedFile) writeOwnFile() (err error) {
	j := f.job
	reused, complete, err := f.reuseOlder()
	if err != nil {
		return err
	}

	var dst vfs.File
	switch {
	case complete:
		j.restrict(f.path(), f.privacy)
		return nil
	case reused:
		dst, err = j.dst.FS.Open(f.path(), 0)
	default:
		dst, err = j.dst.FS.Create(f.path(), 0)
	}
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, dst.Close()) }()
	j.restrict(f.path(), f.privacy)

	if dst.Size() > f.entry.size { // by an interrupted update
		if err := dst.Truncate(f.entry.size); err != nil {
			return err
		}
	}
	src, isFile := f.src.(vfs.File)
	mayClone := isFile && f.Sealed && !reused
	if mayClone && vfs.Clone(dst, src) {
		j.info.Linked += f.Size
		err = f.sum()
	} else {
		err = f.copyRest(dst)
	}
	if err != nil {
		return err
	}

	if f.Path != "" {
		_ = j.dst.FS.SetModTime(f.path(), f.original.ModTime) // some mounts refuse it; a later time delays retention
	}
	if err := dst.Sync(); err != nil {
		return err
	}
	_ = dst.DropCache(0) // verification should read the disk
	return nil
}

// add adds the next bytes of the file to its size and checksum, reports the progress, and applies the rate limit.
func (f *stagedFile) add(chunk []byte) error {
	f.entry.crc = crc32.Update(f.entry.crc, crc32.IEEETable, chunk)
	f.entry.size += int64(len(chunk))
	if f.IsSegment() {
		f.job.advance(min(int64(len(chunk)), f.progressTo-f.job.done))
	}
	return f.job.throttle(len(chunk))
}

// sum reads a file that is staged without being copied.
func (f *stagedFile) sum() error {
	_, err := eachChunk(f.src, 0, f.Size, func(chunk []byte, _ int64) error { return f.add(chunk) })
	return err
}

// copyRest copies what is not staged yet. If the source is too short, verification judges the result.
func (f *stagedFile) copyRest(dst vfs.File) error {
	j := f.job
	if err := j.checkSpace(f.Size - f.entry.size); err != nil {
		return err
	}

	synced := f.entry.size
	_, err := eachChunk(f.src, f.entry.size, f.Size, func(chunk []byte, at int64) error {
		if at-synced >= syncBytes {
			synced = at
			if err := errors.Join(j.checkSpace(f.Size-at), dst.Sync()); err != nil {
				return err
			}
		}
		if _, err := dst.WriteAt(chunk, at); err != nil {
			return err
		}
		j.info.Copied += int64(len(chunk))
		return f.add(chunk)
	})
	return err
}

// list enters the staged file in the backup's list. If the source is itself a backup, the file must match the source's list.
func (f *stagedFile) list() error {
	j := f.job
	if f.Path != "" && !j.matchesSourceList(f.name, f.entry) {
		if f.Hint {
			return vfs.RemoveOpen(j.dst.FS, f.path(), j.dst.Path)
		}
		return damagedBackup(j.src.Survey.damage(f.name, errWrongChecksum))
	}

	info, err := j.dst.FS.Stat(f.path())
	if err != nil {
		return err
	}
	f.entry.hint = f.Hint
	f.entry.modTime = info.ModTime.UnixNano()
	f.entry.source = f.original.ID
	f.entry.end = f.End
	if f.Sealed {
		f.entry.sourceTime = f.original.ModTime.UnixNano()
	}
	j.list.files[f.name] = f.entry
	return nil
}
