package log

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"path"
	"slices"

	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/storage/batch"
	"github.com/runnelmq/runnel/internal/storage/vfs"
)

// A read-only log writes nothing. It ignores what recovery would remove, and treats a .swap as finished. A writer may
// append, roll, delete and compact meanwhile: see Refresh. Without checkpoints, the log begins with its first segment
// or at its start mark, and ends with the last whole batch.

// UnknownStart is Options.LogStart of a read-only log without checkpoints.
const UnknownStart = -1

// refreshTries is how many times Refresh lists a directory that keeps changing.
const refreshTries = 10

// Refresh updates a read-only log with the writer's changes. Removed records are kafka.ErrOffsetOutOfRange from then
// on. It returns kafka.ErrUnknownTopic if the whole log is gone.
func (l *Log) Refresh() error {
	l.segmentsMu.Lock()
	defer l.segmentsMu.Unlock()
	if l.closing.Load() {
		return l.closedErr()
	}
	var err error
	for range refreshTries {
		if err = l.reload(); !errors.Is(err, fs.ErrNotExist) {
			return err
		}
	}
	return err
}

// changedByWriter reports whether the writer may have caused err in a read-only log, by removing s or other segments of
// r.
func (l *Log) changedByWriter(err error, r *segmentList, s *segment) bool {
	var d *kafka.CorruptError
	if !l.o.ReadOnly || (!errors.As(err, &d) && !errors.Is(err, io.ErrUnexpectedEOF) && !errors.Is(err, fs.ErrNotExist)) ||
		l.Refresh() != nil {
		return false
	}
	now := l.segments.Load()
	return !r.same(now) || (s != nil && !now.has(s))
}

func (l *Log) reload() error {
	c, err := l.list()
	if errors.Is(err, ErrStray) && l.end.Load() == 0 {
		return fmt.Errorf("%w: %w", kafka.ErrUnknownTopic, err)
	}
	if errors.Is(err, ErrStray) || (err == nil && len(c.bases) == 0 && l.end.Load() > 0) {
		return fmt.Errorf("%s: %w: it was deleted", l.o.TopicPartition, kafka.ErrUnknownTopic)
	}
	if err != nil {
		return err
	}
	return l.loadReadOnly(c)
}

// loadReadOnly publishes the segments of c. Unchanged segments are kept.
func (l *Log) loadReadOnly(c contents) error {
	old := l.segments.Load()
	if len(c.bases) == 0 {
		if l.o.RecoveryPoint > 0 {
			return l.handleLostEnd(l.newSegment(0), 0, 0)
		}
		return nil
	}
	r, err := l.readOnlySegments(old, c)
	if err == nil && r.active.at < l.o.RecoveryPoint && !l.Skipped(r.active.at, l.o.RecoveryPoint) {
		err = l.handleLostEnd(r.active, r.active.at, r.active.written.Load())
	}
	if err != nil {
		r.each(func(s *segment) {
			if !old.has(s) {
				s.drop()
			}
		})
		return err
	}
	end := max(r.active.at, l.o.RecoveryPoint)
	l.start.Store(max(l.start.Load(), l.o.LogStart, c.markedStart(end)))
	if l.o.LogStart == UnknownStart || (l.start.Load() < c.bases[0] && old.active != nil) {
		l.start.Store(max(l.start.Load(), c.bases[0]))
	}
	l.segments.Store(r)
	storeMax(&l.end, end)
	storeMax(&l.durable, end)
	storeMax(&l.synced, end)
	l.alignSketch()
	old.each(func(s *segment) {
		if !r.has(s) {
			if s.sealedSize.Load() < 0 {
				s.markSealed(s.at) // its readers continue after its known end
			}
			s.retire()
		}
	})
	return nil
}

// readOnlySegments builds the segment list. With an error it returns the part that it has built.
func (l *Log) readOnlySegments(old *segmentList, c contents) (*segmentList, error) {
	r := newSegmentList()
	for i, base := range c.bases {
		next, last := int64(-1), i+1 == len(c.bases)
		if !last {
			next = c.bases[i+1]
		}
		s, err := l.readOnlySegment(old, base, next, slices.Contains(c.swapped, base))
		if err != nil {
			return r, err
		}
		r = r.with(s)
		if s.sealedSize.Load() >= 0 {
			continue
		}
		unchecked := old.active == nil && l.o.LogStart != UnknownStart && next > l.o.RecoveryPoint
		if last || s.indexes.Load() != nil || unchecked { // it is or was the last segment, or recovery would scan it
			if err := l.follow(s, c.bases[i+1:], c.snapshots); err != nil {
				return r, err
			}
		} else {
			info, err := l.o.FS.Stat(s.name(suffixLog))
			if err != nil {
				return r, err
			}
			s.written.Store(info.Size)
		}
		if !last {
			s.sealTimeIndex()
			s.markSealed(next)
		}
	}
	return r, nil
}

// readOnlySegment returns the existing segment with this base offset if its file is still the same, or a new one.
func (l *Log) readOnlySegment(old *segmentList, base, next int64, swapped bool) (*segment, error) {
	s := l.newSegment(base)
	s.swapped = swapped
	s.at = base
	info, err := l.o.FS.Stat(s.name(suffixLog))
	if err != nil {
		return nil, err
	}
	s.id = info.ID
	if was := old.at(base); was != nil && was.swapped == swapped && was.id == s.id {
		if size := was.sealedSize.Load(); size < 0 || (size == info.Size && was.next == next) {
			return was, nil
		}
	}
	return s, nil
}

