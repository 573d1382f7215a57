package broker

import (
	"cmp"
	"context"
	"errors"
	"fmt"

	"github.com/runnelmq/runnel/internal/kafka"
)

// CompactInfo is the result of CompactNow. See stream.CompactInfo for its fields.
type CompactInfo struct {
	Freed, TooYoung int64
}

// CompactNow immediately removes from the disk all existing records of the topic that compaction and runnel.delete.finished allow to be
// removed; see stream.Engine.Compact. It works with NoCleaning too.
func (t *Topic) CompactNow(ctx context.Context) (info CompactInfo, err error) {
	if t.b.o.ReadOnly {
		return info, kafka.ErrReadOnly
	}
	if cfg := t.config.Load(); !cfg.Compact && !cfg.DeleteFinished {
		return info, fmt.Errorf("%w: topic %s has neither cleanup.policy=compact nor %s, so it keeps all its records",
			kafka.ErrInvalidConfig, t.Name(), DeleteFinished)
	}

	// One broken partition must not keep the records of the others on the disk.
	var firstErr error
	for _, p := range t.UsedPartitions() {
		err := p.compactNow(ctx, &info)
		if ctx.Err() != nil {
			return info, kafka.ContextError(ctx)
		}
		if firstErr == nil {
			firstErr = err
		}
	}
	err = t.b.renewJournal(ctx)
	if err != nil && ctx.Err() != nil {
		return info, kafka.ContextError(ctx)
	}
	return info, kafka.Storage(cmp.Or(firstErr, err))
}

// compactNow does the work of CompactNow in one partition, and adds the result to info.
func (p *Partition) compactNow(ctx context.Context, info *CompactInfo) error {
	f, err := p.Log()
	if err != nil {
		return err
	}
	sealedEnd, before, err := f.roll()
	if err == nil {
		err = f.waitStable(ctx, sealedEnd)
	}
	if err == nil {
		c := &p.b.cleaner
		err = c.call(ctx, func(ctx context.Context) error { return c.cleanNow(ctx, f, sealedEnd, info) })
		// The roll may have started a round of the cleaner, whose work counts too.
		info.Freed += max(before-f.l.SealedBytes(sealedEnd), 0)
	}
	return f.explainClosed(err)
}

// roll seals the active segment while keeping the broker open; see log.Log.Roll.
func (f *LogHandle) roll() (sealedEnd, bytes int64, err error) {
	if err := f.p.b.beginWriteCall(); err != nil {
		return 0, 0, err
	}
	defer f.p.b.endCall()
	return f.l.Roll()
}

// waitStable waits until all transactions that began below offset have ended. Their timeouts bound that.
func (f *LogHandle) waitStable(ctx context.Context, offset int64) error {
	waiter := NewWaiter()
	f.p.Watch(waiter)
	defer f.p.Unwatch(waiter)
	for f.LastStableOffset() < offset {
		if f.p.b.closed.Load() || f.p.t.Deleted() {
			return kafka.ErrClosed
		}
		if err := f.Err(); err != nil {
			return err
		}
		select {
		case <-waiter.C:
		case <-ctx.Done():
			return kafka.ContextError(ctx)
		}
	}
	return nil
}

// cleanNow collects the garbage of a log and compacts it. All transactions that began below sealedEnd must have ended.
func (c *cleaner) cleanNow(ctx context.Context, f *LogHandle, sealedEnd int64, info *CompactInfo) error {
	c.checkClock(c.b.clock.millis())
	unreadable := false
	for again := f.p.t.DeletesFinished(); again; {
		readers, err := f.p.t.Readers()
		if err != nil {
			return err
		}
		collected, err := c.collectLog(ctx, f, readers, c.throttleGC, gcThorough)
		unreadable = collected.Unreadable
		if err != nil && !errors.Is(err, errGCOutdated) {
			return err
		}
		again = (err != nil || collected.More) && f.p.t.DeletesFinished()
	}

	if f.p.t.config.Load().Compact {
		compacted, err := c.compactPartition(ctx, f, true)
		if err != nil {
			return err
		}
		unreadable = unreadable || compacted.Unreadable
		if !unreadable {
			info.TooYoung += max(sealedEnd-compacted.To, 0)
		}
	}
	if unreadable {
		return fmt.Errorf("%s: %w: a segment cannot be read, and keeps all its records; run 'runnel repair'",
			f.p.tp, kafka.ErrCorrupt)
	}
	return nil
}
