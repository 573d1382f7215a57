package replica

import (
	"context"
	"errors"
	"io"
	"maps"
	"path"
	"slices"

	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/storage/datadir"
	"github.com/runnelmq/runnel/internal/storage/vfs"
	"github.com/runnelmq/runnel/log"
)

// fileSizes has a number of bytes for files, by the directory of their log and their name.
type fileSizes map[string]map[string]int64

func (s fileSizes) set(dir, name string, size int64) {
	if s[dir] == nil {
		s[dir] = map[string]int64{}
	}
	s[dir][name] = size
}

// matchFiles returns how many bytes at the start of each of a manifest's files a directory has already. It leaves out those with
// none. isClosed says that an engine has closed the directory, whose sealed segments then need not be read.
func matchFiles(ctx context.Context, d datadir.Dir, m *manifest, isClosed bool) (fileSizes, error) {
	matches := fileSizes{}
	if logs, _ := d.FS.List(d.Join(datadir.Topics)); len(logs) == 0 || m == nil {
		return matches, nil
	}
	var buf []byte
	for dir, l := range m.Logs {
		for name, f := range l.Files {
			own := path.Join(d.Path, datadir.Topics, dir, name)
			info, err := d.FS.Stat(own)
			if err != nil || info.Dir {
				continue
			}
			isSealed := log.ImageFile{Name: name}.IsSegment() && f.ModTime != 0
			size := f.Size
			if !isClosed || !isSealed || info.Size != f.Size || info.ModTime.UnixNano() != f.ModTime {
				size = matchFile(ctx, d.FS, own, f, &buf)
			}
			if size > 0 {
				matches.set(dir, name, size)
			}
		}
	}
	return matches, kafka.ContextError(ctx)
}

// matchFile returns how many bytes at the start of a file match the extents of f. What it cannot read is downloaded.
func matchFile(ctx context.Context, fsys vfs.FS, name string, f file, buf *[]byte) (size int64) {
	in, err := fsys.OpenRead(name)
	if err != nil {
		return 0
	}
	defer in.Close()
	// After a sync has failed, the page cache has bytes that the disk will never get.
	if in.DropCache(0) != nil {
		return 0
	}
	for _, e := range f.Extents {
		var isSame bool
		if *buf, isSame, _ = readExtent(in, size, e, *buf); !isSame || ctx.Err() != nil {
			break
		}
		size += e.Length
	}
	return size
}

// keepOnly cuts the directory's logs down to the bytes that match the manifest.
func (d *download) keepOnly(matches fileSizes) error {
	logs, err := d.dir.FS.List(d.dir.Join(datadir.Topics))
	if err != nil {
		return err
	}
	for _, l := range logs {
		if matches[l.Name] == nil {
			err = vfs.RemoveTree(d.dir.FS, d.pathOf(l.Name, ""))
		} else {
			err = d.keepOfLog(l.Name, matches[l.Name])
		}
		if err != nil {
			return err
		}
	}
	return nil
}

func (d *download) keepOfLog(dir string, matches map[string]int64) error {
	files, err := d.dir.FS.List(d.pathOf(dir, ""))
	if err != nil {
		return err
	}
	for _, f := range files {
		if size := matches[f.Name]; size == 0 {
			err = vfs.RemoveTree(d.dir.FS, d.pathOf(dir, f.Name))
		} else {
			err = d.keepOfFile(dir, f, size)
		}
		if err != nil {
			return err
		}
	}
	return nil
}

func (d *download) keepOfFile(dir string, own vfs.Info, size int64) error {
	name := d.pathOf(dir, own.Name)
	d.sizes.set(dir, own.Name, size)
	d.unsynced[name] = true
	if wanted := d.from.manifest.Logs[dir].Files[own.Name]; wanted.ModTime != 0 && size == wanted.Size && size == own.Size {
		return nil // it never changes again
	}
	if err := log.Unshare(d.dir.FS, name, size); err != nil {
		return err
	}
	f, err := d.dir.FS.Open(name, 0)
	if err != nil {
		return err
	}
	return errors.Join(f.Truncate(size), f.Close())
}

// copyFrom fills the files of a download that has just started with the matching bytes of another directory.
func (d *download) copyFrom(ctx context.Context, source string, matches fileSizes) error {
	for _, dir := range slices.Sorted(maps.Keys(matches)) {
		for name, size := range matches[dir] {
			if _, err := d.ensureFile(dir, name); err != nil {
				return err
			}
			from := path.Join(source, datadir.Topics, dir, name)
			if err := copyBytes(d.dir.FS, from, 0, size, d.dir.FS, d.pathOf(dir, name)); err != nil {
				return err
			}
			d.sizes[dir][name] = size
			if ctx.Err() != nil {
				return kafka.ContextError(ctx)
			}
		}
	}
	return nil
}

// copyBytes writes a range of one file to the start of another, and syncs that.
func copyBytes(sourceFS vfs.FS, source string, at, size int64, targetFS vfs.FS, target string) (err error) {
	in, err := sourceFS.OpenRead(source)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, in.Close()) }()
	out, err := targetFS.Open(target, 0)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, out.Close()) }()
	copied, err := io.CopyBuffer(io.NewOffsetWriter(out, 0), io.NewSectionReader(in, at, size), make([]byte, readBytes))
	if err == nil && copied < size {
		err = io.ErrUnexpectedEOF
	}
	if err != nil {
		return err
	}
	return out.Sync()
}
