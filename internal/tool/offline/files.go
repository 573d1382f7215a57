package offline

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"maps"
	"math"
	"path"
	"slices"
	"strconv"
	"strings"
	"syscall"

	"github.com/runnelmq/runnel/internal/broker"
	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/storage/batch"
	"github.com/runnelmq/runnel/internal/storage/datadir"
	"github.com/runnelmq/runnel/internal/storage/meta"
	"github.com/runnelmq/runnel/internal/storage/vfs"
	"github.com/runnelmq/runnel/log"
)

// The file names that docs/dev/format.md describes.
const (
	fileBackup   = "BACKUP" // describes the store, so it goes with it
	fileMetadata = "partition.metadata"
	dirRepair    = datadir.Repair

	extLog       = ".log"
	extSwap      = ".log.swap"
	extCleaned   = ".log.cleaned"
	extIndex     = ".index"
	extTimeIndex = ".timeindex"
	extTxnIndex  = ".txnindex"
	extSnapshot  = ".snapshot"

	nameDigits = 20
)

// maxSpan is the most offsets in one segment.
const maxSpan = 1 << 31

// spanEnd is the first offset that a segment with this base cannot hold.
func spanEnd(base int64) int64 { return min(base, math.MaxInt64-maxSpan) + maxSpan }

// offsetName returns the name of a segment, index or snapshot.
func offsetName(offset int64, ext string) string {
	return fmt.Sprintf("%0*d%s", nameDigits, offset, ext)
}

// metadataText returns the content of partition.metadata.
func metadataText(id meta.TopicID) []byte { return fmt.Appendf(nil, "version: 0\ntopic_id: %s\n", id) }

// A file is a file that is named after an offset.
type file struct {
	vfs.Info
	path string
	base int64  // the offset in its name
	ext  string // all that follows the offset
}

// parseFile reads the name of an entry of dir, and reports whether it is a file of a log.
func parseFile(dir string, info vfs.Info) (*file, bool) {
	n := min(len(info.Name), nameDigits)
	base, err := strconv.ParseUint(info.Name[:n], 10, 63)
	f := &file{Info: info, path: path.Join(dir, info.Name), base: int64(base), ext: info.Name[n:]}
	known := []string{extLog, extSwap, extCleaned, extIndex, extTimeIndex, extTxnIndex, extSnapshot}
	return f, err == nil && !info.Dir && slices.Contains(known, f.ext)
}

// logFiles are the files of a partition's directory, sorted by name.
type logFiles []*file

// listLog returns the files of a log. A missing directory has none.
func listLog(fsys vfs.FS, dir string) (files logFiles, err error) {
	infos, err := list(fsys, dir)
	for _, entry := range infos {
		if f, ok := parseFile(dir, entry); ok {
			files = append(files, f)
		}
	}
	return files, err
}

// with returns a new list of the files that have one of the extensions.
func (l logFiles) with(exts ...string) logFiles {
	return slices.DeleteFunc(slices.Clone(l), func(f *file) bool { return !slices.Contains(exts, f.ext) })
}

// find returns a file, or nil.
func (l logFiles) find(base int64, ext string) *file {
	byName := func(f *file, name string) int { return strings.Compare(f.Name, name) }
	if i, ok := slices.BinarySearchFunc(l, offsetName(base, ext), byName); ok {
		return l[i]
	}
	return nil
}

// parsePartition reads the name of a partition's directory.
func parsePartition(name string) (tp kafka.TopicPartition, ok bool) {
	i := strings.LastIndexByte(name, '-')
	n, err := strconv.ParseUint(name[i+1:], 10, 31)
	tp = kafka.TopicPartition{Topic: name[:max(i, 0)], Partition: int32(n)}
	inRange := err == nil && n < broker.MaxPartitions
	return tp, inRange && tp.String() == name && kafka.CheckTopicName(tp.Topic) == nil
}

func ignoreMissing(err error) error {
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	return err
}

// list returns the entries of a directory. A missing directory has none.
func list(fsys vfs.FS, dir string) ([]vfs.Info, error) {
	infos, err := fsys.List(dir)
	return infos, ignoreMissing(err)
}

func exists(fsys vfs.FS, name string) (bool, error) {
	_, err := fsys.Stat(name)
	return err == nil, ignoreMissing(err)
}

// A reader reads a file without mapping it. A page that the disk cannot supply reads as noise, so it costs only the
// batches in it.
type reader struct {
	vfs.File
	failed error // of the first such page
}

// ReadAt reads page by page after an I/O error, and fills the unreadable pages with 0xff.
func (r *reader) ReadAt(p []byte, off int64) (int, error) {
	const page = 4 << 10
	n, err := r.File.ReadAt(p, off)
	if n == len(p) {
		return n, nil
	}
	if !errors.Is(err, syscall.EIO) {
		return n, err
	}

	for n = 0; n < len(p); {
		at := off + int64(n)
		part := p[n:min(len(p), n+page-int(at%page))]
		if m, err := r.File.ReadAt(part, at); errors.Is(err, syscall.EIO) {
			r.failed = err
			copy(part, bytes.Repeat([]byte{0xff}, len(part)))
		} else if m < len(part) {
			return n + m, err
		}
		n += len(part)
	}
	return n, nil
}

