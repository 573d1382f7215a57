package stream

import (
	"errors"
	"fmt"
	"time"

	"github.com/runnelmq/runnel/internal/batch"
	"github.com/runnelmq/runnel/internal/broker"
	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/vfs"
	"github.com/runnelmq/runnel/log"
)

// partitionConsumer is a consumer's way through one partition. The consumer's lock guards it.
type partitionConsumer struct {
	p  *broker.Partition
	tp TopicPartition

	// position is what the caller sees: the offset behind the last record handed over. -1: not placed yet.
	position int64
	epoch    int32 // leader epoch of the last record handed over, -1 if none
	// next is where reading goes on: ahead of position only while Records has fetched records and not yielded them.
	next      int64
	nextEpoch int32
	// last position that this consumer has committed or found committed; -1: there is none, unknownOffset: not asked
	// yet
	committed    int64
	processing   int64 // offset of the first record whose loop body has not ended: automatic commits stop before it; -1: none
	fromStart    bool  // the partition was made after the subscription: begin at its first record
	paused       bool
	unsubscribed bool // its topic is not subscribed to any more, and the group does not know yet
	pausedAt     time.Time
	failure      error // why polls pass the partition over, until Seek or Resume
	seeks        int   // how often the caller has set the position

	handle   *broker.LogHandle // of the partition, that cur reads
	cur      *log.Cursor
	borrowed []*log.Cursor // that records of the last poll alias, though the track has left them
	batch    batch.Batch   // the batch that is being handed over; nil: none
	it       batch.Iter
	// copied: the batch is not in the log's memory any more. given: its memory is the caller's, and with it that of all
	// of its records.
	copied, callerOwned bool
	buf                 []byte // where other copies are, and what was compressed; kept for the next one
	// lost are the offsets that were handed over and are of other records now, since the partition failed.
	lost   struct{ from, to int64 }
	aborts log.AbortFilter // what was aborted in the life
	// doubt: the file has changed under a reader, so each batch is checked before it is decoded too, and the cursor says
	// what is wrong.
	checkAlways bool
}

// unknownOffset is what a track's committed offset is before anybody has asked.
const unknownOffset = -2

func newPartitionConsumer(p *broker.Partition) *partitionConsumer {
	return &partitionConsumer{
		p: p, tp: p.TopicPartition(), position: -1, epoch: -1, processing: -1, next: -1, nextEpoch: -1, committed: unknownOffset,
	}
}

// moveTo puts the position somewhere; epoch is that of the record before, if it is known.
func (pc *partitionConsumer) moveTo(offset int64, epoch int32) {
	pc.closeCursor()
	pc.position, pc.epoch = offset, epoch
	pc.next, pc.nextEpoch = offset, epoch
}

// seek puts the position where the caller wants it.
func (pc *partitionConsumer) seek(offset int64) {
	pc.moveTo(offset, -1)
	pc.failure = nil
	pc.seeks++
	pc.handle = nil // the position is the caller's, of no life until something is read there
}

// advancePosition makes everything read the caller's.
func (pc *partitionConsumer) advancePosition() { pc.position, pc.epoch = pc.next, pc.nextEpoch }

// suspended reports whether polls pass the partition over until the caller says otherwise.
func (pc *partitionConsumer) suspended() bool { return pc.paused || pc.failure != nil }

// fetchable reports whether polls read the partition.
func (pc *partitionConsumer) fetchable() bool { return !pc.suspended() && !pc.unsubscribed }

// closeCursor lets go of the log.
func (pc *partitionConsumer) closeCursor() {
	if pc.cur != nil {
		pc.cur.Close()
		pc.cur = nil
	}
	pc.batch = nil
}

// retainCursor keeps the cursor open, though the track leaves it, until the next poll.
func (pc *partitionConsumer) retainCursor() {
	if pc.cur != nil {
		pc.borrowed = append(pc.borrowed, pc.cur)
		pc.cur, pc.batch = nil, nil
	}
}

// releaseBorrowed lets go of what has been lent.
func (pc *partitionConsumer) releaseBorrowed() {
	for _, c := range pc.borrowed {
		c.Close()
	}
	pc.borrowed = nil
}

