package log

import (
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"math"
	"slices"

	"github.com/runnelmq/runnel/index"
	"github.com/runnelmq/runnel/internal/base/sabotage"
	"github.com/runnelmq/runnel/internal/storage/batch"
	"github.com/runnelmq/runnel/internal/storage/vfs"
)

// cleaner writes the segment that replaces a group of segments.
type cleaner struct {
	p *pass
	t *segment
	// f is nil while the output equals the first pos bytes of the group's only segment.
	f    vfs.File
	src  vfs.File // of the group's first segment
	size int64    // of the group
	pos  int64    // bytes written
	buf  []byte   // bytes not written yet
	// Offsets [gap, due) belong to removed batches. Without any, gap equals due.
	gap, due int64
	epoch    int32 // of the last removed batch
	filler   []byte
	sources  []string // the names of the group's files

	hasSurvivors bool       // the current source keeps a record
	survivors    []*segment // the sources that keep a record
	inherited    AppendTime // see noteSurvivors

	needsMarker   map[int64]bool // a copy of the pass's, because the group may fail and be tried again
	removedAborts []int64        // offsets of the abort markers that were removed, ascending
	// met is non-nil if it is unknown which transactions began before the group. The first marker of each producer is then kept, and
	// met holds the producers for which that has happened.
	met map[int64]bool
}

const cleanerBuffer = 256 << 10

// rewriteGroup writes the surviving records of a group and swaps them in. A segment that loses nothing is not written.
func (p *pass) rewriteGroup(group []*segment) (err error) {
	l := p.l
	first := group[0]
	last := group[len(group)-1]
	c := &cleaner{p: p, t: l.newSegment(first.base), gap: first.base, due: first.base}
	c.needsMarker = maps.Clone(p.needsMarker)
	c.t.indexes.Store(newIndexes(first.base))
	c.t.next = last.next
	p.tombstonesEnd = 0
	// Keep the sources open for their readers: their names are about to be reused.
	pinned := 0
	defer func() {
		for _, s := range group[:pinned] {
			s.unref()
		}
		if err == nil {
			p.needsMarker = c.needsMarker
		}
	}()
	for i, s := range group {
		if !s.acquire() {
			return errMoved
		}
		pinned++
		f, err := s.open()
		if err != nil {
			if p.l.moved(s) {
				return errMoved
			}
			if vfs.IsTooManyOpen(err) {
				return err
			}
			return &segmentError{s, err}
		}
		if i == 0 {
			c.src = f
		}
		c.sources = append(c.sources, s.name(suffixLog))
		c.size += s.sealedSize.Load()
	}
	// A merge always needs a new file. A single segment gets one only when the first of its batches changes.
	if len(group) > 1 {
		err = c.createFile()
	}
	if err == nil {
		err = c.run(group)
	}
	if c.f == nil {
		// No file was created, so there is nothing to swap in or to remove.
		return err
	}
	needsSync := err == nil
	if sabotage.On(sabotage.SwapNoSync) {
		needsSync = false
	}
	if needsSync {
		err = l.syncFile(c.f)
	}
	err = errors.Join(err, c.f.Close())
	if err == nil && l.o.Rewritten != nil {
		done := l.o.Rewritten(ImageFile{Path: c.t.name(suffixCleaned), Size: c.pos, Segment: SegmentID{c.t}})
		defer done()
	}
	if err == nil && p.gc != nil {
		err = l.confirmGC(*p.gc, first.base, last.next)
	}
	if err == nil && p.tombstonesEnd > 0 && p.c.RemovesTombstones != nil {
		err = p.c.RemovesTombstones(p.tombstonesEnd - 1)
	}
	if err == nil {
		err = l.mergeAborted(group, c.t, c.removedAborts)
	}
	if err == nil {
		err = c.swapWithAppendTime(group)
	}
	if err != nil {
		return errors.Join(err, l.removeCleaned(c.t.name(suffixCleaned)))
	}
	p.done.Segments += len(group)
	p.done.Read += c.size
	p.done.Written += c.pos
	return nil
}

// mergeAborted stores in t the merged transaction indexes of the group, without the entries of the removed markers. It also clears the
// checksum that the checkpoints hold for t's base offset, which stays unknown until the swap has ended.
func (l *Log) mergeAborted(group []*segment, t *segment, removed []int64) error {
	if !l.hasMarkers.Load() {
		t.txns.Store(&TxnIndex{})
		return nil
	}
	all := index.NewAborted(t.base)
	for _, s := range group {
		x, err := l.abortedOf(s)
		if err != nil {
			return err
		}
		for i := range lenOf(x) {
			if _, gone := slices.BinarySearch(removed, x.At(i).LastOffset); !gone {
				all.Append(x.At(i))
			}
		}
	}
	sum := sumOf(all)
	t.txns.Store(&sum)
	if sum.Entries > 0 {
		t.aborted.Store(all)
	}
	return l.o.Checkpoints.SetTxnIndex(t.base, unknownTxnIndex, true)
}

