package elected

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/runnelmq/runnel/internal/base/chans"
	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/workers/mirror"
	"github.com/runnelmq/runnel/stream"
)

// unconfirmedBytes is how far the copy from one leader may run ahead of the state topic.
const unconfirmedBytes = 1 << 20

// copyFrom copies the partitions of one leader until ctx ends. One that fails holds up no other.
func (f *feed) copyFrom(ctx context.Context, leader int32, cursors []*Cursor) {
	t := f.term
	var retryAt time.Time // of those that have failed
	failures, unconfirmed := 0, 0
	for ctx.Err() == nil {
		cursors = append(cursors[1:], cursors[0]) // the first partitions fill a response
		active, wait := cursors, t.slowed(fetchWait)
		if left := time.Until(retryAt); left > 0 {
			active = slices.DeleteFunc(slices.Clone(cursors), hasFailed)
			wait = left
		}
		if len(active) == 0 {
			chans.Sleep(ctx, wait)
			continue
		}

		f.fetcher.Fetch(ctx, leader, stream.ReadCommitted, wait, active...)
		for i := 0; i < len(active) && ctx.Err() == nil; i++ {
			size, err := f.store(ctx, active[i])
			if err != nil {
				t.end(err)
			}
			unconfirmed += size
		}
		if unconfirmed >= unconfirmedBytes {
			unconfirmed = 0
			_ = t.writer.Confirm(ctx) // any error ends ctx
			f.awaitRoom(ctx, cursors)
		}

		if ctx.Err() == nil && slices.ContainsFunc(active, hasFailed) {
			failures++
			f.failedFetches.Add(1)
			retryAt = time.Now().Add(retryBackoff.After(failures))
			chans.Signal(f.isStale)
		} else if len(active) == len(cursors) {
			failures = 0
		}
	}
}

func hasFailed(c *Cursor) bool { return c.Err != nil }

// store puts the result of a fetch into the mirror, and returns its size. An error ends the term.
func (f *feed) store(ctx context.Context, c *Cursor) (size int, _ error) {
	t := f.term
	p := t.mirror.Partition(c.TopicPartition)
	if errors.Is(c.Err, kafka.ErrOffsetOutOfRange) {
		f.returnToRange(ctx, c)
	}
	if c.LostFrom != nil { // the queue's tables can drop the lost jobs only at the next load
		if err := errors.Join(p.MarkLost(*c.LostFrom), t.writer.Confirm(t.ctx)); err != nil {
			return 0, err
		}
		return 0, fmt.Errorf("the cluster has lost offsets %d to %d of %s, and with them their jobs", *c.LostFrom, c.Offset-1,
			c.TopicPartition)
	}

	if c.Err != nil {
		last, hadFailed := f.failures.Swap(c.TopicPartition, c.Err)
		if needsOperator(c.Err) && !(hadFailed && needsOperator(last.(error))) {
			t.Logger.Error("queue cannot read partition; will retry", "queue", t.queue, "partition", c.TopicPartition, "error", c.Err)
		}
		return 0, nil
	}
	f.failures.Delete(c.TopicPartition)
	if end, _ := p.End(); end == c.Offset {
		if !p.HasArrived(c.LogEnd) {
			chans.Signal(f.arrivals.isHeldBack)
		}
		return 0, nil
	}
	records := make([]mirror.Record, len(c.Records))
	for i, r := range c.Records {
		records[i] = mirror.Record{Record: r, TxnProducer: c.TxnProducers[i]}
	}
	for {
		rest, bytes, err := f.appendPiece(ctx, p, c, records)
		size += bytes
		if len(rest) == 0 || err != nil {
			return size, err
		}
		records = rest
	}
}

// appendPiece copies as many of a cursor's remaining records as the state topic has room for, and at least one. Every reply waits for
// the copies before it, so those must not fill a slow link for long. If ctx ends, it drops all records, which are fetched again.
func (f *feed) appendPiece(
	ctx context.Context, p *mirror.Partition, c *Cursor, records []mirror.Record,
) (rest []mirror.Record, size int, err error) {
	wanted := 0
	for i := range records {
		wanted += sizeOf(&records[i].Record)
	}
	if f.term.writer.IsSlow(wanted) {
		if f.slowTurn.LockWithin(ctx) != nil {
			return nil, 0, nil
		}
		defer f.slowTurn.Unlock()
	}
	start := time.Now()
	room, err := f.term.writer.AwaitRoom(ctx, wanted)
	if err != nil {
		return nil, 0, nil // any error ends ctx
	}
	if time.Since(start) > time.Second {
		f.slowSteps.Add(1)
	}

	n := 0
	for left := room; n < len(records) && left > 0; n++ {
		left -= sizeOf(&records[n].Record)
	}
	end, epoch := c.Offset, c.Epoch
	if n < len(records) {
		end, epoch = records[n-1].Offset+1, records[n-1].LeaderEpoch
	}
	size, err = p.Append(records[:n], end, epoch)
	if size-room > hugeCopyBytes { // the replies get their turn while the next records are fetched
		_ = f.term.writer.Confirm(ctx)
	}
	return records[n:], size, err
}

// hugeCopyBytes is a size that holds up all replies for maxSilence at 128 kbit/s.
const hugeCopyBytes = 128 << 10

// sizeOf returns about how many bytes a record has in a batch.
func sizeOf(r *stream.Record) int {
	const numbers = 8
	size := numbers + len(r.Key) + len(r.Value)
	for _, h := range r.Headers {
		size += len(h.Key) + len(h.Value)
	}
	return size
}

// returnToRange handles a cursor whose offset is out of range. If the log now ends before the offset, it sets LostFrom. If the
// log starts after the offset, it logs the removed records and moves the cursor to the log start.
func (f *feed) returnToRange(ctx context.Context, c *Cursor) {
	t := f.term
	switch start, end, err := t.bounds(ctx, stream.ReadUncommitted, c.TopicPartition); {
	case err != nil:
		c.Err = err
	case end < c.Offset:
		c.LostFrom = &end
	case start > c.Offset:
		t.Logger.Error("records were removed from the log before the queue had read them", "queue", t.queue,
			"partition", c.TopicPartition, "records", start-c.Offset)
		f.removed.Add(start - c.Offset)
		c.Offset = start
		c.Epoch = -1
		c.Err = nil
	}
}
