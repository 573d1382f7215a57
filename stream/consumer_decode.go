package stream

import (
	"fmt"
	"time"

	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/storage/batch"
	"github.com/runnelmq/runnel/internal/storage/vfs"
	"github.com/runnelmq/runnel/log"
)

// loadBatch makes b the current batch, positioned at pc.next. It skips control batches and aborted batches. It reports
// whether b is valid. wanted is the number of records that the poll still takes.
func (c *consumer) loadBatch(pc *partitionConsumer, b batch.Batch, aborted bool, wanted int) (valid bool, err error) {
	defer vfs.Catch(vfs.Arm(), pc.cur.File(), &err)
	if aborted || b.Control() {
		if batch.Check(b) != nil {
			return false, nil
		}
		pc.next = b.LastOffset() + 1
		return true, nil
	}
	pc.copied, pc.callerOwned = true, false
	if cap(pc.buf) > maxReusedBuffer {
		pc.buf = nil
	}
	sought := pc.sought
	pc.sought = false
	switch {
	case b.Codec() != batch.None:
		return pc.loadCompressed(b, &c.decompressor)
	case c.c.Borrow:
		pc.copied = false // the cursor has checked it
	case sought && b.WorthPartialRead(wanted):
		return pc.loadPartial(b, wanted, &c.e.partCache), nil
	case !c.c.Reuse && pc.next <= b.BaseOffset() && len(b) <= arenaSize:
		b, pc.callerOwned = c.copyBytes(b), true
	default:
		pc.buf = append(pc.buf[:0], b...)
		b = pc.buf
	}
	// Check the copy, not the source: the copy must stay valid, and another process may truncate the file at any time.
	if pc.copied && batch.Check(b) != nil {
		return false, nil
	}
	pc.setBatch(b)
	return true, nil
}

// setBatch starts iterating over b at pc.next.
func (pc *partitionConsumer) setBatch(b batch.Batch) {
	pc.batch, pc.it = b, b.Iter()
	if n := pc.next - b.BaseOffset(); n > 0 && b.Count() == b.LastOffsetDelta()+1 { // no offset gaps
		pc.it.SkipCold(int(n))
	}
}

// loadPartial makes a checked copy of the wanted records of b the current batch, and reports whether they are valid. It
// takes all of b if that has no part checksums yet.
func (pc *partitionConsumer) loadPartial(b batch.Batch, wanted int, partCache *batch.PartCache) (valid bool) {
	if partial := partCache.ReadPartial(b, pc.next, wanted, &pc.buf); partial != nil {
		pc.setBatch(partial)
		pc.cur.MoveTo(partial.LastOffset() + 1)
		return true
	}
	pc.buf = append(pc.buf[:0], b...)
	if batch.Check(pc.buf) != nil {
		return false
	}
	partCache.Add(pc.buf)
	pc.setBatch(pc.buf)
	return true
}

// loadCompressed checks b, decompresses it into pc.buf and makes the result the current batch.
func (pc *partitionConsumer) loadCompressed(b batch.Batch, decompressor *batch.Decompressor) (valid bool, err error) {
	if batch.Check(b) != nil {
		return false, nil
	}
	plain, err := decompressor.Decompress(b, &pc.buf, log.MaxDecompressed)
	if err != nil {
		if err = pc.cur.Unreadable(b, err); err == nil {
			pc.next = b.LastOffset() + 1
		}
		return true, err
	}
	pc.batch, pc.it = plain, plain.Iter()
	return true, nil
}

// decodeRecords decodes some records of the current batch into dst, at least one if there is one. Borrowed records are
// in mapped memory, so the whole function is guarded against faults.
func (c *consumer) decodeRecords(pc *partitionConsumer, dst []Record, room *int) (n int, err error) {
	defer vfs.Catch(vfs.Arm(), pc.cur.File(), &err)
	trySeries := true
	for n < len(dst) && (n == 0 || *room > 0) && !pc.it.Done() {
		if trySeries {
			k := c.decodeSeries(pc, dst[n:], room)
			n += k
			trySeries = k >= minSeries
		} else {
			n += c.decodeSpans(pc, dst[n:], room)
			trySeries = true
		}
		if n < len(dst) { // a reader of single records may not come for the next batch
			pc.cur.Prefetch(pc.it.Pos())
		}
	}
	if !pc.it.Done() {
		return n, nil
	}
	if err := pc.it.Err(); err != nil {
		return n, fmt.Errorf("%w: %w", kafka.ErrCorrupt, err)
	}
	pc.next = max(pc.next, pc.batch.LastOffset()+1)
	pc.batch = nil
	return n, nil
}