func lenOf(x *index.Aborted) int {
	if x == nil {
		return 0
	}
	return x.Len()
}

// createFile creates the .cleaned file, unless it has done so already, and copies the unchanged batches into it.
func (c *cleaner) createFile() (err error) {
	if c.f != nil {
		return nil
	}
	if c.f, err = c.p.l.createCleaned(c.t.name(suffixCleaned)); err != nil {
		return err
	}
	keepPrivate(c.p.l.o.FS, c.t.name(suffixCleaned), c.sources...)
	if c.pos == 0 {
		return nil
	}
	if err := c.p.l.checkSpace(c.pos); err != nil {
		return err
	}
	if err := copyRange(c.f, c.src, 0, c.pos); err != nil {
		return err
	}
	return c.p.throttle(int(c.pos))
}

// createCleaned creates the .cleaned file. It fails if the log is closed, because the directory may belong to another log by then.
func (l *Log) createCleaned(name string) (vfs.File, error) {
	l.segmentsMu.Lock()
	defer l.segmentsMu.Unlock()
	if err := l.usable(); err != nil {
		return nil, err
	}
	return createEmpty(l.o.FS, name)
}

func (l *Log) removeCleaned(name string) error {
	l.segmentsMu.Lock()
	defer l.segmentsMu.Unlock()
	if l.closing.Load() {
		return nil // the next Open removes it
	}
	return removeFile(l.o.FS, name)
}

// wrapDiskFull classifies an out-of-space error.
func (l *Log) wrapDiskFull(err error) error {
	if vfs.IsNoSpace(err) {
		return l.diskFull(err)
	}
	return err
}

// checkSpace refuses a write of size bytes that would leave too little space. Compaction may use most of MinFree:
// nothing else frees a disk that appends have filled.
func (l *Log) checkSpace(size int64) error {
	if l.o.MinFree <= 0 {
		return nil
	}
	free, _, err := l.o.FS.Free(l.o.Dir)
	if keep := l.lastReserve(); err == nil && free-size < keep {
		err = l.diskFull(fmt.Errorf("%d bytes free, compaction leaves %d", free, keep))
	}
	return err
}

func (c *cleaner) run(group []*segment) error {
	for _, s := range group {
		c.keepMarkersOfSnapshot(s)
		c.hasSurvivors = false
		if err := c.p.readSegment(s, c.cleanBatch); err != nil {
			return err
		}
		if c.hasSurvivors {
			c.noteSurvivors(s)
		}
	}
	if err := c.appendFiller(); err != nil {
		return err
	}
	c.t.sealTimeIndex()
	c.t.written.Store(c.pos + int64(len(c.buf)))
	return c.flushBuffer()
}

// cleanBatch writes the surviving records of a batch.
func (c *cleaner) cleanBatch(b batch.Batch) (err error) {
	if c.p.dropsUnread(b) {
		c.due, c.epoch = b.LastOffset()+1, b.LeaderEpoch()
		return c.createFile()
	}
	filler := b.Count() == 0 && b.ProducerID() < 0
	out, kept := b, -1
	if b.Control() {
		out, kept, err = c.filterMarker(b)
	} else if !filler {
		out, kept, err = c.p.filterBatch(b)
	}
	if err != nil {
		return err
	}
	// A batch without records is dropped, unless its header is still needed to recognize a retry of its producer.
	gone := filler || (out.Count() == 0 && !c.p.mayBeRepeated(b))
	// A lone filler is rewritten unchanged.
	if kept >= 0 || (gone && !filler) || (filler && c.gap < b.BaseOffset()) {
		if err := c.createFile(); err != nil {
			return err
		}
	}
	if gone {
		c.due, c.epoch = b.LastOffset()+1, b.LeaderEpoch()
		return nil
	}
	if b.Transactional() && !b.Control() {
		c.needsMarker[b.ProducerID()] = true
	}
	c.hasSurvivors = c.hasSurvivors || (out.Count() > 0 && !b.Control())
	c.due = b.BaseOffset()
	if err := c.appendFiller(); err != nil {
		return err
	}
	if err := c.append(out); err != nil {
		return err
	}
	c.due = b.LastOffset() + 1
	c.gap = c.due
	return nil
}

// appendFiller writes an empty batch that covers the offsets of the removed batches. Kafka leaves a gap instead. Without gaps, a
// damaged base offset can always be recognized. The cost is 61 bytes for each run of removed batches.
func (c *cleaner) appendFiller() error {
	if c.gap == c.due {
		return nil
	}
	c.filler = batch.Filler(c.filler, c.gap, c.due, c.epoch)
	c.gap = c.due
	return c.append(c.filler)
}