// Window reads n bytes at off into *buf, which it grows.
func (r *reader) Window(off int64, n int, buf *[]byte) ([]byte, error) {
	*buf = slices.Grow((*buf)[:0], n)[:n]
	_, err := r.ReadAt(*buf, off)
	if errors.Is(err, io.EOF) {
		err = fmt.Errorf("%s has shrunk: %w", r.Name(), io.ErrUnexpectedEOF)
	}
	return *buf, err
}

// read returns a copy of up to n bytes at off.
func (r *reader) read(off, n int64) ([]byte, error) {
	return r.Window(off, int(max(min(n, r.Size()-off), 0)), new([]byte))
}

// isReserved reports whether s is zeros at the end of the file, as reserved space is.
func (r *reader) isReserved(s log.Span) (bool, error) {
	if s.To >= 0 { // not at the end
		return false, nil
	}
	const chunk = 256 << 10
	var buf []byte
	for off, end := s.Pos, s.Pos+s.Size; off < end; off += chunk {
		if b, err := r.Window(off, int(min(chunk, end-off)), &buf); err != nil || !isZero(b) {
			return false, err
		}
	}
	return true, nil
}

// checkLegacy returns kafka.ErrUnsupported if an old message begins at pos.
func (r *reader) checkLegacy(pos int64) error {
	p, err := r.read(pos, batch.PeekSize)
	if n := batch.LegacySize(p); err == nil && n > 0 && n <= min(r.Size()-pos, log.MaxDecompressed) {
		if p, err = r.read(pos, n); err == nil && batch.IsLegacy(p) {
			return fmt.Errorf("%w: byte %d of %s has message format v%d (Kafka before 0.11), and only v2 is read",
				kafka.ErrUnsupported, pos, r.Name(), p[batch.PeekSize-1])
		}
	}
	return err
}

func isZero(b []byte) bool { return len(b) == bytes.Count(b, []byte{0}) }

// withFile calls fn with a file that is open for reading, and closes it.
func withFile(fsys vfs.FS, name string, fn func(r *reader) error) error {
	f, err := fsys.OpenRead(name)
	if err != nil {
		return err
	}
	return errors.Join(fn(&reader{File: f}), f.Close())
}

func readFile(fsys vfs.FS, name string) (b []byte, err error) {
	err = withFile(fsys, name, func(r *reader) (err error) {
		b, err = r.read(0, r.Size())
		return err
	})
	return b, err
}

// writeFile writes and syncs a new file. An old file of that name is unlinked first, since a backup may share it.
func writeFile(fsys vfs.FS, name string, from io.Reader) error {
	if err := ignoreMissing(fsys.Remove(name)); err != nil {
		return err
	}
	f, err := fsys.Create(name, 0)
	if err != nil {
		return err
	}
	if _, err = io.Copy(io.NewOffsetWriter(f, 0), from); err == nil {
		err = f.Sync()
	}
	return errors.Join(err, f.Close())
}

// writeFiles writes and syncs files, in the order of their names. It does not sync dir.
func writeFiles(fsys vfs.FS, dir string, files map[string][]byte) error {
	for _, name := range slices.Sorted(maps.Keys(files)) {
		if err := writeFile(fsys, path.Join(dir, name), bytes.NewReader(files[name])); err != nil {
			return err
		}
	}
	return nil
}

// replaceFile writes a file durably and atomically.
func replaceFile(fsys vfs.FS, name string, from io.Reader) error {
	if err := writeFile(fsys, name+".new", from); err != nil {
		return err
	}
	keepPrivate(fsys, name+".new", vfs.PrivacyOf(fsys, name))
	if err := fsys.Rename(name+".new", name); err != nil {
		return err
	}
	return fsys.SyncDir(path.Dir(name))
}

// makeDirs durably creates the directory rel below root, and its parents. It syncs existing directories too, since they may not be
// durable yet.
func makeDirs(fsys vfs.FS, root, rel string) error {
	for name := range strings.SplitSeq(rel, "/") {
		if err := fsys.Mkdir(path.Join(root, name)); err != nil && !errors.Is(err, fs.ErrExist) {
			return err
		}
		if err := fsys.SyncDir(root); err != nil {
			return err
		}
		root = path.Join(root, name)
	}
	return nil
}

// removeAll removes a directory with all its content. It follows no links.
func removeAll(fsys vfs.FS, dir string) error {
	infos, err := list(fsys, dir)
	for _, entry := range infos {
		name := path.Join(dir, entry.Name)
		if entry.Dir {
			err = errors.Join(err, removeAll(fsys, name))
		} else {
			err = errors.Join(err, fsys.Remove(name))
		}
	}
	return errors.Join(err, ignoreMissing(fsys.Remove(dir)))
}

// lock takes the directory's lock.
func lock(fsys vfs.FS, dir string) (io.Closer, error) {
	l, err := fsys.Lock(path.Join(dir, datadir.FileLock))
	if _, ok := errors.AsType[*vfs.LockedError](err); ok {
		err = fmt.Errorf("%w: %w", kafka.ErrLocked, err)
	}
	return l, err
}

// A decoder reads the records of batches.
type decoder struct {
	batch.Decompressor
	plain []byte // buffer for the decompressed batch
}

// eachRecord calls fn, which may be nil, with the records of b.
func (d *decoder) eachRecord(b batch.Batch, fn func(r *batch.Record)) error {
	_, err := d.EachRecord(b, &d.plain, log.MaxDecompressed, func(r *batch.Record) bool {
		if fn != nil {
			fn(r)
		}
		return true
	})
	return err
}
