package stream

import (
	"errors"
	"fmt"
	"time"

	"github.com/runnelmq/runnel/internal/base/wheel"
	"github.com/runnelmq/runnel/internal/broker"
	"github.com/runnelmq/runnel/internal/client"
	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/storage/batch"
	"github.com/runnelmq/runnel/log"
)

// partitionConsumer holds a consumer's position and decoding state for one partition. The consumer's lock guards it.
type partitionConsumer struct {
	p  *broker.Partition
	tp TopicPartition

	// position is the offset after the last record delivered to the caller; -1: not initialized.
	position int64
	epoch    int32 // leader epoch of the last delivered record; -1: none
	// next is the offset to read next. It is ahead of position only while fetched records await delivery.
	next      int64
	nextEpoch int32
	// committed caches the group's committed offset; -1: none, unknownOffset: not looked up yet.
	committed      int64
	processing     int64 // first offset that the application has not finished, where automatic commits stop; -1: none
	resetTo        int64 // see noteReset; -1 once that is committed
	covered        int64 // for Process: the position that it was given, or the end of its last input
	lastRead       int64 // offset of the last record that was fetched
	isAtOldest     bool  // ResetDefault has started the group here, and no record has been fetched since
	fromStart      bool  // created after the subscription: start at the first record
	isFirstReading bool  // read from the start with manual commits, and not yet to the end; see noteCaughtUp
	pinned         bool  // the application has read or set the position since the last poll; revokeIdle leaves it
	paused         bool
	unsubscribed   bool // the topic left the subscription, but the group has not rebalanced yet
	assignedEnd    assignedEnd
	earlyCommit    client.EarlyCommit
	pausedAt       time.Time
	failure        error        // why polls skip the partition
	retryTimer     *wheel.Timer // sets isRetryDue; nil until a failure mayHeal
	isRetryDue     bool         // the next poll reads the partition in spite of its failure
	seeks          int          // counts position changes that invalidate fetched records

	handle   *broker.LogHandle // the log that cur reads
	cur      *log.Cursor
	spare    *log.Cursor   // memory for the next cur
	borrowed []*log.Cursor // old cursors whose memory records of the last poll alias
	batch    batch.Batch   // the batch being decoded; nil: none
	it       batch.Iter
	// copied means that batch does not alias the log. callerOwned means that its memory is never reused, so its records
	// need no further copy.
	copied, callerOwned bool
	buf                 []byte // reused for other copies and for decompressed batches
	// lost is the range of delivered offsets that the partition lost in a failure. Other records may have them now.
	lost    struct{ from, to int64 }
	aborts  log.AbortFilter   // aborted transactions in handle's log
	markers *log.MarkerFilter // replaces aborts if the consumer readsMarkers
	// checkAlways is set when the file changed under the reader. The cursor then checks every batch and reports the
	// damage.
	checkAlways bool
	sought      bool // no batch has been loaded since the application set the position: it may be reading at random
	wasRead     bool // since the last dropIdleBuffers
}

// unknownOffset marks a committed offset that has not been looked up.
const unknownOffset = -2

func newPartitionConsumer(p *broker.Partition) *partitionConsumer {
	return &partitionConsumer{
		p: p, tp: p.TopicPartition(), position: -1, epoch: -1, processing: -1, next: -1, nextEpoch: -1,
		committed: unknownOffset, resetTo: -1, covered: -1,
	}
}

// moveTo sets the position. epoch is the leader epoch of the preceding record, or -1.
func (pc *partitionConsumer) moveTo(offset int64, epoch int32) {
	pc.closeCursor()
	pc.position, pc.epoch = offset, epoch
	pc.next, pc.nextEpoch = offset, epoch
	pc.covered = offset
}

// seek sets a position chosen by the application and clears any failure.
func (pc *partitionConsumer) seek(offset int64) {
	pc.moveTo(offset, -1)
	pc.failure, pc.pinned = nil, true
	pc.isAtOldest = false
	pc.resetTo = min(pc.resetTo, offset)
	pc.seeks++
	pc.sought = true
	pc.handle = nil // the position is not tied to a log handle until the next read
}

// advancePosition marks all fetched records as delivered. They are unfinished until the next poll.
func (pc *partitionConsumer) advancePosition() {
	pc.processing = pc.position
	pc.position, pc.epoch = pc.next, pc.nextEpoch
}

// suspended reports whether the application or an error has paused the partition.
func (pc *partitionConsumer) suspended() bool { return pc.paused || pc.failure != nil }

// fetchable reports whether polls read the partition.
func (pc *partitionConsumer) fetchable() bool {
	return !pc.paused && !pc.unsubscribed && (pc.failure == nil || pc.isRetryDue)
}

