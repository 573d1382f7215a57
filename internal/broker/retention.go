package broker

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"slices"
	"time"

	"github.com/runnelmq/runnel/internal/base/clockguard"
	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/storage/meta"
	"github.com/runnelmq/runnel/log"
)

// maxRetentionInterval bounds the time between two checks of a partition: records with old timestamps can make a roll due sooner.
const maxRetentionInterval = 5 * time.Minute

// clockRecheckAfter is how far the wall clock may advance within a round of retention before it is checked for a jump again.
const clockRecheckAfter = time.Minute

// jumpRemovalParts slows retention while the clock is in doubt: in each jumpRemovalInterval, only one of this many parts of a log's
// segments may be removed because of the jump.
const jumpRemovalParts = 10

// loadClock restores the jump detector's state from the previous run.
func (c *cleaner) loadClock(now int64) {
	if err := c.b.beginCall(); err != nil {
		return
	}
	defer c.b.endCall()
	last, err := c.b.meta.Clock()
	if err != nil {
		c.b.o.Logger.Warn("cannot read the retention clock", "error", err)
		return
	}
	c.clock.Resume(last, c.b.clock.reading(now))
	if c.storedJump, err = c.b.meta.ClockJump(); err != nil {
		c.b.o.Logger.Warn("cannot read the time of the last clock jump", "error", err)
	}
	c.seenJump = c.storedJump
}

// saveClock stores what loadClock restores. The caller has called beginCall.
func (c *cleaner) saveClock() error {
	if err := c.b.meta.SetClock(c.clock.State); err != nil || c.seenJump == c.storedJump {
		return err
	}
	err := c.b.meta.SetClockJump(c.seenJump)
	if err == nil {
		c.storedJump = c.seenJump
	}
	return err
}

// hasRetentionChecks reports whether segments are removed or rolled by time or size.
func (c *topicConfig) hasRetentionChecks() bool { return c.Expires() || c.Compact }

// applyRetention removes expired segments, and reports whether a later round is needed.
func (c *cleaner) applyRetention(topics []*Topic) bool {
	looked := false
	var skew time.Duration
	again := c.forEachPartition(topics, (*topicConfig).hasRetentionChecks, func(p *Partition) {
		now := c.b.clock.millis() // read again: earlier partitions may have taken long
		mayHaveJumped := kafka.Elapsed(c.clock.Wall, now) > clockRecheckAfter
		if !looked || mayHaveJumped {
			looked, skew = true, c.checkClock(now)
		}
		c.expirePartition(p, now, skew)
	})
	if again && !looked {
		c.checkClock(c.b.clock.millis()) // a jump must be noticed also before the first record
	}
	return again
}

// checkClock returns how far the wall clock may be ahead, and reports a jump once.
func (c *cleaner) checkClock(now int64) time.Duration {
	if c.b.beginCall() == nil {
		c.keepAges(now)
		c.b.endCall()
	}
	if !c.clock.HasResumed() {
		c.loadClock(now)
		if !c.clock.HasResumed() {
			// Without the state of the previous run, a jump since then cannot be ruled out. So the clock gets no trust at all.
			return forever
		}
	}
	before := c.clock.State
	skew := c.clock.Observe(c.b.clock.reading(now))
	c.seenJump = c.seenJump.Next(before, c.clock.State)
	if skew > 0 && !c.jumped {
		// A long pause between two runs is most likely time that has passed. expirePartition warns if it keeps anything for that.
		level := slog.LevelInfo
		if c.seenJump != 0 {
			level = slog.LevelWarn
		}
		c.b.o.Logger.Log(context.Background(), level, "wall clock jumped forward; slowing down time-based retention",
			"ahead", skew, "remedy", c.clockRemedy())
		if c.b.o.Events.ClockJumped != nil {
			c.b.o.Events.ClockJumped(skew)
		}
	}
	c.jumped = skew > 0
	if c.b.beginCall() == nil {
		if err := c.saveClock(); err != nil {
			c.b.o.Logger.Warn("cannot save the retention clock", "error", err)
		}
		c.b.endCall()
	}
	return skew
}

// keepAges sees to it that a forward jump of the wall clock does not age the records that this run has appended. Their true age is known,
// unlike that of older records. It covers all topics, since any may get a retention later. The broker must stay open during the call.
func (c *cleaner) keepAges(now int64) {
	reading := c.b.clock.reading(now)
	if !c.enabled() || c.runClock.Observe(reading) == 0 {
		return
	}
	var err error
	for _, t := range c.b.Catalog.sortedTopics() {
		for _, p := range t.loadedPartitions() {
			if f := p.handle.Load(); f != nil {
				// The clock is read again, since the earlier partitions have taken time.
				err = cmp.Or(err, f.l.KeepAges(c.b.clock.millis()))
			}
		}
	}
	if err = cmp.Or(err, c.b.meta.Sync()); err != nil {
		c.b.o.Logger.Warn("cannot save the age of records after a clock jump; will retry", "error", err)
		return
	}
	c.runClock.Resume(clockguard.State{}, reading)
}

// clockRemedy says how the doubt about the clock ends. A program that runs for seconds a day would not live to see that.
func (c *cleaner) clockRemedy() string {
	return fmt.Sprintf("if the clock is right, keep the directory open for %v in all, as with 'runnel serve', or call Admin.DeleteRecords",
		c.clock.UntilTrusted().Round(time.Minute))
}

