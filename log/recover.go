package log

import (
	"errors"
	"fmt"
	"io/fs"
	"math"
	"path"
	"slices"

	"github.com/runnelmq/runnel/index"
	"github.com/runnelmq/runnel/internal/base/sabotage"
	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/storage/batch"
	"github.com/runnelmq/runnel/internal/storage/vfs"
)

// ErrStray is returned by Open for a directory with another topic id.
var ErrStray = errors.New("directory belongs to another topic id")

// Open opens a partition's log. A missing directory is an empty log. After an unclean shutdown (Options.Dirty) the log
// is recovered first.
//
// Errors: ErrStray; *kafka.CorruptError if the log ends below its recovery point; one that also matches
// kafka.ErrUnsupported if it has batches that readers would refuse (see scan.go); file system errors.
func Open(o Options) (*Log, error) {
	if o.Counts == nil {
		o.Counts = new(Counts)
	}
	l := newLog(o)
	defer l.turns().writers.take()()
	if o.Files != nil {
		l.o.FS = retryWhenOutOfFiles{o.FS, o.Files}
	}
	l.sketch.decode(o.Sketch)
	l.o.Sketch = nil
	l.appendTimes.list, l.o.AppendTimes = o.AppendTimes, nil
	l.Configure(o.Settings)
	l.mu.producers = producers{}
	l.firstUnstable.Store(noneOpen)
	l.awaited.first.Store(noneAwaited)
	l.hasMarkers.Store(len(o.TxnIndexes) > 0)
	for base, t := range o.TxnIndexes {
		if t.Entries != 0 {
			l.segmentsWithAborts = append(l.segmentsWithAborts, base)
		}
	}
	slices.Sort(l.segmentsWithAborts)
	l.mu.lastSnapshot = -1
	// Everything before the log start was durable when the log start was recorded.
	l.o.RecoveryPoint = max(o.RecoveryPoint, o.LogStart)
	l.recoveryPoint.at = l.o.RecoveryPoint
	// Recovery must also find the records that are durable only through the journal. They do not count for recoveryPoint.at, because
	// their segment is not synced.
	l.o.RecoveryPoint = max(l.o.RecoveryPoint, o.JournalledEnd)
	l.cleaned.Store(o.Cleaned)
	l.gcWatermark.Store(o.GCWatermark)
	l.setSkips(slices.Clone(o.Skips))
	l.flush.running = make(chan struct{}, 1)
	l.joinJournal()
	l.segments.Store(newSegmentList())
	if o.ReadOnly {
		if err := l.Refresh(); err != nil {
			l.Abandon()
			return nil, fmt.Errorf("open %s: %w", o.TopicPartition, err)
		}
		if o.Outcomes != nil {
			if l.resolved.err = l.resolveTxns(); l.resolved.err != nil {
				l.firstUnstable.Store(noneOpen) // readers must reach the error
				l.resolved.stable, l.resolved.predicted = 0, 0
				l.hasMarkers.Store(true)
			}
		}
		return l, nil
	}
	files, err := l.list()
	if err != nil {
		return nil, err
	}
	err = l.load(files)
	if l.opening != nil {
		l.opening.unref()
		l.opening = nil
	}
	l.mu.opened = l.end.Load()
	if err != nil {
		l.Abandon()
		return nil, fmt.Errorf("open %s: %w", o.TopicPartition, err)
	}
	l.noteRecoveredAppends()
	l.alignSketch()
	l.startMarks = files.startMarks
	l.markStart()
	return l, nil
}

// pin keeps the file budget from closing the segment that Open works on.
func (l *Log) pin(s *segment) {
	s.acquire()
	if l.opening != nil {
		l.opening.unref()
	}
	l.opening = s
}

// contents lists the files of a partition's directory.
type contents struct {
	bases     []int64 // of segments, ascending
	snapshots []int64 // ascending
	orphans   bool    // there may be files that belong to no segment
	swapped   []int64 // read-only: bases of segments whose files are still called .swap
	aborted   []int64 // bases of segments that have a transaction index

	startMarks []int64
}

