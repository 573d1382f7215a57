package log

import (
	"errors"
	"fmt"

	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/storage/batch"
	"github.com/runnelmq/runnel/internal/storage/vfs"
)

// errMoved means that a segment has left the segment list, or that the log is closed.
var errMoved = errors.New("segment was taken away")

// moved reports whether s has left the segment list, or the log is closed. See errMoved.
func (l *Log) moved(s *segment) bool { return l.closing.Load() || !l.segments.Load().has(s) }

var errMissing = errors.New("the segment ends before its last offset")

// Cursor reads a log's batches in order. It takes no lock and holds a reference to its current segment. A Cursor is for
// one goroutine; it must be closed.
type Cursor struct {
	l    *Log
	next int64 // offset that is wanted next
	s    *segment
	pos  int64 // in s, at the start of a batch
	due  int64 // base offset of that batch, -1 if it is not known
	w    walker

	Check ChecksumMode
}

// ChecksumMode says when the checksum of a batch is checked.
type ChecksumMode int8

const (
	// CheckOnce: when it is first read since the log was opened.
	CheckOnce ChecksumMode = iota
	// CheckAlways: each time, since another process may have truncated the file.
	CheckAlways
	// CheckLater: by the caller. Until then only the batch's length and position can be trusted.
	CheckLater
)

// NewCursor returns a cursor at offset. An offset out of range is reported by Next.
func (l *Log) NewCursor(offset int64) *Cursor { return &Cursor{l: l, next: offset} }

// Offset is the offset that the cursor wants next. Next returns the batch that holds it, or the first batch after it.
func (c *Cursor) Offset() int64 { return c.next }

// MoveTo moves the cursor.
func (c *Cursor) MoveTo(offset int64) {
	if offset != c.next {
		c.unrefSegment()
		c.next = offset
	}
}

// Close drops the reference to the segment. The bytes that Next returned become invalid.
func (c *Cursor) Close() { c.unrefSegment() }

func (c *Cursor) unrefSegment() {
	if c.s != nil {
		c.s.unref()
		c.s = nil
	}
	c.w = walker{buf: c.w.buf}
}

// DropBuffer releases the buffer that the cursor uses to read files that are not mapped. The bytes that Next returned stay valid.
func (c *Cursor) DropBuffer() {
	c.w.buf = nil
	if c.w.copied {
		c.w.win = nil
	}
}

// Reload brings the last n bytes of the last batch back into memory, if they are mapped. Call it before touching them after a pause; see
// vfs.File.Window. An error is left to the fault that the touch then causes.
func (c *Cursor) Reload(n int) {
	if c.s != nil && !c.w.copied {
		_, _ = c.w.f.Window(c.pos-int64(n), n, &c.w.buf)
	}
}

// File returns the file that holds the last batch, for vfs.Catch.
func (c *Cursor) File() vfs.File { return c.w.f }

// Next returns the next batch below the offset limit and advances the cursor. That is the batch that holds the wanted
// offset, possibly with earlier records, or the first batch after it. Check controls when its checksum is verified. At
// limit or at the log end, Next returns nil and no error.
//
// The bytes alias the file or the cursor's buffer. They are valid until the next call and must not be modified.
// Accessing them can fault, so the caller defers vfs.Catch(vfs.Arm(), c.File(), &err).
//
// Errors: kafka.ErrOffsetOutOfRange; *kafka.CorruptError, after which the cursor has not moved.
func (c *Cursor) Next(limit int64) (batch.Batch, error) {
	// The log end is loaded before the segment's state: see segment.sealedSize.
	limit = min(limit, c.l.end.Load())
	if err := c.l.Err(); err != nil {
		// After a failed sync, cached pages may differ from the disk, and the kernel may drop them at any time.
		limit = min(limit, c.l.durable.Load())
		if c.Check == CheckOnce { // CheckOnce would not notice that a verified page has changed
			limit = min(limit, c.l.intactAfterFailure())
		}
		if c.next >= limit {
			return nil, err
		}
	}
	if c.next >= limit {
		if end := c.l.end.Load(); c.next > end {
			return nil, c.outOfRange(end)
		}
		return nil, nil
	}
	if c.next < c.l.start.Load() {
		c.unrefSegment()
		return nil, c.outOfRange(c.l.end.Load())
	}
	if c.s != nil && c.s.retired.Load() { // a retired segment still has the records that compaction removed, perhaps to erase them
		c.unrefSegment()
	}
	b, err := c.step(limit)
	for err != nil && c.shouldRetry(err) {
		c.unrefSegment()
		if c.next >= limit {
			return nil, nil
		}
		b, err = c.step(limit)
	}
	if errors.Is(err, errMoved) {
		err = c.l.closedErr()
	}
	if err != nil {
		c.unrefSegment()
		if c.l.o.ReadOnly && errors.Is(c.l.Refresh(), kafka.ErrUnknownTopic) {
			return nil, fmt.Errorf("%s: %w", c.l.o.TopicPartition, kafka.ErrUnknownTopic)
		}
		if c.next < c.l.start.Load() { // the wanted offset was removed during the read
			return nil, c.outOfRange(c.l.end.Load())
		}
		if ferr := c.l.Err(); ferr != nil && c.next >= c.l.intactAfterFailure() {
			return nil, ferr // the log failed during the read, and may be truncated by now
		}
	}
	return b, err
}