func (c *cleaner) expirePartition(p *Partition, now int64, skew time.Duration) {
	if wait := p.clean.due - now; !p.clean.pending.Swap(false) && wait > 0 && wait <= maxRetentionInterval.Milliseconds() {
		// Not due yet. A longer wait means that the clock was set back.
		return
	}
	f, err := p.Log()
	if err != nil || f.l.Err() != nil {
		p.clean.pending.Store(true) // retry after it is reopened
		return
	}
	cfg := p.t.config.Load() // after the swap: configure stores the settings, then sets the flag
	r := cfg.retention(now)
	r.Skew = skew
	if p.t.FitsAge() {
		r.EarlyRolls = cfg.earlyRolls()
	}
	if skew == 0 {
		// The clock is trusted, so the next jump begins with a full wait.
		p.clean.lastJumpRemoval = time.Time{}
	}
	if skew > 0 && p.clean.lastJumpRemoval.IsZero() {
		// The first removal waits too. Otherwise a program that restarts every minute would lose a tenth each time.
		p.clean.lastJumpRemoval = time.Now()
	}
	if skew > 0 && time.Since(p.clean.lastJumpRemoval) >= jumpRemovalInterval {
		r.Most = (f.l.Segments() + jumpRemovalParts - 1) / jumpRemovalParts // rounded up, so that a short log shrinks too
		// A jump that a running engine has seen is no time that has passed. So the records from before it stay, unless the disk needs
		// their space.
		r.KeepBeforeJump = c.seenJump != 0 && !c.isDiskNearlyFull()
		p.clean.lastJumpRemoval = time.Now()
	}
	start := f.l.StartOffset()
	gone, err := c.retain(f, r)
	p.clean.expires = gone.Next
	p.clean.due = min(gone.Next, now+maxRetentionInterval.Milliseconds())
	if gone.Postponed > 0 && !p.clean.isPostponing {
		c.b.o.Logger.Warn("keeping segments for now that expired only because of a clock jump", "partition", p.tp,
			"segments", gone.Postponed, "ahead", skew, "remedy", c.clockRemedy())
	}
	p.clean.isPostponing = gone.Postponed > 0
	if err != nil {
		p.clean.pending.Store(true)
		if !errors.Is(err, kafka.ErrClosed) {
			c.b.o.Logger.Warn("cannot apply retention; will retry", "partition", p.tp, "error", err)
		}
	}
	if gone.Segments > 0 {
		c.b.queues.LogChanged(p.tp, 0)
		c.b.o.Logger.Info("old segments removed", "partition", p.tp, "segments", gone.Segments, "bytes", gone.Bytes,
			"offsets", gone.LogStart-start, "start", gone.LogStart)
		c.warnOfUnread(p, start, gone.LogStart)
		if c.b.o.Events.Expired != nil {
			c.b.o.Events.Expired(p.tp, gone.Segments, gone.Bytes, gone.LogStart)
		}
	}
}

// isDiskNearlyFull reports whether appends are refused for lack of room, or soon will be.
func (c *cleaner) isDiskNearlyFull() bool {
	free, total, err := c.b.o.FS.Free(c.b.o.Dir)
	// On a small file system the margin is a tenth of its size, since maxRoomMargin could be most of it.
	return err == nil && free-max(c.b.reserve(), 0) < min(total/10, maxRoomMargin)
}

// warnOfUnread logs a warning for each group that had not committed the offsets [from, to), which retention has removed. A group of
// Kafka clients gets no other warning.
func (c *cleaner) warnOfUnread(p *Partition, from, to int64) {
	if from == to || c.b.beginCall() != nil {
		return
	}
	defer c.b.endCall()
	ends, _ := p.removedEnds(to) // the store reports its own failure
	// Markers and aborted records at the end of the range are no loss to a group, so they do not count.
	to = ends.Committed
	unread := map[string]int64{}
	_ = c.b.meta.OffsetsIn(p.id, func(group string, o meta.Offset) error {
		if max(o.Offset, from) < to {
			unread[group] = to - max(o.Offset, from)
		}
		return nil
	})
	for _, group := range slices.Sorted(maps.Keys(unread)) {
		c.b.o.Logger.Warn("retention has removed records that a group had not committed", "partition", p.tp, "group", group,
			"offsets", unread[group])
	}
}

// retain runs retention in one log. It keeps the broker open meanwhile, because removals are recorded in meta.
func (c *cleaner) retain(f *LogHandle, r log.Retention) (log.Removed, error) {
	if err := c.b.beginCall(); err != nil {
		return log.Removed{}, err
	}
	defer c.b.endCall()
	return f.l.Retain(r)
}

// DeleteRecords durably moves the log start offset to offset (-1: the log end) and removes the records before it. See
// log.Log.TrimTo.
func (p *Partition) DeleteRecords(ctx context.Context, offset int64) error {
	f, err := p.Log()
	if err != nil {
		return err
	}
	if offset == kafka.NoOffset {
		offset = f.l.EndOffset()
	}
	if offset < 0 || offset > f.l.EndOffset() {
		return fmt.Errorf("%s: %w: offset %d, the log ends at %d", p.tp, kafka.ErrOffsetOutOfRange, offset, f.l.EndOffset())
	}
	if err := f.WaitDurable(ctx, offset); err != nil { // before beginWriteCall, so that Close does not wait
		return err
	}
	if err := p.b.beginWriteCall(); err != nil {
		return err
	}
	defer p.b.endCall()
	err = f.explainClosed(f.l.TrimTo(ctx, offset))
	p.b.queues.LogChanged(p.tp, 0)
	p.clean.trimmed.Store(true)
	p.clean.pending.Store(true)
	p.b.cleaner.wakeFor(p.t)
	return kafka.Storage(err)
}
