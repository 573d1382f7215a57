package log

import (
	"context"
	"errors"
	"fmt"
	"math"
	"path"
	"sync/atomic"

	"github.com/runnelmq/runnel/index"
	"github.com/runnelmq/runnel/internal/base/chans"
	"github.com/runnelmq/runnel/internal/storage/vfs"
)

// Gate pauses the appends of many logs. An append passes it just before its bytes are written, after any roll or sync,
// so a pause never waits for the disk. The zero value is open.
type Gate struct{ paused atomic.Pointer[chan struct{}] }

// Pause runs fn while no append passes the gate. In each log, one append that has already passed may still be published, but no other
// append can depend on it. fn must not wait for a lock, and calls must not be concurrent.
func (g *Gate) Pause(fn func()) {
	resume := make(chan struct{})
	g.paused.Store(&resume)
	defer close(resume)
	defer g.paused.Store(nil)
	fn()
}

func (g *Gate) pass() {
	if g == nil {
		return
	}
	if resume := g.paused.Load(); resume != nil {
		<-*resume
	}
}

// Image is a log as it was at one instant, for a backup. Until Unpin, its files keep their names: retention, compaction, TrimTo and
// closing wait. Appends and reads continue. An Image is not safe for concurrent use.
type Image struct {
	l        *Log
	unpinned bool
	segments *segmentList
	indexes  *indexes // of the active segment
	size     int64    // of the active segment
	start    int64
	end      int64
}

// Pin returns a new Image, and keeps the log from removing or replacing segments until Unpin. A log may have several images at once.
// Pin has to wait while segments are being removed or replaced. If wait is false, it returns nil instead of waiting.
func (l *Log) Pin(wait bool) *Image {
	lock := func(mu chans.Mutex) bool {
		if !wait {
			return mu.TryLock()
		}
		mu.Lock()
		return true
	}
	if !lock(l.pinsMu) {
		return nil
	}
	defer l.pinsMu.Unlock()
	if l.pins.Load() == 0 && !lock(l.segmentsMu) {
		return nil
	}
	l.pins.Add(1)
	return &Image{l: l}
}

// Unpin lets the log remove files again, unless it has another image. A second call does nothing.
func (m *Image) Unpin() {
	if m.unpinned {
		return
	}
	m.unpinned = true
	m.l.pinsMu.Lock()
	defer m.l.pinsMu.Unlock()
	if m.l.pins.Add(-1) == 0 {
		m.l.segmentsMu.Unlock()
	}
}

// Capture records the current state of the log in the image. It takes no lock.
func (m *Image) Capture() {
	m.end = m.l.end.Load() // first: it is published last
	m.start = m.l.start.Load()
	m.segments = m.l.segments.Load()
	if s := m.segments.active; s != nil {
		m.end = max(m.end, s.base)
		m.size = s.written.Load()
		m.indexes = s.indexes.Load()
	}
}

// Start is the log start offset.
func (m *Image) Start() int64 { return m.start }

// End is the log end offset. The files may hold one more batch, which was being published.
func (m *Image) End() int64 { return m.end }

// TxnIndexes returns the known checksums of the sealed segments' transaction indexes, by base offset. The checkpoints
// may be ahead of them during a compaction.
func (m *Image) TxnIndexes() map[int64]TxnIndex {
	if !m.l.hasMarkers.Load() {
		return nil
	}
	all := map[int64]TxnIndex{}
	for _, s := range m.segments.sealed() {
		if t := s.txns.Load(); t != nil {
			all[s.base] = *t
		}
	}
	return all
}

// ImageFile is a file of an Image.
type ImageFile struct {
	Name   string        // in the partition's directory
	Path   string        // the file that has the bytes; "" if Encode returns them
	Encode func() []byte // may be called after Unpin
	Size   int64         // bytes at the start of Path that belong to the image
	Sealed bool          // Path has Size bytes and will not change in place, so it may be linked
	Hint   bool          // it can be rebuilt, and Path may be removed or rewritten at any time
	// A segment has the offsets [Base, End).
	Base, End int64
	// Segment is the segment that the file holds or describes. It is zero for a file that may change while its segment stays the same.
	Segment SegmentID
}

// SegmentID identifies a segment within the process. A segment that replaces another under the same name has a different id.
type SegmentID struct{ s *segment }

// Stamp is a comparable value that changes whenever the files of a log change, except for hints. It is zero for a log without files.
type Stamp struct {
	segments  *segmentList
	size, end int64
}

// Stamp returns the present stamp. It takes no lock.
func (l *Log) Stamp() Stamp {
	m := Image{l: l}
	m.Capture()
	return m.Stamp()
}

// Stamp returns the stamp of the image's instant.
func (m *Image) Stamp() Stamp {
	if m.segments.active == nil {
		return Stamp{}
	}
	return Stamp{m.segments, m.size, m.end}
}

// GrowthSince returns how many bytes the active segment has gained. ok is false if the log has other segments now.
func (s Stamp) GrowthSince(earlier Stamp) (bytes int64, ok bool) {
	return s.size - earlier.size, s.segments == earlier.segments
}

// Active returns the active segment, which the image must have. Call it before Unpin.
func (m *Image) Active() ImageFile { return m.segmentFile(m.segments.active, 0) }