func (c *cleaner) append(b batch.Batch) error {
	pos := c.pos + int64(len(c.buf))
	if pos+int64(len(b)) > math.MaxInt32 {
		return fmt.Errorf("%s: segment %d would be larger after compaction than a segment can be",
			c.p.l.o.TopicPartition, c.t.base)
	}
	c.t.indexBatch(b, pos, c.p.l.settings.Load().IndexInterval)
	if c.f == nil {
		c.pos += int64(len(b))
		return nil
	}
	c.buf = append(c.buf, b...)
	if len(c.buf) < cleanerBuffer {
		return nil
	}
	return c.flushBuffer()
}

func (c *cleaner) flushBuffer() error {
	if len(c.buf) == 0 {
		return nil
	}
	if err := c.p.l.checkSpace(int64(len(c.buf))); err != nil {
		return err
	}
	if _, err := c.f.WriteAt(c.buf, c.pos); err != nil {
		return err
	}
	c.pos += int64(len(c.buf))
	n := len(c.buf)
	c.buf = c.buf[:0]
	return c.p.throttle(n)
}

// swap replaces the group by t, which is complete and durable as .cleaned. Once its rename to .swap is durable, the
// next Open would finish the swap.
func (l *Log) swap(group []*segment, t *segment, ready func() error) error {
	l.segmentsMu.Lock()
	defer l.segmentsMu.Unlock()
	if err := l.usable(); err != nil {
		return err
	}
	for _, s := range group {
		if !l.segments.Load().has(s) {
			// A source has been removed meanwhile, as by retention. The new segment must not bring its records back.
			return errMoved
		}
	}
	if ready != nil {
		if err := ready(); err != nil {
			return err
		}
	}
	fsys, dir := l.o.FS, l.o.Dir
	// Retention uses the modification time if the timestamps are implausible, so the new segment keeps that of its newest source.
	info, err := fsys.Stat(group[len(group)-1].name(suffixLog))
	if err != nil {
		return err
	}
	if err := fsys.SetModTime(t.name(suffixCleaned), info.ModTime); err != nil {
		return err
	}
	if sabotage.On(sabotage.DirSyncFirst) {
		if err := fsys.SyncDir(dir); err != nil {
			return err
		}
	}
	if err := fsys.Rename(t.name(suffixCleaned), t.name(suffixSwap)); err != nil {
		return err
	}
	// After a failure from here on, only recovery can tell what the directory holds.
	bases := make([]int64, len(group))
	for i, s := range group {
		bases[i] = s.base
		s.stopWrites()
	}
	if err := finishSwap(fsys, dir, bases); err != nil {
		return l.fail(err)
	}
	_ = t.writeIndexes(fsys, true) // only hints: the next Open rebuilds missing files
	if l.hasMarkers.Load() {
		_ = l.o.Checkpoints.SetTxnIndex(t.base, *t.txns.Load(), false) // without it, the next Open rebuilds the index
	}
	t.markSealed(t.next)
	l.assertReplaces(t, group)
	l.mu.Lock()
	l.segments.Store(l.segments.Load().swapped(group, t))
	l.mu.hasOrphans = true
	l.mu.Unlock()
	for _, s := range group {
		s.retire()
	}
	return nil
}

// finishSwap replaces the segments with these bases by the .swap file of the first.
func finishSwap(fsys vfs.FS, dir string, bases []int64) error {
	first := bases[0]
	// The name .swap must be durable before a source is removed, since recovery does not use a file that is still called .cleaned.
	if !sabotage.On(sabotage.DirSyncFirst) {
		if err := fsys.SyncDir(dir); err != nil {
			return err
		}
	}
	for _, base := range bases {
		for _, suffix := range []string{suffixLog, suffixIndex, suffixTimeIndex, suffixTxnIndex} {
			if base == first && suffix == suffixLog {
				continue // replaced
			}
			if err := removeFile(fsys, fileName(dir, base, suffix)); err != nil {
				return err
			}
		}
	}
	// The removals must be durable before the rename. Otherwise a crash could leave old segments and indexes beside the new segment,
	// and no .swap from which recovery would know to remove them.
	if err := fsys.SyncDir(dir); err != nil {
		return err
	}
	err := renameOver(fsys, fileName(dir, first, suffixSwap), fileName(dir, first, suffixLog))
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	return fsys.SyncDir(dir)
}

// copyRange copies bytes [pos, size) of src to the start of dst.
func copyRange(dst, src vfs.File, pos, size int64) error {
	buf := make([]byte, copyChunk)
	for at := pos; at < size; {
		b := buf[:min(size-at, copyChunk)]
		if _, err := src.ReadAt(b, at); err != nil {
			return err
		}
		if _, err := dst.WriteAt(b, at-pos); err != nil {
			return err
		}
		at += int64(len(b))
	}
	return nil
}