func (l *Log) list() (c contents, err error) {
	infos, err := l.o.FS.List(l.o.Dir)
	if errors.Is(err, fs.ErrNotExist) {
		return c, nil
	}
	if err != nil {
		return c, err
	}
	have, err := readFile(l.o.FS, path.Join(l.o.Dir, fileMetadata))
	if err != nil {
		return c, err
	}
	// A crash before the first acknowledgement can leave the file missing, torn or zeroed, but never with another id.
	id, ok := parseMetadata(string(have))
	if ok && id != l.o.TopicID {
		return c, fmt.Errorf("%s: %w", l.o.Dir, ErrStray)
	}
	if ok {
		l.hasTopicID.Store(true)
	}
	if !l.o.ReadOnly {
		if infos, err = l.completeSwaps(infos); err != nil {
			return c, err
		}
	}
	var indexed []int64
	for _, i := range infos {
		offset, suffix, ok := parseName(i.Name)
		switch {
		case !ok:
		case suffix == suffixLog:
			c.bases = append(c.bases, offset)
		case suffix == suffixSnapshot:
			c.snapshots = append(c.snapshots, offset)
		case suffix == suffixStart:
			c.startMarks = append(c.startMarks, offset)
		default:
			indexed = append(indexed, offset)
			if suffix == suffixTxnIndex {
				c.aborted = append(c.aborted, offset)
			}
		}
	}
	slices.Sort(c.bases)
	slices.Sort(c.snapshots)
	if l.o.ReadOnly {
		if err := l.swaps(&c, infos); err != nil {
			return c, err
		}
	}
	// Segments before the log start are left from an interrupted removal.
	old := 0
	for old+1 < len(c.bases) && c.bases[old+1] <= l.o.LogStart {
		old++
	}
	c.bases = c.bases[old:]
	c.orphans = old > 0 || slices.ContainsFunc(indexed, func(base int64) bool {
		_, found := slices.BinarySearch(c.bases, base)
		return !found
	})
	return c, nil
}

// load finds the log's end and makes everything before it readable.
func (l *Log) load(c contents) error {
	rp := l.o.RecoveryPoint
	l.start.Store(l.o.LogStart)
	if len(c.bases) == 0 {
		// Without a segment the log is new, unless the recovery point shows that it has had records.
		if rp > 0 {
			if err := l.handleLostEnd(l.newSegment(0), 0, 0); err != nil {
				return err
			}
		}
		return l.loadProducers(c.snapshots)
	}
	l.end.Store(c.bases[0])
	// The segment that holds the recovery point, or the last one below it.
	k, found := slices.BinarySearch(c.bases, rp)
	if !found {
		k = max(k-1, 0)
	}
	r := newSegmentList()
	// The segments before that one were synced when they were sealed, so they need no scan.
	for i, base := range c.bases[:k] {
		s := l.newSegment(base)
		info, err := l.o.FS.Stat(s.name(suffixLog))
		if err != nil {
			return err
		}
		s.written.Store(info.Size)
		l.trustTxnIndex(s, c)
		s.markSealed(c.bases[i+1])
		r = r.with(s)
	}
	l.segments.Store(r)
	// If no record is known to be durable, the last run may not have got as far as syncNames.
	l.unsyncedNames.Store(l.o.Dirty && rp == 0)
	var damage []*kafka.CorruptError
	for i := k; i < len(c.bases); i++ {
		s := l.newSegment(c.bases[i])
		l.segments.Store(l.segments.Load().with(s))
		found, err := l.scan(s, c.bases[i+1:], c.snapshots)
		if err != nil {
			return err
		}
		damage = append(damage, found.damage...)
		if found.sealed {
			s.sealTimeIndex()
			s.markSealed(l.end.Load())
			continue
		}
		// The log ends in this segment. If that is below the recovery point, durable records are lost. Unless they have been given up,
		// Open fails before the cut, which leaves the files as they are for a repair.
		lost := l.end.Load() < rp
		if lost && !l.Skipped(l.end.Load(), rp) {
			return l.handleLostEnd(s, l.end.Load(), s.written.Load())
		}
		if err := l.cut(s, found.tail, c.bases[i+1:]); err != nil {
			return err
		}
		if lost {
			// The lost offsets have been given up, so the log continues after them.
			if err := l.handleLostEnd(s, l.end.Load(), s.written.Load()); err != nil {
				return err
			}
		}
		break
	}
	if l.unsyncedNames.Load() && !l.hasTopicID.Load() {
		_ = l.writeMetadata(true) // a power cut has torn it; after a failure, syncNames tries again
	}
	if l.o.Dirty {
		// Records after the recovery point may be in the page cache only. Syncing them may take a gigabyte of writes, so
		// they wait for the next sync like new ones. Sealed segments were synced before the next one was created.
		l.recoverAsSynced(max(min(l.recoveryPoint.at, l.end.Load()), l.segments.Load().active.base))
	} else {
		l.recoverAsSynced(l.end.Load())
	}
	l.mu.hasOrphans = c.orphans
	_ = l.removeOrphans() // the log does not depend on these files; retention tries again
	if err := l.loadProducers(c.snapshots); err != nil {
		return err
	}
	// A clean close records the log end as the recovery point. So records after it come from files that were copied in.
	if copiedIn := !l.o.Dirty && l.end.Load() > rp; copiedIn || len(damage) > 0 {
		if err := l.syncCopiedIn(c.bases[k]); err != nil {
			return err
		}
	}
	l.reportDamage(damage)
	return nil
}