// healCheckInterval is the time between two reads of a partition whose failure mayHeal. Not each poll tries, since a read of a
// broken disk can be slow, and would hold up the other partitions.
const healCheckInterval = time.Second

// mayHeal reports whether a partition that err has paused resumes by itself. Two retriable errors do not heal: a deleted topic
// never comes back, and after ErrLocked the application has to read skipped records again (see log.MarkerFilter).
func mayHeal(err error) bool {
	return kafka.IsRetriable(err) && !errors.Is(err, kafka.ErrUnknownTopic) && !errors.Is(err, kafka.ErrLocked)
}

// suspend pauses a partition because of err. It returns the error for the application, or nil if that knows of the outage
// already. c.mu is held.
func (c *consumer) suspend(pc *partitionConsumer, err error) error {
	isKnown := pc.failure != nil && mayHeal(err)
	pc.failure, pc.isRetryDue = err, false
	if mayHeal(err) {
		if pc.retryTimer == nil {
			pc.retryTimer = wheel.NewTimer(func() { c.allowRetry(pc) })
		}
		c.e.b.Wheel().Schedule(pc.retryTimer, healCheckInterval)
	}
	if isKnown {
		return nil
	}
	return &PartitionError{pc.tp, pc.position, err}
}

// allowRetry lets the next poll read a failed partition once more.
func (c *consumer) allowRetry(pc *partitionConsumer) {
	c.mu.Lock()
	defer c.mu.Unlock()
	pc.isRetryDue = mayHeal(pc.failure) // a Resume may have led to another failure meanwhile
	c.waiter.Wake()
}

// closeCursor closes the cursor and drops the current batch.
func (pc *partitionConsumer) closeCursor() {
	if pc.cur != nil {
		pc.cur.Close()
		*pc.cur = log.Cursor{}
		pc.cur, pc.spare = nil, pc.cur
	}
	pc.batch = nil
}

// retainCursor detaches the cursor but keeps it open until the next poll, for the sake of borrowed records.
func (pc *partitionConsumer) retainCursor() {
	if pc.cur != nil {
		pc.borrowed = append(pc.borrowed, pc.cur)
		pc.cur, pc.batch = nil, nil
	}
}

// closeBorrowed closes the retained cursors.
func (pc *partitionConsumer) closeBorrowed() {
	for _, c := range pc.borrowed {
		c.Close()
	}
	pc.borrowed = nil
}

// initPosition sets a missing position from the group's committed offset or the reset policy; c.mu is held.
func (c *consumer) initPosition(pc *partitionConsumer) error {
	if pc.position >= 0 {
		return nil
	}
	if c.c.Group != "" {
		if id := c.e.b.Transactions.WatchPendingOffset(c.c.Group, pc.p, c.waiter); id != "" {
			return fmt.Errorf("%s: %w: %s", pc.tp, kafka.ErrUnstableOffset, kafka.Printable(id))
		}
		o, ok, err := c.e.b.Offsets.CommittedOffset(c.c.Group, pc.p)
		if err != nil {
			return err
		}
		if ok {
			pc.moveTo(o.Offset, o.LeaderEpoch)
			pc.committed = o.Offset
			pc.p.WarnIfTombstoneMissed(c.c.Group, o)
			return nil
		}
	}
	err := c.startWithoutOffset(pc)
	if err == nil {
		pc.p.NoteStart(c.c.Group, pc.position)
	}
	return err
}

// readOrReset calls readPartition and applies the reset policy if the position is out of range. An error that occurs after some
// records were read is left for the next poll. Otherwise an error that is not transient suspends the partition, and a read that
// works resumes it.
func (c *consumer) readOrReset(pc *partitionConsumer, dst *pollBuffer, room *int, first bool) (n int, err error) {
	if n, err = c.readPartition(pc, dst, room, first); err == nil {
		pc.failure = nil
		return n, nil
	}
	// retention may overtake the new position too
	for at := int64(-1); n == 0 && needsReset(err) && pc.next != at; {
		at = pc.next
		if err = c.resetOutOfRange(pc, err); err == nil {
			n, err = c.readPartition(pc, dst, room, first)
		}
	}
	if errors.Is(err, kafka.ErrClosed) && pc.p.Topic().Deleted() {
		err = pc.p.DeletedError()
	}
	if err == nil || n > 0 {
		pc.failure = nil
		return n, err
	}
	if errors.Is(err, kafka.ErrClosed) {
		return 0, err
	}
	pc.closeCursor()
	if isTransient(err) {
		return 0, err
	}
	if !first {
		return 0, err // deliver other partitions' records first; the next poll gets the error again
	}
	return 0, c.suspend(pc, err)
}