// shouldRetry reports whether the cursor retries after err: with the current segment list, or after skipped damage.
func (c *Cursor) shouldRetry(err error) bool {
	if errors.Is(err, errMoved) {
		return !c.l.closing.Load()
	}
	var d *kafka.CorruptError
	if c.l.changedByWriter(err, c.l.segments.Load(), c.s) {
		return true
	}
	if !errors.As(err, &d) || !c.l.Skipped(max(d.From, c.next), d.To) || d.To <= c.next {
		return false
	}
	c.next = d.To
	return true
}

// Unreadable returns the error for the last batch from Next when its checksum is valid but its records cannot be
// decoded. It returns nil if Skip covers the batch.
func (c *Cursor) Unreadable(b batch.Batch, reason error) error {
	if c.l.Skipped(b.BaseOffset(), b.LastOffset()+1) {
		return nil
	}
	return c.l.corrupt(c.s, b.BaseOffset(), b.LastOffset()+1, c.pos-int64(len(b)), reason)
}

func (c *Cursor) outOfRange(end int64) error {
	return fmt.Errorf("%s: %w: offset %d, the log holds %d to %d",
		c.l.o.TopicPartition, kafka.ErrOffsetOutOfRange, c.next, c.l.start.Load(), end)
}

// missing returns the error for lost segments before the first existing one.
func (l *Log) missing(r *segmentList, offset int64) error {
	s := r.after(offset)
	return l.corrupt(s, offset, s.base, 0, errors.New("the segment before this one is missing"))
}

func (c *Cursor) step(limit int64) (b batch.Batch, err error) {
	if c.s == nil {
		if err := c.seek(limit); err != nil {
			return nil, err
		}
	}
	if c.atSegmentEnd() {
		if err := c.nextSegment(limit); err != nil {
			return nil, err
		}
	}
	return c.read(limit)
}

// nextSegment moves from the end of a segment to the one that holds the wanted offset. Compaction may have merged
// segments meanwhile.
func (c *Cursor) nextSegment(limit int64) error {
	r := c.l.segments.Load()
	s := r.find(c.next)
	if s != nil && s.base == c.next {
		return c.openSegment(s)
	}
	if s == nil || s != c.s {
		c.unrefSegment()
		return c.seek(limit)
	}
	n := r.after(s.base)
	return c.l.corrupt(s, c.next, n.base, c.pos, errMissing)
}

func (c *Cursor) atSegmentEnd() bool {
	size := c.s.sealedSize.Load()
	return size >= 0 && c.pos >= size
}

// seek moves into the segment that holds the wanted offset, to its batch or an earlier one.
func (c *Cursor) seek(limit int64) (err error) {
	r := c.l.segments.Load()
	s := r.find(c.next)
	if s == nil {
		return c.l.missing(r, c.next)
	}
	if err := c.openSegment(s); err != nil {
		return err
	}
	defer vfs.Catch(vfs.Arm(), c.w.f, &err)
	c.pos, c.due, err = c.l.position(s, &c.w, c.next)
	return err
}

// openSegment goes to the start of s.
func (c *Cursor) openSegment(s *segment) error {
	if !s.acquire() {
		return errMoved
	}
	c.unrefSegment()
	c.s = s
	c.pos = 0
	c.due = s.base
	f, err := s.open()
	if err != nil {
		if c.l.moved(s) {
			return errMoved
		}
		return err
	}
	c.w.f, c.w.limit = f, s.written.Load()
	return nil
}

// read walks to the wanted batch. Every batch on the way is checked: its header says where the next one is.
func (c *Cursor) read(limit int64) (b batch.Batch, err error) {
	c.w.limit = c.s.written.Load()
	defer vfs.Catch(vfs.Arm(), c.w.f, &err)
	for {
		if c.pos >= c.w.limit {
			return nil, c.l.corrupt(c.s, c.next, min(limit, c.s.end(limit)), c.pos, errMissing)
		}
		b, err := c.checkedBatch()
		if err == nil {
			err = checkOffsetAndEpoch(b, c.due, c.l.o.Epoch)
		}
		if err != nil && isDamage(err) {
			if err := c.skipDamage(err); err != nil {
				return nil, err
			}
			continue
		}
		if err != nil {
			return nil, err
		}
		next := b.LastOffset() + 1
		c.pos += int64(len(b))
		c.due = next
		if next > c.next {
			c.next = next
			return b, nil
		}
	}
}

// checkedBatch returns the batch at the cursor, with its checksum checked as Check says.
func (c *Cursor) checkedBatch() (batch.Batch, error) {
	if c.Check != CheckAlways {
		h, n, err := c.w.header(c.pos)
		if err != nil {
			return nil, err
		}
		// Batches before the wanted offset are checked here, because the caller never sees them.
		if (c.Check == CheckLater && h.LastOffset() >= c.next) || c.s.checked.has(c.pos, n) {
			return c.w.bytes(c.pos, n)
		}
	}
	b, err := c.w.whole(c.pos)
	if err == nil {
		c.s.checked.add(c.pos, int64(len(b)), c.w.limit)
	}
	return b, err
}

// skipDamage moves to the first valid batch after the damage. It returns an error if the damage covers the wanted
// offset.
func (c *Cursor) skipDamage(reason error) error {
	from := c.next
	if c.due >= 0 {
		from = c.due
	}
	end := c.s.end(c.l.end.Load())
	at, base, err := c.w.resync(c.pos, from+1, end)
	if err != nil {
		return err
	}
	if base >= 0 && base <= c.next {
		c.pos, c.due = at, base
		return nil
	}
	if base < 0 {
		base = end
	}
	return c.l.corrupt(c.s, from, base, c.pos, reason)
}
