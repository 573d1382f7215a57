package stream

import (
	"bytes"
	"context"
	"slices"
	"time"

	"github.com/runnelmq/runnel/internal/base/chans"
	"github.com/runnelmq/runnel/internal/base/diskwatch"
	"github.com/runnelmq/runnel/internal/bound"
	"github.com/runnelmq/runnel/internal/kafka"
)

// A call that waits for its records appends them on its own goroutine, under the partition's lock, and no context can end that. It takes
// microseconds, unless the append has to create the log's files or the disk is stalled. In these two cases another goroutine appends.

func (p *producer) mayWaitForDisk(pp *partitionProducer) bool {
	// Package streamtest prepares the logs before it stalls a disk, and its faults expect the caller's goroutine.
	return (!pp.p.IsPrepared() && p.e.b.Injection.Faults == nil) || p.e.b.Disk().IsSilent()
}

// canDetach reports whether it is of use and safe to leave a call's work to another goroutine. That one would not know that it is inside a
// callback.
func (p *producer) canDetach(ctx context.Context) bool {
	return ctx.Done() != nil && !inAnyCallback()
}

// sendDetached is sendSyncTo for a call that returns when ctx ends.
func (p *producer) sendDetached(ctx context.Context, pp *partitionProducer, r *Record, ticket bound.Ticket) (Receipt, error) {
	own := *r
	own.Key, own.Value = bytes.Clone(r.Key), bytes.Clone(r.Value)
	own.Headers = slices.Clone(r.Headers)
	for i, h := range own.Headers {
		own.Headers[i].Value = bytes.Clone(h.Value)
	}
	return diskwatch.Result(ctx, p.e.b.Disk(), func() (rec Receipt, err error) {
		err = p.sendSyncTo(ctx, pp, &own, ticket, &rec)
		return rec, err
	}, nil)
}

// flushPartitions calls flushPartition for the partitions that each visits. If it returns an error, ctx has ended, and that work continues.
func (p *producer) flushPartitions(ctx context.Context, each func(visit func(*partitionProducer)), c *syncCall) error {
	flush := func() error {
		p.prepareBuffered(each)
		each(func(pp *partitionProducer) { p.flushPartition(pp, c) })
		return nil
	}
	mayWait := false
	each(func(pp *partitionProducer) { mayWait = mayWait || p.mayWaitForDisk(pp) })
	if mayWait && p.canDetach(ctx) {
		return p.e.b.Disk().Detach(ctx, flush)
	}
	return flush()
}

// lockRetry is the time between two tries for a partition's lock while the disk is stalled.
const lockRetry = 10 * time.Millisecond

// awaitPartition waits while an append that the disk has stalled keeps the partition locked. If ctx ends first, the record has failed.
func (p *producer) awaitPartition(ctx context.Context, pp *partitionProducer, r *Record, ticket *bound.Ticket) error {
	for p.e.b.Disk().IsSilent() && r.Sequence == 0 { // the failure of a sequence must be noted under the lock
		if pp.mu.TryLock() {
			pp.mu.Unlock()
			break
		}
		if !chans.Sleep(ctx, lockRetry) {
			ticket.Settle()
			return kafka.ContextError(ctx)
		}
	}
	return nil
}

// lockUnlessStalled locks the partition, and reports true, unless an append that the disk has stalled may hold the lock.
func (p *producer) lockUnlessStalled(pp *partitionProducer) bool {
	if p.e.b.Disk().IsSilent() {
		return pp.mu.TryLock()
	}
	pp.mu.Lock()
	return true
}
