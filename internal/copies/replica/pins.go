package replica

import (
	"cmp"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"path"
	"slices"
	"strconv"
	"sync"

	"github.com/runnelmq/runnel/internal/storage/datadir"
	"github.com/runnelmq/runnel/internal/storage/vfs"
	"github.com/runnelmq/runnel/log"
)

const (
	// relistBytes is how much an active segment grows before its hints are sent again. A successor has to read that much
	// of it when it opens the log.
	relistBytes = 1 << 20
	// A capture copies up to maxTailBytes of a file into memory, and maxCopiedBytes in all. It links the other files.
	maxTailBytes   = 1 << 20
	maxCopiedBytes = 16 << 20
)

// capturedFile is a file that may differ from the copy.
type capturedFile struct {
	log.ImageFile
	stored   file // in the manifest; zero if it is not
	isStored bool
	next     file // without extents
	// kept is how many bytes at its start the copy has: all of stored, or none. -1: they have to be compared.
	kept int64
	// isSameFile says that stored came from this very file, so that its last extent speaks for all.
	isSameFile bool
	isDropped  bool // it is a hint that cannot be read, and stays out of the copy

	link     string // a second name of Path; "": none
	tail     []byte // its bytes from tailFrom on; nil: they are on the disk
	tailFrom int64
	uploaded []extent // come after kept, and were uploaded before this capture
	blob     blob     // comes after uploaded
}

// pins keeps the captured bytes readable while their logs continue to change.
type pins struct {
	copied int64 // bytes
	mu     sync.Mutex
	links  []string
}

// secureFiles decides which files may differ from the copy, secures their bytes, and unpins each log.
func (c *capture) secureFiles() error {
	for _, l := range c.changed {
		if err := c.listFiles(l); err != nil {
			return l.Explain(err)
		}
		for _, f := range l.files {
			if err := c.secure(f); err != nil {
				return fmt.Errorf("%s: %w", l.Name(), err)
			}
		}
		l.image.Unpin()
	}
	return nil
}

// listFiles finds the files of a log that the copy may lack, and those that it has to drop.
func (c *capture) listFiles(l *capturedLog) error {
	stamp := l.image.Stamp()
	if err := l.Err(); err != nil || stamp == (log.Stamp{}) {
		return err
	}
	shipped := c.w.shipped[l.ID()]
	if shipped == nil {
		shipped = new(shippedLog)
	}
	l.next = &shippedLog{log: l.Log, stamp: stamp, listed: shipped.listed, segments: shipped.segments}
	l.change.End = l.image.End()

	lost := c.w.resend.namesIn(l)
	if growth, ok := stamp.GrowthSince(shipped.listed); ok && growth < relistBytes && lost == nil {
		active := l.image.Active()
		stored := c.storedFiles(l, active.Name)[active.Name]
		next := file{Size: active.Size, ID: stored.ID}
		l.files = []*capturedFile{{ImageFile: active, stored: stored, isStored: true, next: next, kept: stored.Size}}
		return nil
	}

	files, err := l.image.Files()
	if err != nil {
		return err
	}
	l.next.listed = stamp
	l.next.segments = make(map[string]log.SegmentID, len(files))
	unlisted := c.storedFiles(l, "")
	for _, imaged := range files {
		f := &capturedFile{ImageFile: imaged, kept: -1}
		f.stored, f.isStored = unlisted[f.Name]
		isKnown := f.isStored && f.Segment != log.SegmentID{} && f.Segment == shipped.segments[f.Name]
		isLost := slices.Contains(lost, f.Name)
		isUnchanged, err := c.examine(f, isKnown && !isLost)
		if isLost {
			f.kept = 0
			isUnchanged = false
		}
		if f.Hint && errors.Is(err, fs.ErrNotExist) {
			continue
		}
		if err != nil {
			return err
		}
		delete(unlisted, f.Name)
		l.next.segments[f.Name] = f.Segment
		if !isUnchanged {
			l.files = append(l.files, f)
		}
	}
	for name := range unlisted {
		l.change.Removed = append(l.change.Removed, name)
	}
	return nil
}

// storedFiles returns the manifest's files of a log, or only the one with this name. The caller owns the map.
func (c *capture) storedFiles(l *capturedLog, only string) map[string]file {
	c.w.state.Lock()
	defer c.w.state.Unlock()
	stored := c.w.state.manifest.Logs[l.Name().String()]
	if stored == nil || stored.ID != l.ID() {
		l.change.ID = new(l.ID())
		return nil
	}
	l.storedEnd = stored.End
	if only != "" {
		return map[string]file{only: stored.Files[only]}
	}
	return maps.Clone(stored.Files)
}