// recoverAsSynced notes that recovery has found or made the segments synced up to end.
func (l *Log) recoverAsSynced(end int64) {
	storeMax(&l.durable, end)
	storeMax(&l.synced, end)
	if s := l.segments.Load().active; s != nil && end == l.end.Load() {
		s.syncedSize.Store(s.written.Load())
	}
}

// trustTxnIndex copies the checksum of a segment's transaction index from the checkpoints into s, which lies below the recovery point.
// If the checksum is lost or unknown, the index is rebuilt later.
func (l *Log) trustTxnIndex(s *segment, c contents) {
	t, recorded := l.o.TxnIndexes[s.base]
	lost := !recorded && slices.Contains(c.aborted, s.base)
	if lost || !t.Known() {
		l.hasMarkers.Store(true) // see rebuildTxnIndexes
		return
	}
	s.txns.Store(&t)
}

// syncCopiedIn syncs the segments from base on and moves the recovery point to the log end. This is needed in two cases. Files that
// were copied into the directory may never have been synced. And damage must lie below the recovery point before anything is appended:
// otherwise, after a power cut, it would look like a torn tail, and all later records would be cut with it.
func (l *Log) syncCopiedIn(base int64) error {
	r := l.segments.Load()
	for s := r.at(base); s != nil; s = r.after(s.base) {
		f, err := l.o.FS.Open(s.name(suffixLog), 0)
		if err != nil {
			return err
		}
		if size := s.sealedSize.Load(); size >= 0 && size < f.Size() {
			err = l.trim(s, f, size) // zeros: the next Open takes the file's size for the segment's
		}
		if err == nil {
			err = l.syncFile(f)
		}
		if err = errors.Join(err, f.Close()); err != nil {
			return err
		}
	}
	if err := l.makeDir(); err != nil {
		return err
	}
	l.recoverAsSynced(l.end.Load())
	return l.checkpoint(l.end.Load(), true)
}

func (l *Log) reportDamage(damage []*kafka.CorruptError) {
	for _, d := range damage {
		if l.o.Events.Damaged != nil && !l.Skipped(d.From, d.To) {
			l.o.Events.Damaged(d)
		}
	}
}

// handleLostEnd returns the error for a log that ends at offset in s, below its recovery point. If Skip covers the lost
// offsets, the log continues after them in a new segment instead, so no offset is reused.
func (l *Log) handleLostEnd(s *segment, offset, pos int64) error {
	rp := l.o.RecoveryPoint
	if l.o.ReadOnly || !l.Skipped(offset, rp) {
		return l.corrupt(s, offset, rp, pos, errors.New("the log ends below its recovery point"))
	}
	if err := l.makeDir(); err != nil {
		return err
	}
	s.markSealed(rp)
	l.end.Store(rp)
	_, err := l.roll(nil, 0)
	return err
}

// scanStart loads the index entries below the recovery point and returns where the scan starts: after the batch of the
// last entry that the log confirms, or at the segment's start.
func (l *Log) scanStart(s *segment, f vfs.File, size int64, bound timeBound) (pos, next int64, err error) {
	s.indexes.Store(newIndexes(s.base))
	x, err := readIndexes(l.o.FS, s)
	if err != nil {
		return 0, s.base, nil // broken or unreadable: indexes only save time
	}
	if pos, next, err = l.confirmIndexes(s, x, f, size, bound); err == nil {
		return pos, next, nil
	}
	if !errors.Is(err, errRefuted) && !isDamage(err) {
		return 0, 0, err
	}
	// The log does not confirm the indexes, so a scan from the segment's start rebuilds them.
	return 0, s.base, nil
}