// minSeries is the smallest number of records for which decodeSeries is faster than decodeSpans.
const minSeries = 4

// decodeSeries decodes the series that begins at the next record, and returns the number of its records.
func (c *consumer) decodeSeries(pc *partitionConsumer, dst []Record, room *int) int {
	fields := pc.it.Series(&c.series, len(dst), stepBytes(*room))
	unwanted := min(max(pc.next-c.series.Offset, 0), int64(len(fields)))
	fields = fields[unwanted:]
	if len(fields) == 0 {
		return 0
	}
	from := fields[0].Start()
	p := c.deliverable(pc, pc.batch[from:fields[len(fields)-1].End()])
	first := Record{
		Topic: pc.tp.Topic, Partition: pc.tp.Partition, Timestamp: time.UnixMilli(c.series.Timestamp),
		Offset: c.series.Offset + unwanted, LeaderEpoch: pc.batch.LeaderEpoch(),
	}
	*room -= setSeries(dst, &first, fields, p, from)
	pc.next, pc.nextEpoch = first.Offset+int64(len(fields)), first.LeaderEpoch
	return len(fields)
}

// setSeries fills one record of dst for each element of fields, and returns their size as MaxBytes counts it. The records share
// the topic, partition, timestamp and epoch of first, and their offsets count up from first.Offset. p holds the bytes of the
// batch that start at position from.
func setSeries(dst []Record, first *Record, fields []batch.Fields, p []byte, from int) (size int) {
	dst = dst[:len(fields)]
	p = p[:len(p):len(p)] // frees a register
	for i := range fields {
		f, d := &fields[i], &dst[i]
		key := f.Key(p, from)
		d.Key = key
		size += len(key)
		value := f.Value(p, from)
		d.Value = value
		size += len(value)
		d.Topic, d.Timestamp = first.Topic, first.Timestamp
		d.Partition = first.Partition
		d.Offset = first.Offset + int64(i)
		d.LeaderEpoch = first.LeaderEpoch
		d.Acks = 0
		d.Sequence = 0
		if d.Headers != nil {
			d.Headers = nil
		}
	}
	return size
}

// decodeSpans decodes the next records, whatever their form, and returns their number.
func (c *consumer) decodeSpans(pc *partitionConsumer, dst []Record, room *int) int {
	spans := c.spanBuffer(len(dst))
	spans = spans[:pc.it.Spans(spans, stepBytes(*room))]
	for len(spans) > 0 && spans[0].Offset < pc.next {
		spans = spans[1:]
	}
	if len(spans) == 0 {
		return 0
	}
	last := &spans[len(spans)-1]
	from, epoch := spans[0].Start(), pc.batch.LeaderEpoch()
	p := c.deliverable(pc, pc.batch[from:last.End()])
	pc.setPositions(dst, spans, epoch)
	*room -= setBytes(dst, spans, p, from)
	pc.next, pc.nextEpoch = last.Offset+1, epoch
	return len(spans)
}

// deliverable returns p, a part of the current batch, in memory that the poll's records may alias.
func (c *consumer) deliverable(pc *partitionConsumer, p []byte) []byte {
	if c.c.Borrow || pc.callerOwned {
		return p
	}
	return c.copyBytes(p)
}

// stepBytes returns the number of bytes after which one step of decoding stops. It is positive, so a step decodes at least one
// record.
func stepBytes(room int) int { return min(max(room, 1), arenaSize) }

// maxSpans is how many records are located at a time.
const maxSpans = 64

// spanBuffer returns room for up to n spans.
func (c *consumer) spanBuffer(n int) []batch.Span {
	if c.spans == nil {
		c.spans = make([]batch.Span, maxSpans)
	}
	return c.spans[:min(n, maxSpans)]
}

// After a batch below smallBatch bytes, the next ones are read in runs of up to runBytes.
const (
	smallBatch = 2 << 10
	runBytes   = 16 << 10
)