// initPosition finds the position of a partition that has none: the group's committed offset, or what the reset policy says;
// c.mu is held.
func (c *consumer) initPosition(pc *partitionConsumer) error {
	if pc.position >= 0 {
		return nil
	}
	if c.c.Group != "" {
		if id := c.e.b.PendingOffsetTxn(c.c.Group, pc.p); id != "" {
			return fmt.Errorf("%s: %w: %s", pc.tp, kafka.ErrUnstableOffset, id)
		}
		o, ok, err := c.e.b.CommittedOffset(c.c.Group, pc.p)
		if err != nil {
			return err
		}
		if ok {
			pc.moveTo(o.Offset, o.LeaderEpoch)
			pc.committed = o.Offset
			return nil
		}
	}
	if pc.fromStart {
		start, _, _, err := pc.p.Bounds()
		if err == nil {
			pc.moveTo(start, -1)
		}
		return err
	}
	return c.resetPosition(pc, kafka.ErrNoOffset)
}

// resetPosition places a track by the reset policy; none is the error of ResetNone.
func (c *consumer) resetPosition(pc *partitionConsumer, cause error) error {
	var offset int64
	var err error
	switch c.c.Reset {
	case ResetEarliest:
		offset, _, _, err = pc.p.Bounds()
	case ResetLatest:
		offset, err = c.visibleEnd(pc.p)
		c.resetUncommitted.Store(true)
	default:
		return fmt.Errorf("%s: %w", pc.tp, cause)
	}
	if err == nil {
		pc.moveTo(offset, -1)
	}
	return err
}

// readOrReset is fill; a position outside the log is moved by the reset policy. If records come before an error, the
// error waits for the next poll; else the partition is passed over from now on.
func (c *consumer) readOrReset(pc *partitionConsumer, dst []Record, room *int, first bool) (n int, err error) {
	n, err = c.readPartition(pc, dst, room, first)
	// retention may overtake the new position too
	for at := int64(-1); n == 0 && errors.Is(err, kafka.ErrOffsetOutOfRange) && pc.next != at; {
		at = pc.next
		if err = c.resetPosition(pc, err); err == nil {
			n, err = c.readPartition(pc, dst, room, first)
		}
	}
	if errors.Is(err, kafka.ErrClosed) && pc.p.Topic().Deleted() {
		err = pc.p.DeletedError()
	}
	if err == nil || n > 0 || errors.Is(err, kafka.ErrClosed) {
		return n, err
	}
	pc.closeCursor()
	if isTransient(err) {
		return 0, err
	}
	if !first {
		return 0, err // other partitions' records come first: the next poll meets the error again
	}
	pc.failure = err
	return 0, &PartitionError{pc.tp, pc.position, err}
}

// readPartition decodes records from where the track is into dst, as many as are there; what it returns beside an error is good.
// room is the bytes that may be taken; the first record is taken whatever its size if first is set.
func (c *consumer) readPartition(pc *partitionConsumer, dst []Record, room *int, first bool) (n int, err error) {
	if pc.p.Topic().Deleted() {
		return 0, pc.p.DeletedError()
	}
	if err := c.initPosition(pc); err != nil {
		return 0, err
	}
	if err := c.refreshLogHandle(pc); err != nil {
		return 0, err
	}
	if !c.c.Borrow { // what is borrowed is let go of by the next poll
		defer pc.releaseAtFileLimit()
	}
	if pc.next == pc.position {
		defer func() {
			if n == 0 && err == nil {
				pc.position = pc.next // over what holds no records
			}
		}()
	}
	for n < len(dst) && (*room > 0 || first && n == 0) {
		if pc.batch == nil {
			if c.c.Borrow && n > 0 {
				return n, nil // the next batch would take the place of the one whose bytes have been handed out
			}
			if err := c.nextBatch(pc); err != nil {
				return n, err
			}
			if pc.batch == nil {
				return n, nil
			}
		}
		k, err := c.decodeRecords(pc, dst[n:], room, first && n == 0)
		n += k
		if err != nil {
			if c.c.Borrow && n > 0 {
				pc.retainCursor()
			}
			pc.closeCursor()
			return n, pc.handle.ReadError(err)
		}
	}
	return n, nil
}