// confirmIndexes truncates x to the recovery point and checks it against the log. The segment takes x only if all
// checks pass.
func (l *Log) confirmIndexes(
	s *segment, x *indexes, f vfs.File, size int64, bound timeBound,
) (pos, next int64, err error) {
	// Entries from the recovery point on may point to batches that a crash has lost.
	n := x.offsets.Len()
	for n > 0 && x.offsets.At(n-1).Offset >= l.o.RecoveryPoint {
		n--
	}
	if n == 0 {
		return 0, s.base, nil
	}
	x.offsets.TruncateTo(n)
	e := x.offsets.At(n - 1)
	m := x.times.Len()
	for m > 0 && x.times.At(m-1).Offset > e.Offset {
		m--
	}
	x.times.TruncateTo(m)
	if m == 0 {
		return 0, 0, errRefuted
	}
	var end, firstTime int64
	if end, firstTime, err = l.confirmEnds(s, f, e, size); err != nil {
		return 0, 0, err
	}
	if err := bound.completeTimes(f, x, end); err != nil {
		return 0, 0, err
	}
	s.indexes.Store(x)
	s.firstTime = firstTime
	s.maxTime = x.times.At(m - 1)
	s.unindexed = end - int64(e.Pos)
	s.saved.offsets, s.saved.times = n, m
	return end, e.Offset + 1, nil
}

// confirmEnds checks the batch of an index entry and reads the first batch's timestamp.
func (l *Log) confirmEnds(s *segment, f vfs.File, e index.OffsetEntry, size int64) (end, firstTime int64, err error) {
	defer vfs.Catch(vfs.Arm(), f, &err)
	w := walker{f: f, limit: size}
	h, _, err := w.header(0)
	if err != nil {
		return 0, 0, err
	}
	if h.BaseOffset() != s.base {
		return 0, 0, errRefuted
	}
	firstTime = h.MaxTimestamp()
	end, err = confirm(&w, e)
	return end, firstTime, err
}

// loadProducers brings the producer state to the log's end: a snapshot and the batches after it.
func (l *Log) loadProducers(snapshots []int64) error {
	end := l.end.Load()
	limit := end
	if sabotage.On(sabotage.TrustProducers) {
		limit = math.MaxInt64
	}
	from, err := l.loadSnapshot(snapshots, limit)
	if err != nil {
		return err
	}
	if sabotage.On(sabotage.TrustProducers) {
		if l.mu.lastSnapshot >= 0 {
			from = end
		}
	}
	for from < end {
		r := l.segments.Load()
		s := r.find(from)
		if s == nil { // the first segments are lost: their readers get an error
			s = r.after(from)
			from = s.base
		}
		if from, err = l.replay(s, from); err != nil {
			return err
		}
		if active := l.segments.Load().active; active != s && active.base == from && !l.o.ReadOnly {
			// the snapshot at this offset is lost, and earlier data may be removed at any time
			_ = l.writeSnapshot(snapshot{from, l.mu.producers.encode(markers{any: l.hasMarkers.Load()}, l.owner(from))}, true)
		}
	}
	l.firstUnstable.Store(l.mu.open.firstOffset())
	return l.rebuildTxnIndexes()
}

// rebuildTxnIndexes rebuilds and records the transaction indexes that the checkpoints lack. That must happen before the
// recovery point passes their segments.
func (l *Log) rebuildTxnIndexes() error {
	if !l.hasMarkers.Load() {
		return nil
	}
	for _, s := range l.segments.Load().sealed() {
		if s.txns.Load() == nil {
			if _, err := l.abortedOf(s); err != nil {
				return err
			}
		}
	}
	return nil
}

// replay applies one segment's batches from offset on to the producer state, and returns the first offset after the
// segment. Damaged batches are skipped.
func (l *Log) replay(s *segment, offset int64) (next int64, err error) {
	next = s.end(l.end.Load())
	s.acquire()
	defer s.unref()
	f, err := s.open()
	if err != nil {
		return 0, err
	}
	pos, due, err := l.locate(s, f, offset)
	if err != nil {
		return 0, err
	}
	in := s
	if s.txns.Load() != nil { // its index is known
		in = nil
	}
	err = walkTxns(f, pos, due, s.written.Load(), func(b batch.Batch) {
		if b.LastOffset() < offset {
			// The index may lead to a batch before the offset, which the producer state has already.
			return
		}
		p := l.mu.producers[b.ProducerID()]
		if t := p.abortIfMarkerLost(b); t.ended {
			l.trackTxn(in, p, b, t)
		}
		if p, t := l.mu.producers.update(p, b); t != (txnChange{}) {
			l.trackTxn(in, p, b, t)
		}
	})
	if err == nil && in != nil && s.sealedSize.Load() >= 0 {
		if offset > s.base {
			s.aborted.Store(nil) // it has not been read from its first batch on
		} else {
			err = l.sealTxns(s)
		}
	}
	return next, err
}

// locate returns where to start reading s for offset. It wraps position for callers that have no cursor.
func (l *Log) locate(s *segment, f vfs.File, offset int64) (pos, due int64, err error) {
	defer vfs.Catch(vfs.Arm(), f, &err)
	return l.position(s, &walker{f: f, limit: s.written.Load()}, offset)
}
