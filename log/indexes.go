package log

import (
	"errors"
	"fmt"
	"math"

	"github.com/runnelmq/runnel/index"
	"github.com/runnelmq/runnel/internal/storage/batch"
	"github.com/runnelmq/runnel/internal/storage/vfs"
)

// errRefuted is the reason when the log contradicts an index.
var errRefuted = errors.New("the log does not confirm the index")

// loadIndexes returns the segment's indexes. A sealed segment loads them on first use, and rebuilds files that are
// missing, corrupt or contradicted by the log. The caller holds a reference.
func (l *Log) loadIndexes(s *segment, f vfs.File) (*indexes, error) {
	if x := s.indexes.Load(); x != nil {
		return x, nil
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if x := s.indexes.Load(); x != nil {
		return x, nil
	}
	x, err := readIndexes(l.o.FS, s)
	if err == nil {
		var end int64
		end, err = completeTimes(f, x, s.written.Load())
		if err == nil && s.sealedSize.Load() >= 0 && end != s.next {
			err = errRefuted
		}
	}
	if vfs.IsTooManyOpen(err) {
		return nil, err
	}
	if err != nil {
		if x, err = l.rebuildIndexes(s, f, err); err != nil {
			return nil, err
		}
	}
	s.indexes.Store(x)
	return x, nil
}

// replaceIndexes replaces indexes that the log contradicts.
func (l *Log) replaceIndexes(s *segment, f vfs.File, refuted *indexes) (*indexes, error) {
	if s.sealedSize.Load() < 0 {
		// Block the writer, which appends to the active segment's indexes.
		l.mu.Lock()
		defer l.mu.Unlock()
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if x := s.indexes.Load(); x != refuted {
		return x, nil
	}
	x, err := l.rebuildIndexes(s, f, errRefuted)
	if err != nil {
		return nil, err
	}
	s.indexes.Store(x)
	return x, nil
}

// rebuildIndexes builds a segment's indexes from its batches. Damaged ranges get no entries. The segment's mu is held.
func (l *Log) rebuildIndexes(s *segment, f vfs.File, reason error) (*indexes, error) {
	t := l.newSegment(s.base)
	t.indexes.Store(newIndexes(s.base))
	limit := s.written.Load()
	end := s.base
	missed, err := walk(f, 0, s.base, limit, func(b batch.Batch, pos int64) bool {
		t.indexBatch(b, pos, l.settings.Load().IndexInterval)
		end = b.LastOffset() + 1
		return true
	})
	if err != nil {
		return nil, err
	}
	x := t.indexes.Load()
	sealed := s.sealedSize.Load() >= 0
	x.holes = missed || (sealed && end != s.next)
	if sealed {
		t.sealTimeIndex()
	}
	if s.mu.writesStopped {
		return x, nil // the missing or mismatched files no longer belong to this segment
	}
	if !l.closing.Load() && !l.o.ReadOnly {
		if err := t.writeIndexes(l.o.FS, false); err != nil {
			// Indexes are hints: the next Open rebuilds missing files.
			reason = errors.Join(reason, err)
		}
	}
	s.saved = t.saved
	if l.o.Events.IndexRebuilt != nil {
		l.o.Events.IndexRebuilt(l.o.TopicPartition, s.base, reason)
	}
	return x, nil
}

func readIndexes(fsys vfs.FS, s *segment) (*indexes, error) {
	offsets, err := readOffsets(fsys, s)
	if err != nil {
		return nil, err
	}
	times, err := readTimes(fsys, s)
	if err != nil {
		return nil, err
	}
	return &indexes{offsets: offsets, times: times}, nil
}

func readOffsets(fsys vfs.FS, s *segment) (*index.Offsets, error) {
	b, err := readFile(fsys, s.name(suffixIndex))
	if err != nil {
		return nil, err
	}
	return index.LoadOffsets(s.base, b)
}

func readTimes(fsys vfs.FS, s *segment) (*index.Times, error) {
	b, err := readFile(fsys, s.name(suffixTimeIndex))
	if err != nil {
		return nil, err
	}
	return index.LoadTimes(s.base, b)
}

// confirm returns the position after the batch that an offset index entry points to, if that batch is valid and ends at
// the entry's offset.
func confirm(w *walker, e index.OffsetEntry) (end int64, err error) {
	b, err := w.whole(int64(e.Pos))
	if err != nil {
		if isDamage(err) {
			err = fmt.Errorf("%w: %w", errRefuted, err)
		}
		return 0, err
	}
	if !index.Confirms(b, e) {
		return 0, fmt.Errorf("%w: the batch at %d ends at offset %d, the index says %d",
			errRefuted, e.Pos, b.LastOffset(), e.Offset)
	}
	return int64(e.Pos) + int64(len(b)), nil
}

// completeTimes checks that the time index knows the greatest timestamp below limit: that its last entry is right, and
// that no batch after it is later. Timestamps mostly rise, so that is a short walk.
func completeTimes(f vfs.File, x *indexes, limit int64) (end int64, err error) {
	return checkGreatest(f, x, greatest(x).Offset, math.MaxInt64, limit)
}

// shortWalk is the number of bytes that completeTimes may read before a timeBound is worth storing.
const shortWalk = 64 << 10

// bytesAfterMaxTime estimates how many bytes of the active segment lie after the batch with its greatest timestamp. Log.mu is held.
func (s *segment) bytesAfterMaxTime() int64 {
	x := s.indexes.Load().offsets
	if i, ok := x.Lookup(s.maxTime.Offset); ok {
		return s.written.Load() - int64(x.At(i).Pos)
	}
	return s.written.Load()
}

// timeBound says that no batch of a segment below offset has a timestamp above ms. The zero value says nothing.
type timeBound struct{ offset, ms int64 }

// completeTimes makes the same check as the function completeTimes, but skips the batches that the bound covers. So the walk is short
// even if timestamps do not rise.
func (b timeBound) completeTimes(f vfs.File, x *indexes, limit int64) error {
	last := greatest(x)
	from := last.Offset
	if b.offset > last.Offset && b.ms <= last.Timestamp {
		if _, err := checkGreatest(f, x, last.Offset, last.Offset, limit); err != nil {
			return err
		}
		from = b.offset
	}
	_, err := checkGreatest(f, x, from, math.MaxInt64, limit)
	return err
}

// checkGreatest checks the time index's last entry against the batches that hold offsets [from, to] and lie below
// position limit. It returns the offset after the last batch that it has read.
func checkGreatest(f vfs.File, x *indexes, from, to, limit int64) (end int64, err error) {
	last := greatest(x)
	pos, due := int64(0), x.offsets.Base()
	if i, ok := x.offsets.Lookup(from - 1); ok {
		e := x.offsets.At(i)
		if err := guardedConfirm(&walker{f: f, limit: limit}, e); err != nil {
			return 0, err
		}
		pos, due = int64(e.Pos), -1
	}
	seen := x.times.Len() == 0 || last.Offset < from
	refuted := false
	missed, err := walk(f, pos, due, limit, func(b batch.Batch, _ int64) bool {
		end = b.LastOffset() + 1
		t := b.MaxTimestamp()
		if b.LastOffset() == last.Offset && t == last.Timestamp {
			seen = true
		}
		if t > last.Timestamp {
			refuted = true
		}
		return !refuted && end <= to
	})
	if err != nil {
		return 0, err
	}
	if refuted || missed || !seen {
		return 0, errRefuted
	}
	return end, nil
}

func guardedConfirm(w *walker, e index.OffsetEntry) (err error) {
	defer vfs.Catch(vfs.Arm(), w.f, &err)
	_, err = confirm(w, e)
	return err
}

// indexedBatch returns the batch of entry i if it holds offset. That is the common case where batches are as large as
// the index interval. The reader checks the batch.
func indexedBatch(x *indexes, w *walker, i int, offset int64) (pos, due int64, ok bool) {
	if i >= x.offsets.Len() {
		return 0, 0, false
	}
	e := x.offsets.At(i)
	if int64(e.Pos) >= w.limit {
		return 0, 0, false
	}
	h, _, err := w.header(int64(e.Pos))
	if err != nil || !index.Confirms(h, e) || h.BaseOffset() > offset {
		return 0, 0, false
	}
	return int64(e.Pos), h.BaseOffset(), true
}

// position returns where to start reading for offset: a batch at or before the one that holds it, and that batch's
// expected base offset (-1 if unknown). The caller holds a reference and has called vfs.Arm.
func (l *Log) position(s *segment, w *walker, offset int64) (pos, due int64, err error) {
	x, err := l.loadIndexes(s, w.f)
	if err != nil {
		return 0, 0, err
	}
	for {
		i, ok := x.offsets.Lookup(offset)
		if !ok {
			i = -1
		}
		if pos, due, ok := indexedBatch(x, w, i+1, offset); ok {
			return pos, due, nil
		}
		// Entries of batches that are being published at this moment lie after the limit.
		for ok && int64(x.offsets.At(i).Pos) >= w.limit {
			i--
			ok = i >= 0
		}
		if !ok {
			return 0, s.base, nil
		}
		e := x.offsets.At(i)
		end, err := confirm(w, e)
		switch {
		case err == nil && e.Offset < offset:
			return end, e.Offset + 1, nil
		case err == nil:
			return int64(e.Pos), -1, nil
		case !errors.Is(err, errRefuted):
			return 0, 0, err
		}
		next, err := l.replaceIndexes(s, w.f, x)
		if err != nil {
			return 0, 0, err
		}
		if next == x {
			return 0, 0, errRefuted // unreachable: the indexes have been replaced
		}
		x = next
	}
}
