package backup

import (
	"bytes"
	"errors"
	"hash/crc32"
	"io"
	"path"

	"github.com/runnelmq/runnel/internal/storage/vfs"
	"github.com/runnelmq/runnel/log"
)

// An update takes over the older backup's files by hard links. It appends to those whose original has grown. The older
// backup stays whole meanwhile, because its list says where each file ends.

// olderFile is a file of the backup that is being updated.
type olderFile struct {
	listedFile
	path   string
	info   vfs.Info
	listed bool // otherwise only size is known, and the file must not grow
}

// findOlder returns the older backup's file of the same name.
func (f *stagedFile) findOlder() (older olderFile, ok bool) {
	j := f.job
	older.path = j.dst.Join(f.name)
	info, err := j.dst.FS.Stat(older.path)
	if err != nil || info.Dir {
		return older, false
	}
	older.info = info
	older.size = info.Size
	if j.older == nil {
		return older, true
	}
	older.listedFile, older.listed = j.older.files[f.name]
	return older, older.listed && older.size <= info.Size
}

// mayTrust reports whether the older file is as its list says, and was made from the same file of the same topic.
func (f *stagedFile) mayTrust(older olderFile) bool {
	j := f.job
	if j.options.Reread || !older.listed || older.modTime != older.info.ModTime.UnixNano() {
		return false
	}

	// A log lists the file with its topic's id first. Some file systems reuse the id of a file.
	topicID := path.Join(path.Dir(f.name), log.FileMetadata)
	sameTopic := f.name == topicID || j.older.files[topicID].crc == j.list.files[topicID].crc
	sameOriginal := f.original.ID != 0 && f.original.ID == older.source
	return sameTopic && (f.Path == "" || sameOriginal)
}

// isUnchanged reports whether a sealed file is the one that the older backup has copied. Compaction can keep a
// segment's name, size and time, but it writes a new file.
func (f *stagedFile) isUnchanged(older olderFile) bool {
	return f.mayTrust(older) && f.Sealed && older.size == f.Size && older.sourceTime == f.original.ModTime.UnixNano()
}

// growthCheck is how many bytes before the end of a segment's older copy are compared with the source.
const growthCheck = 4 << 10

// hasOnlyGrown reports whether the file begins with what the older backup has of it. A segment loses bytes only in a
// crash or a failure, which raise the epoch. The comparison notices a disk that was set back to a snapshot.
func (f *stagedFile) hasOnlyGrown(older olderFile) bool {
	if !f.mayTrust(older) || older.size > f.Size {
		return false
	}
	if f.Path == "" { // it is in memory
		sum := crc32.NewIEEE()
		_, err := io.Copy(sum, io.NewSectionReader(f.src, 0, older.size))
		return err == nil && sum.Sum32() == older.crc
	}

	wasSealed := older.sourceTime != 0
	if !f.IsSegment() || wasSealed || f.job.older.epoch != f.job.list.epoch {
		return false
	}
	return f.equals(older, max(older.size-growthCheck, 0), func([]byte) error { return nil })
}

// trust accepts the older file's bytes as the start of this file, without reading them.
func (f *stagedFile) trust(older olderFile) {
	f.entry.size, f.entry.crc = older.size, older.crc
	if older.size < f.Size || older.end == f.End { // else a segment after it is missing
		f.verified = older.size
	}
}

// reuseOlder links the older backup's file into the staging directory, if it is a separate copy of the file or of its
// start. complete says that it needs no change.
func (f *stagedFile) reuseOlder() (reused, complete bool, err error) {
	j := f.job
	older, ok := f.findOlder()
	linkedToSource := older.info.ID == f.original.ID && older.info.ID != 0
	if !ok || older.size > f.Size || linkedToSource {
		return false, false, nil
	}
	complete = older.size == f.Size && older.info.Size == f.Size
	if !complete && !f.mayGrow(older) {
		return false, false, nil
	}

	if vfs.Link(j.dst.FS, older.path, f.path()) != nil {
		return false, false, nil
	}
	if f.isUnchanged(older) || f.hasOnlyGrown(older) {
		f.trust(older)
	} else if !f.equals(older, 0, f.add) {
		f.entry = listedFile{}
		return false, false, vfs.RemoveOpen(j.dst.FS, f.path(), j.dst.Path)
	}
	j.info.Reused += f.entry.size
	return true, complete, nil
}

// mayGrow reports whether the older file may be appended to. A tool that keeps several backups may have linked it.
func (f *stagedFile) mayGrow(older olderFile) bool {
	shared, err := vfs.Shared(f.job.dst.FS, older.path)
	return older.listed && older.size > 0 && err == nil && !shared
}

var errDiffers = errors.New("the files differ")

// equals reports whether the source has the older file's bytes from a position on. It passes them to seen.
func (f *stagedFile) equals(older olderFile, from int64, seen func(chunk []byte) error) bool {
	file, err := f.job.dst.FS.OpenRead(older.path)
	if err != nil {
		return false
	}
	defer file.Close()
	if f.job.options.Reread {
		_ = file.DropCache(0) // the disk has to show that it still has the bytes
	}

	buf := make([]byte, min(older.size-from, chunkSize))
	end, err := eachChunk(f.src, from, older.size, func(chunk []byte, at int64) error {
		n, _ := file.ReadAt(buf[:len(chunk)], at)
		if !bytes.Equal(chunk, buf[:n]) {
			return errDiffers
		}
		return seen(chunk)
	})
	return err == nil && end == older.size
}
