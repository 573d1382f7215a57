package stream

import (
	"time"

	"github.com/runnelmq/runnel/internal/storage/batch"
)

// A consumer's buffers grow with what it actually reads, not with the limits of its polls, and are dropped when it is idle.
// Dropping a buffer only releases the reference, so records that alias it stay valid.

// buffersIdleAfter is the minimum time for which a consumer, or one of its partitions, keeps its buffers after its last read.
const buffersIdleAfter = 250 * time.Millisecond

// pollBuffer collects the records of one poll. It has no memory while the poll waits for its first record.
type pollBuffer struct {
	records   []Record
	limit     int  // the maximum of len(records)
	needed    int  // the most records that the poll has made room for
	isCallers bool // the memory belongs to PollInto's caller
}

func (b *pollBuffer) isFull() bool { return len(b.records) == b.limit }

// makeRoom grows b to take n more records, but not beyond its limit, and returns the free part of b; c.mu is held.
func (c *consumer) makeRoom(b *pollBuffer, n int64) []Record {
	have := len(b.records)
	needed := have + int(min(n, int64(b.limit-have)))
	b.needed = max(b.needed, needed)
	if b.records == nil && needed > 0 {
		b.records, c.mu.spareRecords = c.mu.spareRecords, nil
	}
	if needed > cap(b.records) {
		b.records = append(make([]Record, 0, min(max(needed, 2*cap(b.records)), b.limit)), b.records...)
	}
	return b.records[have:min(cap(b.records), b.limit)]
}

// recycleLocked empties b, and keeps its memory for the next poll unless the memory is far more than this poll needed; c.mu is
// held.
func (c *consumer) recycleLocked(b *pollBuffer) {
	const alwaysKept = 64
	if b.isCallers || b.records == nil {
		return
	}
	if cap(b.records) <= max(alwaysKept, 8*b.needed) {
		c.mu.spareRecords = b.records[:0]
		c.armBufferTimer()
	}
	*b = pollBuffer{limit: b.limit}
}

// recycle locks c.mu and calls recycleLocked.
func (c *consumer) recycle(b *pollBuffer) {
	if b.records != nil {
		c.mu.Lock()
		defer c.mu.Unlock()
		c.recycleLocked(b)
	}
}

// armBufferTimer schedules a call of dropIdleBuffers, unless one is pending; c.mu is held.
func (c *consumer) armBufferTimer() {
	if !c.mu.bufferTimerArmed && !c.mu.closed {
		c.mu.bufferTimerArmed = true
		c.e.b.Wheel().Schedule(&c.bufferTimer, buffersIdleAfter)
	}
}

// dropIdleBuffers drops the buffers of the partitions that have not been read since its last call. If no partition has been read,
// it drops the consumer's shared buffers too.
func (c *consumer) dropIdleBuffers() {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.mu.bufferTimerArmed = false
	isIdle := true
	for _, pc := range c.mu.partitions {
		if pc.wasRead {
			isIdle = false
		} else {
			if c.e.o.ReadOnly && !c.c.Borrow { // the writer may delete the segment, and needs its space back
				pc.releaseSegment()
			}
			pc.dropBuffers()
		}
		pc.wasRead = false
	}
	if isIdle {
		c.dropBuffers()
	} else {
		c.armBufferTimer()
	}
}

// DropBatches frees the copy of a stored batch that each partition keeps between polls, unless it is small. cluster.Forward calls it, so
// that its memory does not grow with the partitions. The consumer must not Borrow.
func (c *consumer) DropBatches() {
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, pc := range c.mu.partitions {
		if cap(pc.buf) > smallBatch {
			pc.closeCursor()
			pc.dropBuffers()
		}
	}
}

// dropBuffers drops the buffers that the partitions share; c.mu is held.
func (c *consumer) dropBuffers() {
	c.mu.spareRecords = nil
	c.spans = nil
	c.arena = nil
	c.decompressor = batch.Decompressor{}
}

// dropBuffers drops the partition's buffers, except for the batch that is still being decoded.
func (pc *partitionConsumer) dropBuffers() {
	if pc.batch == nil {
		pc.buf = nil
		pc.it = batch.Iter{}
	}
	if pc.cur != nil {
		pc.cur.DropBuffer()
	}
}