// needsReset reports whether the reset policy decides what follows an error. It does not for a loss before a bookmark.
func needsReset(err error) bool {
	_, isLost := errors.AsType[*LostError](err)
	return errors.Is(err, kafka.ErrOffsetOutOfRange) && !isLost
}

// readPartition decodes the available records into the free part of buf. The n records are valid even with an error. room is the
// remaining byte budget. If first is set, the first record is read whatever its size.
func (c *consumer) readPartition(pc *partitionConsumer, buf *pollBuffer, room *int, first bool) (n int, err error) {
	if pc.p.Topic().Deleted() {
		return 0, pc.p.DeletedError()
	}
	if err := c.initPosition(pc); err != nil {
		return 0, err
	}
	if err := c.refreshLogHandle(pc); err != nil {
		return 0, err
	}
	defer pc.handle.BeginRead()()
	if !c.c.Borrow { // with Borrow, the next poll does this
		defer pc.closeAtFileLimit()
	}
	if pc.next == pc.position {
		defer func() {
			if n == 0 && err == nil {
				pc.position = pc.next // skip offsets that hold no visible records
				c.commitEarlyIfDue(pc)
			}
		}()
	}
	unread := c.readLimit(pc.handle) - pc.next
	if unread == 0 && pc.batch == nil {
		return 0, nil
	}
	if unread > 0 || pc.batch != nil {
		pc.wasRead = true
		c.armBufferTimer()
	}
	dst := c.makeRoom(buf, max(unread, 1)) // a position beyond the end needs a read too, so that the cursor reports it
	if pc.batch != nil && !pc.copied {     // an earlier poll has left a part of it
		pc.cur.Reload(len(pc.batch) - pc.it.Pos())
	}
	inRuns := false
	for n < len(dst) && (*room > 0 || (first && n == 0)) {
		if pc.batch == nil {
			if c.c.Borrow && n > 0 {
				return n, nil // the next batch would overwrite borrowed bytes
			}
			if inRuns {
				k := c.decodeRun(pc, dst[n:], room)
				n, inRuns = n+k, k > 0
				continue
			}
			if err := c.nextBatch(pc, len(dst)-n); err != nil {
				pc.closeCursor() // it may be past the batch that failed
				return n, err
			}
			if pc.batch == nil {
				return n, nil
			}
		}
		// Borrow comes first: its batch is mapped, and a fault here would not be caught.
		inRuns = !c.c.Borrow && !pc.checkAlways && len(pc.batch) < smallBatch && !pc.batch.Transactional()
		k, err := c.decodeRecords(pc, dst[n:], room)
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

// closeAtFileLimit calls releaseSegment if the engine is at its limit of open files.
func (pc *partitionConsumer) closeAtFileLimit() {
	if pc.cur != nil && pc.handle.AtFileLimit() {
		pc.releaseSegment()
	}
}

// releaseSegment closes the cursor, so that the segment's file can be closed. The rest of the current batch is either a copy or is
// read again. No borrowed records may be in use.
func (pc *partitionConsumer) releaseSegment() {
	switch {
	case pc.cur == nil:
	case pc.batch != nil && pc.copied:
		pc.cur.Close() // the cursor resumes at its offset
	case pc.next == pc.position || pc.batch == nil:
		pc.closeCursor()
	}
}

// refreshLogHandle switches to the partition's current log if it was reopened. If recovery dropped records that were
// already read, reading continues after the last surviving one.
func (c *consumer) refreshLogHandle(pc *partitionConsumer) error {
	handle, err := pc.p.Log()
	if err != nil || handle == pc.handle {
		return err
	}
	if c.c.Borrow { // records of the last poll may alias the old log
		pc.retainCursor()
	}
	pc.closeCursor()
	if pc.handle != nil {
		if validEnd := handle.ValidUpTo(pc.handle); pc.position > validEnd {
			if err := c.mu.bookmarks.CheckCut(pc.tp, pc.position, validEnd); err != nil {
				return err
			}
			c.e.b.Offsets.ReportClamped(c.c.Group, pc.tp, pc.position, validEnd)
			pc.lost.from, pc.lost.to = validEnd, pc.position
			pc.moveTo(validEnd, -1)
			pc.seeks++ // invalidates records that a loop fetched but has not yielded
		} else if pc.next > validEnd {
			pc.moveTo(pc.position, pc.epoch)
			pc.seeks++
		}
	}
	c.useLogHandle(pc, handle)
	return nil
}

// useLogHandle ties the position to a log. The cursor is closed.
func (c *consumer) useLogHandle(pc *partitionConsumer, handle *broker.LogHandle) {
	pc.handle = handle
	pc.checkAlways = false
	pc.aborts = log.AbortFilter{}
	if c.readsMarkers {
		pc.markers = &log.MarkerFilter{PresumesAborts: !c.forProcessor}
	}
}

// nextBatch loads the next visible batch that holds records, if there is one. The poll takes up to wanted records.
func (c *consumer) nextBatch(pc *partitionConsumer, wanted int) error {
	limit := c.readLimit(pc.handle)
	for pc.next != limit {
		if pc.cur == nil {
			if pc.cur, pc.spare = pc.spare, nil; pc.cur == nil {
				pc.cur = new(log.Cursor)
			}
			*pc.cur = *pc.handle.NewCursor(pc.next)
			switch {
			case pc.checkAlways:
				pc.cur.Check = log.CheckAlways
			case c.c.Borrow:
				pc.cur.Check = log.CheckOnce
			default:
				pc.cur.Check = log.CheckLater // see loadBatch
			}
		}
		b, err := pc.cur.Next(limit)
		if err != nil || b == nil {
			pc.next = max(pc.next, pc.cur.Offset())
			return pc.handle.ReadError(err)
		}
		var aborted bool
		if c.readsMarkers {
			outcome, err := pc.markers.Outcome(pc.cur, b)
			if err != nil || outcome == log.Undecided {
				pc.closeCursor() // the next poll reads the batch again
				return pc.handle.ReadError(err)
			}
			aborted = outcome == log.Aborted
		} else if c.c.Isolation == ReadCommitted {
			if aborted, err = pc.aborts.Aborted(pc.cur, b, limit); err != nil {
				return pc.handle.ReadError(err)
			}
		}
		c.noteRead(pc, pc.cur.Offset(), len(b))
		valid, err := c.loadBatch(pc, b, aborted, wanted)
		if err != nil || pc.batch != nil {
			return pc.handle.ReadError(err)
		}
		if !valid { // read it again, so that the cursor reports the damage
			pc.checkAlways = true
			pc.closeCursor()
		}
	}
	return nil
}

// visibleEnd returns the offset up to which the consumer's Visibility and Isolation let it read.
func (c *consumer) visibleEnd(p *broker.Partition) (int64, error) {
	handle, err := p.Log()
	if err != nil {
		return 0, err
	}
	return c.visibleEndOf(handle), nil
}

// visibleEndOf is like visibleEnd, but for a given log handle. The handle matters, because a transaction that has ended in one
// handle may be open in another.
func (c *consumer) visibleEndOf(handle *broker.LogHandle) int64 {
	var end int64
	switch c.c.Visibility {
	case HighWatermark:
		end = handle.HighWatermark()
	case Durable:
		_, _, end = handle.Bounds()
	case Published:
		_, end, _ = handle.Bounds()
	}
	if c.c.Isolation == ReadCommitted {
		if stable := handle.LastStableOffset(); stable < end && !c.isBesideWriter() {
			end = stable
		}
	}
	return end
}

// endToStartAt returns the position of a consumer that starts at the end, or seeks there. It is never inside an open transaction if the
// consumer reads only committed records. Beside a writer, that takes a read of the log, which visibleEndOf avoids.
func (c *consumer) endToStartAt(p *broker.Partition) (assignedEnd, error) {
	handle, err := p.Log()
	if err != nil {
		return assignedEnd{}, err
	}
	end := c.visibleEndOf(handle)
	if c.readsMarkers {
		stable, err := handle.FindStableOffset()
		if err != nil {
			return assignedEnd{}, err
		}
		end = min(end, stable)
	}
	return assignedEnd{handle, end}, nil
}

// offsetOfEnd returns the offset of endToStartAt.
func (c *consumer) offsetOfEnd(p *broker.Partition) (int64, error) {
	end, err := c.endToStartAt(p)
	return end.offset, err
}

// readLimit returns the offset at which a poll stops reading. A consumer that readsMarkers finds the open transactions itself.
func (c *consumer) readLimit(handle *broker.LogHandle) int64 {
	if c.readsMarkers {
		_, end, _ := handle.Bounds()
		return end
	}
	return c.visibleEndOf(handle)
}

// isBesideWriter reports whether the consumer readsMarkers, and another engine has or has had the directory open. What the
// read-only engine knows of transactions is then out of date.
func (c *consumer) isBesideWriter() bool { return c.readsMarkers && c.e.b.CheckUnchanged() != nil }

// bytesAvailable returns the bytes of log from pc.next on, or 0 if no record there is visible.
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