// releaseAtFileLimit lets go of the segment if files are short. What of a batch is still to be handed over is read again, or is a
// copy.
func (pc *partitionConsumer) releaseAtFileLimit() {
	switch {
	case pc.cur == nil || !pc.handle.AtFileLimit():
	case pc.batch != nil && pc.copied:
		pc.cur.Close() // it goes on at its offset
	case pc.next == pc.position || pc.batch == nil:
		pc.closeCursor()
	}
}

// refreshLogHandle goes on in the life that the partition is in. Of what has been read in an earlier one, recovery may have
// kept less: then reading goes on behind what it kept.
func (c *consumer) refreshLogHandle(pc *partitionConsumer) error {
	handle, err := pc.p.Log()
	if err != nil || handle == pc.handle {
		return err
	}
	if c.c.Borrow { // records of the last poll may alias it
		pc.retainCursor()
	}
	pc.closeCursor()
	if pc.handle != nil {
		if validEnd := handle.ValidUpTo(pc.handle); pc.position > validEnd {
			c.e.b.Clamped(c.c.Group, pc.tp, pc.position, validEnd)
			pc.lost.from, pc.lost.to = validEnd, pc.position
			pc.moveTo(validEnd, -1)
			pc.seeks++ // what a loop has fetched and not yielded is gone too
		} else if pc.next > validEnd {
			pc.moveTo(pc.position, pc.epoch)
			pc.seeks++
		}
	}
	pc.handle, pc.checkAlways, pc.aborts = handle, false, log.AbortFilter{}
	return nil
}

// nextBatch goes to the next batch that holds records, if there is one that may be seen.
func (c *consumer) nextBatch(pc *partitionConsumer) error {
	limit := c.visibleEndOf(pc.handle)
	for pc.next != limit {
		if pc.cur == nil {
			pc.cur = pc.handle.NewCursor(pc.next)
			switch {
			case pc.checkAlways:
				pc.cur.Check = log.CheckAlways
			case c.c.Borrow:
				pc.cur.Check = log.CheckWithin // see take
			default:
				pc.cur.Check = log.CheckLater // see take
			}
		}
		b, err := pc.cur.Next(limit)
		if err != nil || b == nil {
			pc.next = max(pc.next, pc.cur.Offset())
			return pc.handle.ReadError(err)
		}
		var aborted bool
		if c.c.Isolation == ReadCommitted {
			if aborted, err = pc.aborts.Aborted(pc.cur, b, limit); err != nil {
				return pc.handle.ReadError(err)
			}
		}
		valid, err := c.loadBatch(pc, b, aborted)
		if err != nil || pc.batch != nil {
			return pc.handle.ReadError(err)
		}
		if !valid { // the cursor says what is wrong
			pc.checkAlways = true
			pc.closeCursor()
		}
	}
	return nil
}

// loadBatch makes b the batch that is handed over, at the record that is due; control batches, and aborted ones, are passed
// over. It reports whether b is right.
func (c *consumer) loadBatch(pc *partitionConsumer, b batch.Batch, aborted bool) (valid bool, err error) {
	defer vfs.Catch(vfs.Arm(), pc.cur.File(), &err)
	if aborted || b.Control() {
		if batch.Check(b) != nil {
			return false, nil
		}
		pc.next = b.LastOffset() + 1
		return true, nil
	}
	pc.copied, pc.callerOwned = true, false
	if cap(pc.buf) > maxKept {
		pc.buf = nil
	}
	switch first := pc.next <= b.BaseOffset(); {
	case b.Codec() != batch.None:
		return pc.loadCompressed(b, &c.decompressor)
	case c.c.Borrow && first:
		pc.copied = false // the cursor has checked it
	case first && len(b) <= arenaSize:
		b, pc.callerOwned = c.copyBytes(b), true
	default:
		// Also where records are borrowed: to copy and to check it takes less time than to step over its first records
		// where they are, which waits for memory at each of them.
		pc.buf = append(pc.buf[:0], b...)
		b = pc.buf
	}
	// A copy is checked, and not what it was made from: it has to be right for ever, and somebody may truncate the file
	// at any moment.
	if pc.copied && batch.Check(b) != nil {
		return false, nil
	}
	pc.setBatch(b)
	return true, nil
}

// setBatch makes b the batch that is handed over, from the record that is due.
func (pc *partitionConsumer) setBatch(b batch.Batch) {
	pc.batch, pc.it = b, b.Iter()
	if b.Count() == b.LastOffsetDelta()+1 { // no holes
		for range pc.next - b.BaseOffset() {
			pc.it.Skip()
		}
	}
}