// checkSameFile returns fs.ErrNotExist if the file just opened is not the file of s. Compaction or another topic may
// have reused the name.
func (l *Log) checkSameFile(s *segment) error {
	info, err := l.o.FS.Stat(s.name(suffixLog))
	if err != nil {
		return err
	}
	have, err := readFile(l.o.FS, path.Join(l.o.Dir, fileMetadata))
	if err != nil {
		return err
	}
	if id, ok := parseMetadata(string(have)); info.ID != s.id || (ok && id != l.o.TopicID) || (!ok && l.hasTopicID.Load()) {
		return fmt.Errorf("%s: %w: another file has taken its place", s.name(suffixLog), fs.ErrNotExist)
	}
	return nil
}

// follow scans a segment of a read-only log for batches, continuing where the previous scan ended. later holds the base offsets of the
// segments after s, and snapshots the offsets of all producer snapshots. Like recovery, the first scan skips what lies below the
// recovery point.
func (l *Log) follow(s *segment, later, snapshots []int64) error {
	s.acquire()
	defer s.unref()
	f, err := s.open()
	if err != nil {
		return err
	}
	sc := l.newScanner(s, f, s.written.Load(), s.at, later)
	sc.following = s.indexes.Load() != nil
	switch {
	case sc.following:
	case l.o.RecoveryPoint > s.base:
		sc.pos, sc.next, err = l.scanStart(s, f, f.Size(), l.readTimeBound(s, snapshots))
		if err != nil {
			return err
		}
	default:
		s.indexes.Store(newIndexes(s.base))
	}
	if err = sc.scanBatches(); err == nil && !sc.following && len(later) > 0 {
		err = sc.scanEnd()
	}
	s.written.Store(sc.pos)
	s.at = sc.next
	l.reportDamage(sc.damage)
	return err
}

// swaps finds complete .swap files and drops the segments that they replace from c.
func (l *Log) swaps(c *contents, infos []vfs.Info) error {
	for _, i := range infos {
		base, suffix, ok := parseName(i.Name)
		if !ok || suffix != suffixSwap {
			continue
		}
		end, err := l.wholeUpTo(fileName(l.o.Dir, base, suffix), base)
		if isDamage(err) || (err == nil && !followed(infos, base, end)) {
			continue // as if it were not there
		}
		if err != nil {
			return err
		}
		c.bases = slices.DeleteFunc(c.bases, func(b int64) bool { return b >= base && b < end })
		c.bases = append(c.bases, base)
		c.swapped = append(c.swapped, base)
	}
	slices.Sort(c.bases)
	return nil
}

// ReadProducers returns the producer states of a read-only log, which Producers cannot. Each call reads the newest producer snapshot
// and the batches after it. Like recovery, it skips damaged batches.
func (l *Log) ReadProducers() ([]ProducerState, error) { return l.readProducers(l.end.Load()) }

// ReadStableOffset returns the last stable offset of a read-only log beside a writer, where LastStableOffset is out of date. It costs as
// much as ReadProducers.
func (l *Log) ReadStableOffset() (int64, error) {
	stable := l.end.Load()
	states, err := l.readProducers(stable)
	for _, s := range states {
		if s.TxnStart >= 0 {
			stable = min(stable, s.TxnStart)
		}
	}
	return max(stable, l.start.Load()), err
}

// readProducers returns the producer states at the offset end.
func (l *Log) readProducers(end int64) ([]ProducerState, error) {
	ps, from, err := l.newestSnapshot(end)
	if err != nil {
		return nil, err
	}
	c := l.NewCursor(max(from, l.start.Load()))
	defer c.Close()
	for {
		b, err := c.Next(end)
		var damage *kafka.CorruptError
		switch {
		case errors.As(err, &damage) && damage.To > c.Offset():
			c.MoveTo(damage.To)
		case errors.Is(err, kafka.ErrOffsetOutOfRange) && l.start.Load() > c.Offset():
			// retention has removed what was to be read
			c.MoveTo(l.start.Load())
		case err != nil:
			return nil, err
		case b == nil:
			return ps.states(), nil
		default:
			if err := updateFromMapped(ps, c.File(), b); err != nil {
				return nil, err
			}
		}
	}
}

// updateFromMapped applies a mapped batch to ps, and returns an error if accessing the batch faults.
func updateFromMapped(ps producers, f vfs.File, b batch.Batch) (err error) {
	defer vfs.Catch(vfs.Arm(), f, &err)
	ps.update(ps[b.ProducerID()], b)
	return nil
}

// newestSnapshot returns this log's newest valid producer snapshot at or below end, and its offset. Without one it
// returns no producers and the log start.
func (l *Log) newestSnapshot(end int64) (producers, int64, error) {
	infos, err := l.o.FS.List(l.o.Dir)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return nil, 0, err
	}
	var offsets []int64
	for _, i := range infos {
		if at, suffix, ok := parseName(i.Name); ok && suffix == suffixSnapshot && at <= end {
			offsets = append(offsets, at)
		}
	}
	slices.Sort(offsets)
	for _, at := range slices.Backward(offsets) {
		b, err := readFile(l.o.FS, fileName(l.o.Dir, at, suffixSnapshot))
		if err != nil {
			return nil, 0, err
		}
		if ps, _, owner, err := decodeProducers(b); err == nil && bytes.Equal(owner, l.owner(at)) {
			return ps, at, nil
		}
	}
	return producers{}, l.start.Load(), nil
}

// ReadTopicID reads the topic id of a partition's directory. It returns fs.ErrNotExist if there is none.
func ReadTopicID(fsys vfs.FS, dir string) (topicID string, err error) {
	b, err := readFile(fsys, path.Join(dir, fileMetadata))
	if err != nil {
		return "", err
	}
	id, ok := parseMetadata(string(b))
	if !ok {
		return "", fmt.Errorf("%s in %s: %w", fileMetadata, dir, fs.ErrNotExist)
	}
	return id, nil
}
