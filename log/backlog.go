package log

import (
	"math"

	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/storage/batch"
	"github.com/runnelmq/runnel/internal/storage/vfs"
)

// Backlog counts the records in [from, to) and returns the first one's timestamp in ms, or kafka.NoTimestamp. If committed is set,
// aborted records do not count, and to must not exceed the last stable offset.
//
// Backlog subtracts offsets where it can. It has to read the batches that may have holes, because they were compacted or lie below the
// GC watermark, and it has to read all batches if the log has markers. The counts of what it reads are cached; see cachedCount.
func (l *Log) Backlog(from, to int64, committed bool) (records, oldest int64, err error) {
	c := l.NewCursor(from)
	defer c.Close()
	oldest = kafka.NoTimestamp
	var decided AbortFilter
	dense := !l.hasMarkers.Load()
	walk := countWalk{key: countKey{committed: committed}}
	for {
		at := c.Offset()
		b, err := c.Next(to)
		if b == nil || err != nil {
			return records, oldest, err
		}
		if records > 0 && dense && b.BaseOffset() >= max(l.cleaned.Load(), l.gcWatermark.Load()) {
			return records + to - b.BaseOffset(), oldest, nil
		}
		if base := b.BaseOffset(); base >= at && beginsCount(base, b.LastOffset()) {
			walk.reach(c.s, base, records)
			known := c.s.counts.from(walk.key, to)
			if known.next > base && (records > 0 || known.records == 0) { // the first record has to be read for its time
				records += known.records
				walk.segment = nil
				c.MoveTo(known.next)
				continue
			}
		}
		if committed {
			if gone, err := decided.Aborted(c, b, to); err != nil {
				return records, oldest, err
			} else if gone {
				continue
			}
		}
		n, first, err := l.recordsIn(c.File(), b, at, to, oldest == kafka.NoTimestamp)
		if err != nil {
			return records, oldest, err
		}
		records += n
		if n > 0 && oldest == kafka.NoTimestamp {
			oldest = first
		}
	}
}

// recordsIn counts a batch's records from offset from up to offset to, and returns the timestamp of the first of them
// if read is set.
func (l *Log) recordsIn(f vfs.File, b batch.Batch, from, to int64, read bool) (n, first int64, err error) {
	defer vfs.Catch(vfs.Arm(), f, &err)
	if b.Control() {
		return 0, 0, nil
	}
	if !read && b.BaseOffset() >= from && b.LastOffset() < to {
		return int64(b.Count()), 0, nil
	}
	_, err = new(batch.Decompressor).EachRecord(b, new([]byte), MaxDecompressed, func(r *batch.Record) bool {
		if from <= r.Offset && r.Offset < to {
			if n == 0 {
				first = r.Timestamp
			}
			n++
		}
		return r.Offset < to
	})
	return n, first, err
}

// BytesFrom returns the bytes from the batch that holds offset to the log end; math.MaxInt64 in a sealed segment.
func (l *Log) BytesFrom(offset int64) (int64, error) {
	c := l.NewCursor(offset)
	defer c.Close()
	c.Check = CheckLater
	b, err := c.Next(math.MaxInt64)
	if b == nil || err != nil {
		return 0, err
	}
	if c.s.sealedSize.Load() >= 0 {
		return math.MaxInt64, nil
	}
	return c.s.written.Load() - c.pos + int64(len(b)), nil
}

// BatchBytes is the size of the batches in all segments, without indexes and reserved space.
func (l *Log) BatchBytes() (n int64) {
	l.segments.Load().each(func(s *segment) { n += s.batchBytes() })
	return n
}

// EstimateSize returns BatchBytes, and the number of records if all were as large as the newest. It takes no lock.
func (l *Log) EstimateSize() (records, bytes int64) {
	var newest *segment
	var newestBytes int64
	l.segments.Load().each(func(s *segment) {
		size := s.batchBytes()
		bytes += size
		if size > 0 && (newest == nil || s.base > newest.base) {
			newest = s
			newestBytes = size
		}
	})
	if newest == nil {
		return 0, 0
	}
	// No record is smaller than this, unless it is compressed. The bound matters because GC may have left few records in the newest
	// segment.
	const minRecordBytes = 16
	each := max(newestBytes/max(l.end.Load()-newest.base, 1), minRecordBytes)
	return bytes / each, bytes
}