// loadCompressed makes the batch that is handed over one that was compressed. Its bytes are the track's own from then on, so
// they are checked before.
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

// decodeRecords hands over records of the track's batch. Those that are borrowed are in mapped memory, so it is guarded as a
// whole.
func (c *consumer) decodeRecords(pc *partitionConsumer, dst []Record, room *int, first bool) (n int, err error) {
	defer vfs.Catch(vfs.Arm(), pc.cur.File(), &err)
	epoch := pc.batch.LeaderEpoch()
	own := !c.c.Borrow && !pc.callerOwned
	var r batch.Record
	for n < len(dst) && (*room > 0 || first && n == 0) {
		if !pc.it.Next(&r) {
			if err := pc.it.Err(); err != nil {
				return n, fmt.Errorf("%w: %w", kafka.ErrCorrupt, err)
			}
			pc.next = max(pc.next, pc.batch.LastOffset()+1)
			pc.batch = nil
			break
		}
		if r.Offset < pc.next {
			continue
		}
		d := &dst[n]
		*room -= len(r.Key) + len(r.Value)
		// Field by field: a whole Record would be made on the stack and copied, a tenth of the time that a poll takes.
		d.Topic, d.Partition = pc.tp.Topic, pc.tp.Partition
		d.Key, d.Value, d.Headers = r.Key, r.Value, nil
		d.Timestamp = time.UnixMilli(r.Timestamp)
		d.Offset, d.LeaderEpoch = r.Offset, epoch
		d.Acks, d.Sequence = 0, 0
		if r.HeaderCount() > 0 {
			d.Headers = r.AppendHeaders(make([]Header, 0, r.HeaderCount()))
		}
		if own {
			c.copyRecord(d)
		}
		n++ // not before: a fault while it is copied leaves it out
		pc.next, pc.nextEpoch = r.Offset+1, epoch
	}
	return n, nil
}

// arenaSize bounds what a kept record keeps alive besides itself: the batch that it was in, or small ones around that.
const arenaSize = 64 << 10

// copyRecord copies a record's bytes out of a buffer that is used again.
func (c *consumer) copyRecord(r *Record) {
	r.Key = c.copyBytes(r.Key)
	r.Value = c.copyBytes(r.Value)
	for i := range r.Headers {
		r.Headers[i].Value = c.copyBytes(r.Headers[i].Value)
	}
}

// copyBytes gives b memory that is never used again: of its own, or if it is small a part of the arena. nil stays nil and
// empty stays empty.
func (c *consumer) copyBytes(b []byte) []byte {
	if len(b) == 0 {
		if b == nil {
			return nil
		}
		return []byte{}
	}
	if len(b) > cap(c.arena)-len(c.arena) {
		if len(b) > arenaSize/16 {
			return append([]byte(nil), b...)
		}
		c.arena = make([]byte, 0, arenaSize)
	}
	n := len(c.arena)
	c.arena = append(c.arena, b...)
	return c.arena[n:len(c.arena):len(c.arena)]
}

// visibleEnd is where a consumer of this visibility and isolation reads up to.
func (c *consumer) visibleEnd(p *broker.Partition) (int64, error) {
	handle, err := p.Log()
	if err != nil {
		return 0, err
	}
	return c.visibleEndOf(handle), nil
}

// visibleEndOf is end in a life of the partition: what is decided in one is not in another.
func (c *consumer) visibleEndOf(handle *broker.LogHandle) int64 {
	_, end, durable := handle.Bounds()
	if c.c.Visibility == Durable {
		end = durable
	}
	if c.c.Isolation == ReadCommitted {
		end = min(end, handle.LastStableOffset())
	}
	return end
}

// bytesAvailable is how many bytes a track has before it.
func (c *consumer) bytesAvailable(pc *partitionConsumer) (int64, error) {
	if err := c.initPosition(pc); err != nil {
		return 0, err
	}
	handle, err := pc.p.Log()
	if err != nil {
		return 0, err
	}
	if end, err := c.visibleEnd(pc.p); err != nil || pc.next >= end {
		return 0, err
	}
	return handle.BytesFrom(pc.next)
}