// examine finds out as much about a file as is possible without reading it. isKnown says that the copy's file of that name
// came from the same segment in this process.
func (c *capture) examine(f *capturedFile, isKnown bool) (isUnchanged bool, err error) {
	if f.Encode != nil {
		return false, nil
	}
	hasSameSize := f.isStored && f.stored.Size == f.Size
	if isKnown && hasSameSize && f.stored.ModTime != 0 {
		return true, nil
	}
	info, err := c.w.o.Dir.FS.Stat(f.Path)
	if err != nil {
		return false, err
	}
	f.next = file{Size: f.Size, ID: info.ID}
	if f.Sealed {
		f.next.ModTime = info.ModTime.UnixNano()
	}

	f.isSameFile = f.isStored && info.ID != 0 && (info.ID == f.stored.ID || info.ID == c.w.downloaded[f.Path])
	isUntouched := f.isSameFile && hasSameSize && f.Sealed && f.next.ModTime == f.stored.ModTime
	switch {
	case !f.isStored || f.stored.Size > f.Size:
		f.kept = 0
	case isUntouched || (isKnown && f.IsSegment()):
		f.kept = f.stored.Size
	}
	return isUntouched && info.ID == f.stored.ID, nil
}

// secure keeps the bytes of a file that the upload will read. Without hard links, a large file stays unsecured.
func (c *capture) secure(f *capturedFile) (err error) {
	from := max(f.kept, 0)
	size := f.Size - from
	if f.Encode != nil || (size == 0 && f.kept >= 0) {
		return nil
	}
	if size <= maxTailBytes && c.pins.copied+size <= maxCopiedBytes {
		c.pins.copied += size
		f.tailFrom = from
		f.tail, err = readRange(c.w.o.Dir.FS, f.Path, from, size)
		if f.Hint && err != nil {
			f.isDropped = true
			return nil
		}
		return err
	}

	f.link, _ = c.pins.link(c.w, f.Path) // fileReader does without
	return nil
}

var errFileGone = errors.New("the log has given up a file before its upload")

// fileReader reads a captured file from the disk. It holds nothing between two reads, so the log never waits for the object store.
// Even an open file would be too much, since Windows cannot replace it.
type fileReader struct {
	w    *Writer
	log  Log
	file *capturedFile
}

// ReadAt returns errFileGone if the file has no link, and the log has removed or replaced it.
func (r fileReader) ReadAt(p []byte, at int64) (int, error) {
	defer r.w.health.watchDisk()()
	image := r.log.Pin(true)
	defer image.Unpin()
	if r.file.link == "" && !image.HasFile(r.file.ImageFile) {
		return 0, errFileGone
	}
	in, err := r.w.o.Dir.FS.OpenRead(cmp.Or(r.file.link, r.file.Path))
	if err != nil {
		return 0, err
	}
	n, err := in.ReadAt(p, at)
	return n, errors.Join(err, in.Close())
}

func readRange(fsys vfs.FS, name string, from, size int64) ([]byte, error) {
	in, err := fsys.OpenRead(name)
	if err != nil {
		return nil, err
	}
	data := make([]byte, size)
	err = readFull(in, data, from)
	return data, errors.Join(err, in.Close())
}

// link gives a file a second name, and returns that.
func (p *pins) link(w *Writer, name string) (string, error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	fsys, dir := w.o.Dir.FS, w.o.Dir.Join(datadir.RemotePins)
	if p.links == nil {
		RemovePins(w.o.Dir)
		if err := fsys.Mkdir(dir); err != nil {
			return "", err
		}
		_ = vfs.Restrict(fsys, dir, vfs.OwnerOnly) // fails only where there are no permissions
		p.links = []string{}
	}
	link := path.Join(dir, strconv.Itoa(len(p.links)))
	if err := vfs.Link(fsys, name, link); err != nil {
		return "", err
	}
	p.links = append(p.links, link)
	return link, nil
}

func (p *pins) remove(w *Writer) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.links != nil {
		p.links = nil
		RemovePins(w.o.Dir)
	}
}

// RemovePins removes the links that a writer has made, after a capture or a kill. What it cannot remove only takes space
// until the next attempt.
func RemovePins(dir datadir.Dir) { _ = vfs.RemoveTree(dir.FS, dir.Join(datadir.RemotePins)) }

var errPinsTakeSpace = errors.New("the disk is nearly full, and files that wait for the object store take space")

// checkAbort returns an error, which ends the upload, if the upload keeps the engine from repairing its metadata store, or from
// freeing space that it needs.
func (c *capture) checkAbort() error {
	if err := c.w.src.Store().Err(); err != nil {
		return err
	}
	dir := c.w.o.Dir
	if free, _, err := dir.FS.Free(dir.Path); err != nil || free >= 2*c.w.o.MinFree {
		return nil
	}

	c.pins.mu.Lock()
	defer c.pins.mu.Unlock()
	for _, link := range c.pins.links {
		if isInUse, err := vfs.Shared(dir.FS, link); err == nil && !isInUse {
			return outageError{errPinsTakeSpace}
		}
	}
	return nil
}
