package log

import (
	"errors"

	"github.com/runnelmq/runnel/index"
	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/storage/batch"
	"github.com/runnelmq/runnel/internal/storage/vfs"
)

// TimeOffset is a record found by its timestamp.
type TimeOffset struct {
	Offset      int64
	Timestamp   int64 // ms
	LeaderEpoch int32
}

// OffsetForTime finds the first record whose timestamp is at or after t (in ms) and whose offset is below limit, as
// Kafka's ListOffsets does; ok is false if there is none. Timestamps need not rise: the record is the first in offset
// order.
func (l *Log) OffsetForTime(t, limit int64) (found TimeOffset, ok bool, err error) {
	for {
		r := l.segments.Load()
		found, ok, err = l.offsetForTime(r, t, min(limit, l.end.Load()))
		moved := errors.Is(err, errMoved) || errors.Is(err, kafka.ErrOffsetOutOfRange) // the segment list has changed
		if !moved && !l.changedByWriter(err, r, nil) {
			return found, ok, err
		}
		if l.closing.Load() {
			return TimeOffset{}, false, l.closedErr()
		}
	}
}

func (l *Log) offsetForTime(r *segmentList, t, limit int64) (found TimeOffset, ok bool, err error) {
	start := l.start.Load()
	if limit <= start {
		return TimeOffset{}, false, nil
	}
	if r.find(start) == nil {
		return TimeOffset{}, false, l.missing(r, start)
	}
	for s := r.find(start); s != nil && s.base < limit; s = r.after(s.base) {
		found, ok, err = l.timeInSegment(s, t, limit)
		if ok || err != nil {
			return found, ok, err
		}
	}
	return TimeOffset{}, false, nil
}

func (l *Log) timeInSegment(s *segment, t, limit int64) (found TimeOffset, ok bool, err error) {
	c := l.NewCursor(max(s.base, l.start.Load()))
	if err := c.openSegment(s); err != nil {
		c.Close()
		return TimeOffset{}, false, err
	}
	defer c.Close()
	if sealed := s.sealedSize.Load() >= 0; sealed {
		if l.o.ReadOnly && s.indexes.Load() == nil && l.endsBefore(s, c.w.f, t) {
			return TimeOffset{}, false, nil
		}
		x, err := l.loadIndexes(s, c.w.f)
		if err != nil {
			return TimeOffset{}, false, err
		}
		if !x.holes && greatest(x).Timestamp < t {
			return TimeOffset{}, false, nil
		}
	}
	if from, err := l.beforeTime(s, c.w.f, t); err != nil {
		return TimeOffset{}, false, err
	} else if from > c.next {
		c.MoveTo(from)
	}
	end := min(limit, s.end(limit))
	for {
		b, err := c.Next(end)
		if b == nil || err != nil {
			return TimeOffset{}, false, err
		}
		if found, ok, err := firstAt(c.File(), b, t, l.start.Load(), limit); ok || err != nil {
			return found, ok, err
		}
	}
}

// tailEntries is how many entries at the end of each index endsBefore reads.
const tailEntries = 64

// endsBefore reports whether all records of a sealed segment are older than t. It reads only the ends of the segment's indexes, and
// confirms them against the log. This saves loading whole indexes in a read-only log, which is often opened for a single lookup.
func (l *Log) endsBefore(s *segment, f vfs.File, t int64) bool {
	offsetBytes, offsetsErr := readTail(l.o.FS, s.name(suffixIndex), tailEntries*index.OffsetEntrySize)
	timeBytes, timesErr := readTail(l.o.FS, s.name(suffixTimeIndex), tailEntries*index.TimeEntrySize)
	if offsetsErr != nil || timesErr != nil {
		return false
	}
	offsets, offsetsErr := index.LoadOffsets(s.base, offsetBytes)
	times, timesErr := index.LoadTimes(s.base, timeBytes)
	if offsetsErr != nil || timesErr != nil {
		return false
	}
	x := &indexes{offsets: offsets, times: times}
	_, covered := offsets.Lookup(greatest(x).Offset - 1) // or the check would walk the whole segment
	if !covered || greatest(x).Timestamp >= t {
		return false
	}
	end, err := completeTimes(f, x, s.written.Load())
	return err == nil && end == s.next
}

// readTail returns the last n bytes of a file, or all of a shorter one.
func readTail(fsys vfs.FS, name string, n int64) (b []byte, err error) {
	f, err := fsys.OpenRead(name)
	if err != nil {
		return nil, err
	}
	defer func() { err = errors.Join(err, f.Close()) }()
	b = make([]byte, min(n, f.Size()))
	_, err = f.ReadAt(b, f.Size()-int64(len(b)))
	return b, err
}

// greatest returns the last entry of a sealed segment's time index: its greatest timestamp. An empty index means
// timestamp 0 at the base offset. That entry is all zeros, like reserved space, and is never written.
func greatest(x *indexes) index.TimeEntry {
	if last, ok := x.times.Last(); ok {
		return last
	}
	return index.TimeEntry{Timestamp: 0, Offset: x.times.Base()}
}

// beforeTime returns an offset before which no record of the segment has timestamp t or later. It uses the second
// newest time index entry below t. That costs one more interval than the newest, but no single wrong entry can hide a
// record.
func (l *Log) beforeTime(s *segment, f vfs.File, t int64) (offset int64, err error) {
	x, err := l.loadIndexes(s, f)
	if err != nil {
		return 0, err
	}
	if i, ok := x.times.Lookup(max(t, 0) - 1); ok && i > 0 && !x.holes {
		return x.times.At(i-1).Offset + 1, nil
	}
	return s.base, nil
}

// firstAt finds the first record of b at or after time t and offset start, and below limit.
func firstAt(f vfs.File, b batch.Batch, t, start, limit int64) (found TimeOffset, ok bool, err error) {
	defer vfs.Catch(vfs.Arm(), f, &err)
	if b.MaxTimestamp() < t || b.Control() {
		return TimeOffset{}, false, nil
	}
	_, err = new(batch.Decompressor).EachRecord(b, new([]byte), MaxDecompressed, func(r *batch.Record) bool {
		if r.Offset >= limit {
			return false
		}
		if r.Timestamp >= t && r.Offset >= start {
			found = TimeOffset{r.Offset, r.Timestamp, b.LeaderEpoch()}
			ok = true
		}
		return !ok
	})
	return found, ok, err
}