// decodeRun copies and decodes a run of small batches. If it returns 0, the next batch has to be read on its own, which
// also reports any error.
func (c *consumer) decodeRun(pc *partitionConsumer, dst []Record, room *int) (n int) {
	spans := c.spanBuffer(len(dst))
	p := pc.cur.NextRun(c.visibleEndOf(pc.handle), len(spans), min(*room, runBytes))
	if len(p) == 0 {
		return 0
	}
	if p, _ = c.copyMapped(pc, p); p != nil {
		n = batch.RunSpans(spans, p)
	}
	if n == 0 {
		pc.checkAlways = true
		pc.closeCursor()
		return 0
	}
	c.noteRead(pc, pc.cur.Offset(), len(p))
	pc.next, pc.nextEpoch = pc.cur.Offset(), batch.Batch(p).LeaderEpoch()
	pc.setPositions(dst, spans[:n], pc.nextEpoch)
	*room -= setBytes(dst, spans[:n], p, 0)
	return n
}

// copyMapped is like copyBytes, but catches the fault that reading the cursor's mapped file can cause.
func (c *consumer) copyMapped(pc *partitionConsumer, p []byte) (_ []byte, err error) {
	defer vfs.Catch(vfs.Arm(), pc.cur.File(), &err)
	return c.copyBytes(p), nil
}

// setPositions sets all fields but key, value and headers in a record of dst for each span. It assigns them one by one,
// because building a Record on the stack and copying it is slower.
func (pc *partitionConsumer) setPositions(dst []Record, spans []batch.Span, epoch int32) {
	dst = dst[:len(spans)]
	for i := 0; i < len(spans); {
		ms := spans[i].Timestamp
		for at := time.UnixMilli(ms); i < len(spans) && spans[i].Timestamp == ms; i++ {
			d := &dst[i]
			d.Partition = pc.tp.Partition
			d.Offset = spans[i].Offset
			d.LeaderEpoch = epoch
			d.Acks = 0
			d.Sequence = 0
			d.Topic, d.Timestamp = pc.tp.Topic, at
		}
	}
}

// setBytes sets key, value and headers, and returns their size as MaxBytes counts it. p holds the bytes of the batch that start
// at position from. The first loop is separate from setPositions and makes no call, so that its variables fit in registers.
func setBytes(dst []Record, spans []batch.Span, p []byte, from int) (size int) {
	dst = dst[:len(spans)]
	headers := false
	for i := range spans {
		s, d := &spans[i], &dst[i]
		d.Key = s.Key(p, from)
		d.Value = s.Value(p, from)
		size += len(d.Key) + len(d.Value)
		if d.Headers != nil || s.MayHaveHeaders() {
			headers = true
		}
	}
	for i := 0; headers && i < len(spans); i++ {
		dst[i].Headers = decodeHeaders(&spans[i], p, from)
		size += kafka.HeadersSize(dst[i].Headers)
	}
	return size
}

// decodeHeaders returns a record's headers, or nil. Their values alias p.
func decodeHeaders(s *batch.Span, p []byte, from int) []Header {
	var r batch.Record
	s.Decode(&r, p, from)
	if r.HeaderCount() == 0 {
		return nil
	}
	return r.AppendHeaders(make([]Header, 0, r.HeaderCount()))
}

// arenaSize is about the extra memory that a retained record keeps alive: its batch, or neighboring records.
const arenaSize = 64 << 10

// copyBytes copies b, which is not empty, to memory that is never reused, or with Reuse not before the next poll. Small
// slices share an arena.
func (c *consumer) copyBytes(b []byte) []byte {
	switch {
	case len(b) <= cap(c.arena)-len(c.arena):
	case c.c.Reuse: // the new arena keeps the length, which tells reuseArena how much the whole poll used
		c.arena = make([]byte, len(c.arena), max(2*cap(c.arena), len(c.arena)+len(b)))
	case len(b) > arenaSize/16:
		return append([]byte(nil), b...)
	default: // the arena starts small, since only a few records may arrive
		c.arena = make([]byte, 0, min(max(4*cap(c.arena), arenaSize/16), arenaSize))
	}
	n := len(c.arena)
	c.arena = append(c.arena, b...)
	return c.arena[n:len(c.arena):len(c.arena)]
}

// reuseArena takes back the memory of the last poll's records. It drops an arena that has become far too large.
func (c *consumer) reuseArena() {
	if cap(c.arena) > max(maxReusedBuffer, 8*len(c.arena)) {
		c.arena = nil
	}
	c.arena = c.arena[:0]
}