// HasFile reports whether f, which comes from an earlier image, is still at its path: the log is open, and has not removed or replaced
// f's segment. The result stays valid until Unpin.
func (m *Image) HasFile(f ImageFile) bool {
	s := f.Segment.s
	return !m.l.closing.Load() && (s == nil || m.l.segments.Load().at(s.base) == s)
}

// Covering returns an offset after all batches in the image's files, including a batch that was being published during Capture.
func (m *Image) Covering() int64 {
	m.l.mu.Lock()
	defer m.l.mu.Unlock()
	return m.l.end.Load()
}

// IsImageName reports whether an Image can have a file of this name.
func IsImageName(name string) bool {
	offset, suffix, ok := parseName(name)
	switch suffix {
	case suffixLog, suffixIndex, suffixTimeIndex, suffixTxnIndex, suffixSnapshot:
		return ok && name == fileName("", offset, suffix)
	}
	return name == fileMetadata
}

// FileMetadata is the name of the file that has the id of a log's topic.
const FileMetadata = fileMetadata

// IsSegment reports whether the file holds batches.
func (f ImageFile) IsSegment() bool { return path.Ext(f.Name) == suffixLog }

// VerifyCopy reads the batches and records in a copy of a segment, from the batch at byte pos on. It returns an error
// unless they are intact and reach the segment's end. pace is called with the size of each batch.
func (f ImageFile) VerifyCopy(ctx context.Context, fsys vfs.FS, name string, pos int64, pace func(n int)) (err error) {
	file, err := fsys.OpenRead(name)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, file.Close()) }()
	due := f.Base
	if pos > 0 {
		due = -1 // a wrong offset shows at the end
	}
	var checker batchChecker
	for w := (&walker{f: file, limit: f.Size}); pos < f.Size; {
		b, err := checker.check(w, pos, due, math.MaxInt32)
		if err := errors.Join(err, ctx.Err()); err != nil {
			return err
		}
		pos += int64(len(b))
		due = b.LastOffset() + 1
		pace(len(b))
	}
	if due != f.End { // also if the file has the batch that was being published
		return fmt.Errorf("%s ends at offset %d, not at %d", name, due, f.End)
	}
	return nil
}

// Files lists the files of the image, FileMetadata first and segments in order. Call it before Unpin. It returns kafka.ErrClosed, the
// error that failed the log, or an error of the file system.
func (m *Image) Files() ([]ImageFile, error) {
	l, active := m.l, m.segments.active
	if l.closing.Load() {
		return nil, l.closedErr()
	}
	if err := l.Err(); err != nil || active == nil {
		return nil, err
	}
	infos, err := l.o.FS.List(l.o.Dir)
	if err != nil {
		return nil, err
	}
	files := m.encodedFiles()
	for _, i := range infos {
		offset, suffix, ok := parseName(i.Name)
		if !ok || i.Dir {
			continue
		}
		s := m.segments.at(offset)
		f := ImageFile{Name: i.Name, Path: path.Join(l.o.Dir, i.Name), Size: i.Size, Sealed: s != nil, Hint: true}
		switch suffix {
		case suffixSnapshot:
			ok = s != nil || (active.base < offset && offset <= m.end)
		case suffixIndex, suffixTimeIndex, suffixTxnIndex:
			ok = s != nil && s != active && !s.swapped
			f.Segment = SegmentID{s}
		default:
			if ok = s != nil && f.Path == s.name(suffixLog); ok {
				f = m.segmentFile(s, i.Size)
			}
		}
		if ok {
			files = append(files, f)
		}
	}
	return files, nil
}

func (m *Image) segmentFile(s *segment, fileSize int64) ImageFile {
	f := ImageFile{Name: fileName("", s.base, suffixLog), Path: s.name(suffixLog), Size: m.size, Segment: SegmentID{s}}
	f.Base, f.End = s.base, m.end
	if s != m.segments.active {
		f.End = s.next
		f.Size = s.written.Load()
		f.Sealed = f.Size == fileSize
	}
	return f
}

// encodedFiles returns partition.metadata and the indexes of the active segment, whose files lag behind memory.
func (m *Image) encodedFiles() []ImageFile {
	files := []ImageFile{{Name: fileMetadata, Encode: func() []byte { return []byte(metadataText(m.l.o.TopicID)) }}}
	x, base := m.indexes, m.segments.active.base
	if x == nil || x.offsets.Len() == 0 {
		return files
	}
	offsets, times := x.offsets.Len(), x.times.Len()
	for offsets > 0 && x.offsets.At(offsets-1).Offset >= m.end {
		offsets--
	}
	for times > 0 && x.times.At(times-1).Offset >= m.end {
		times--
	}
	return append(files, ImageFile{
		Name:   fileName("", base, suffixIndex),
		Hint:   true,
		Encode: func() []byte { return x.offsets.AppendTo(nil, 0)[:offsets*index.OffsetEntrySize] },
	}, ImageFile{
		Name:   fileName("", base, suffixTimeIndex),
		Hint:   true,
		Encode: func() []byte { return x.times.AppendTo(nil, 0)[:times*index.TimeEntrySize] },
	})
}
