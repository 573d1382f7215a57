package log

import (
	"math"

	"github.com/runnelmq/runnel/internal/storage/batch"
	"github.com/runnelmq/runnel/internal/storage/vfs"
)

// BacklogBytes returns the size of the batches that a reader at an offset has yet to pass. It counts from the first batch that has
// something to deliver, because most readers never commit past the markers and aborted records at the end of a log. Of a batch
// that the offset lies in, it counts the share of the records that are left.
func (l *Log) BacklogBytes(from int64) (int64, error) {
	stable := l.LastStableOffset()
	c := l.NewCursor(min(max(from, l.StartOffset()), l.EndOffset()))
	defer c.Close()
	var decided AbortFilter
	for {
		b, err := c.Next(math.MaxInt64)
		if b == nil || err != nil {
			return 0, err
		}
		left, err := bytesToDeliver(c, b, from, stable, &decided)
		if err != nil {
			return 0, err
		}
		if left > 0 {
			return left + l.bytesFrom(c.s, c.pos), nil
		}
	}
}

// bytesToDeliver returns how much of the batch that a cursor has just returned lies at or after an offset. It is 0 unless the batch has
// records that are committed, or may yet be.
func bytesToDeliver(c *Cursor, b batch.Batch, from, stable int64, decided *AbortFilter) (_ int64, err error) {
	defer vfs.Catch(vfs.Arm(), c.File(), &err)
	if b.Control() || b.Empty() {
		return 0, nil
	}
	if b.BaseOffset() < stable {
		if isAborted, err := decided.Aborted(c, b, stable); isAborted || err != nil {
			return 0, err
		}
	}
	end := b.LastOffset() + 1
	return max(shareOf(int64(len(b)), end-max(from, b.BaseOffset()), end-b.BaseOffset()), 1), nil
}

// bytesFrom returns the size of the batches from a position in a segment to the log end.
func (l *Log) bytesFrom(first *segment, pos int64) int64 {
	bytes := first.batchBytes() - pos
	segments := l.segments.Load()
	for s := segments.after(first.base); s != nil; s = segments.after(s.base) {
		bytes += s.batchBytes()
	}
	return bytes
}

func (s *segment) batchBytes() int64 { return max(s.sealedSize.Load(), s.written.Load()) }

// EstimateBacklogBytes estimates the result of BacklogBytes from memory. It may count a few KiB and one batch too much. In a segment
// whose index is not loaded, it takes all records to be of one size.
func (l *Log) EstimateBacklogBytes(from int64) int64 {
	if records, _ := l.EstimateBacklog(from, math.MaxInt64); records == 0 {
		return 0
	}
	from = max(from, l.StartOffset())
	s := l.segments.Load().find(from)
	if s == nil {
		return l.BatchBytes()
	}
	x := s.indexes.Load()
	if x == nil {
		return l.bytesFrom(s, shareOf(s.batchBytes(), from-s.base, s.end(l.EndOffset())-s.base))
	}
	var pos int64
	if i, ok := x.offsets.Lookup(from); ok {
		pos = int64(x.offsets.At(i).Pos)
	}
	return l.bytesFrom(s, pos)
}

// EstimateBacklogBytes estimates the size of the batches from an offset on. It takes all records to be of one size.
func (u *Unloaded) EstimateBacklogBytes(from int64) int64 {
	records, _ := u.EstimateBacklog(from, math.MaxInt64)
	all, _ := u.EstimateBacklog(u.start, math.MaxInt64)
	return shareOf(u.bytes, records, all)
}

// shareOf returns part/whole of some bytes.
func shareOf(bytes, part, whole int64) int64 {
	return int64(float64(bytes) * float64(min(part, whole)) / float64(max(whole, 1)))
}
