package broker

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/runnelmq/runnel/log"

	"github.com/runnelmq/runnel/internal/kafka"
)

// errCompactionOff ends a pass when compaction has been turned off for the topic.
var errCompactionOff = fmt.Errorf("%w: the topic is not compacted any more", kafka.ErrInvalidConfig)

// dirtyPartition is a partition that is due for compaction.
type dirtyPartition struct {
	p     *Partition
	f     *LogHandle
	ratio float64
	dirty int64 // bytes
}

// hasCompactionLag reports whether time alone can make a compaction due.
func (c *topicConfig) hasCompactionLag() bool { return c.MinLag > 0 || c.MaxLag < forever }

// compact compacts the partitions that are due, dirtiest first. It reports whether any topic is compacted.
func (c *cleaner) compact(topics []*Topic) bool {
	var work []dirtyPartition
	now := c.trustedNow()
	any := c.forEachPartition(topics, func(cfg *topicConfig) bool { return cfg.Compact }, func(p *Partition) {
		rolled := p.clean.rolled.Swap(false)
		cfg := p.t.config.Load() // after the swap: configure stores the settings, then sets the flag
		if !cfg.Compact || (!rolled && !cfg.hasCompactionLag()) {
			return
		}
		f, err := p.Log()
		if err != nil || f.l.Err() != nil {
			p.clean.rolled.Store(true) // retry after it is reopened
			return
		}
		d := f.l.Uncompacted(now, cfg.MinLag)
		if d.Dirty == 0 {
			return
		}
		if c.awaitsRoom(p, d.Dirty) {
			p.clean.rolled.Store(true)
			return
		}
		ratio := float64(d.Dirty) / float64(d.Clean+d.Dirty)
		late := d.Oldest >= 0 && cfg.MaxLag < forever && kafka.Elapsed(d.Oldest, now) > cfg.MaxLag
		if f.mustFreeDeletions() || ratio > cfg.DirtyRatio || late {
			work = append(work, dirtyPartition{p, f, ratio, d.Dirty})
		}
	})
	slices.SortStableFunc(work, func(a, b dirtyPartition) int { return cmp.Compare(b.ratio, a.ratio) })
	for _, w := range work {
		if c.ctx.Err() != nil {
			break
		}
		c.scheduleRound() // its retention and GC run during the pass
		_, err := c.compactPartition(c.ctx, w.f, false)
		c.noteShortage(w, err)
		if err != nil {
			c.compactionFailed(w.p, err)
		}
	}
	c.resumeOwedRound()
	return any
}

// compactPartition runs passes until none is left, and returns the last one. onDemand says that the user has asked for them.
func (c *cleaner) compactPartition(ctx context.Context, f *LogHandle, onDemand bool) (log.Compacted, error) {
	for {
		cfg := f.p.t.config.Load()
		if !cfg.Compact {
			return log.Compacted{}, errCompactionOff
		}
		pass := log.Compaction{
			Now:             c.trustedNow(),
			DeleteRetention: cfg.DeleteRetention,
			MinLag:          cfg.MinLag,
			MergeSpan:       cfg.compactionSpan(),
			EvenIfClean:     onDemand,
			MapBytes:        c.b.o.Clean.Memory,
			Pace:            c.throttleCompaction,
			Ready:           func() error { return c.beforeSwap(f.p) },
		}
		if err := f.p.guardTombstones(&pass, cfg, onDemand); err != nil {
			return log.Compacted{}, err
		}
		done, err := f.l.Compact(ctx, pass)
		c.reportCompaction(f, done)
		if err != nil || !done.More {
			return done, err
		}
	}
}

// compactionSpan returns the value for log.Compaction.MergeSpan. With it, merging segments keeps a record for at most a tenth of the
// retention longer. Unlike mergeSpan it ignores segment.ms, which max.compaction.lag.ms may have made very short.
func (c *Config) compactionSpan() time.Duration {
	if c.mergeSpan() == 0 {
		return 0
	}
	return max(c.Retention/10, time.Millisecond)
}

// trustedNow is the wall clock in ms minus any suspected jump, so that a jump does not expire tombstones.
func (c *cleaner) trustedNow() int64 { return log.TrustedNow(c.b.clock.millis(), c.clock.Ahead) }

// reportDamage logs the segments that a pass could not read, and marks their partition.
func (c *cleaner) reportDamage(f *LogHandle, message string, damaged []error) {
	for _, err := range damaged {
		c.b.o.Logger.Error(message, "partition", f.p.tp, "error", err)
		var d *kafka.CorruptError
		if !errors.As(err, &d) || !f.l.Skipped(d.From, d.To) {
			f.ReadError(err)
		}
	}
}

func (c *cleaner) reportCompaction(f *LogHandle, done log.Compacted) {
	c.reportDamage(f, "segment is damaged and is not compacted", done.Damaged)
	if done.Segments == 0 {
		return
	}
	c.b.queues.LogChanged(f.p.tp, f.EndOffset())
	c.recountSketch(f)
	c.b.o.Logger.Info("partition compacted", "partition", f.p.tp, "from", done.From, "to", done.To, "before", done.Read,
		"after", done.Written, "records", done.Records, "kept", done.Kept)
	if done.Keyless > 0 {
		c.b.o.Logger.Warn("compaction has removed records because they have no key", "partition", f.p.tp, "records", done.Keyless)
	}
	if c.b.o.Events.Compacted != nil {
		c.b.o.Events.Compacted(f.p.tp, done.From, done.To, done.Read, done.Written)
	}
}

func (c *cleaner) compactionFailed(p *Partition, err error) {
	if errors.Is(err, errCompactionOff) || errors.Is(err, kafka.ErrClosed) || c.ctx.Err() != nil {
		return
	}
	p.clean.rolled.Store(true) // retry in the next round
	c.roundOwed = false        // but not at once
	c.b.o.Logger.Warn("cannot compact partition; will retry", "partition", p.tp, "error", err)
}

// beforeSwap checkpoints the named producers before compaction replaces a segment, because the removed records may hold the only copy
// of a producer's sequence. It ends the pass if compaction has been turned off.
func (c *cleaner) beforeSwap(p *Partition) error {
	if !p.t.config.Load().Compact {
		return errCompactionOff
	}
	return p.checkpointProducers()
}

// throttleCompaction rate-limits a compaction, to leave disk bandwidth for other work. It first runs retention, GC and makeRoom if they
// have been requested, so that a long compaction does not hold them up.
func (c *cleaner) throttleCompaction(n int) error {
	if c.retainIfRequested() {
		c.collectGarbage(c.b.Catalog.sortedTopics(), c.throttleGC)
	}
	select {
	case <-c.room.signal:
		c.makeRoom()
	default:
	}
	return c.limiter.Wait(c.ctx, n)
}

// throttleGC rate-limits a GC run. It first runs retention if a round has been requested.
func (c *cleaner) throttleGC(n int) error {
	c.retainIfRequested()
	return c.limiter.Wait(c.ctx, n)
}

// retainIfRequested runs retention in the middle of a pass if a round has been requested, and reports whether it has.
func (c *cleaner) retainIfRequested() bool {
	select {
	case <-c.kick:
		c.roundOwed = true
		c.applyRetention(c.b.Catalog.sortedTopics())
		c.b.wheel.Schedule(&c.timer, c.b.o.Clean.Interval)
		return true
	default:
		return false
	}
}

// CleanerPoint returns the offset up to which the partition has been compacted.
func (p *Partition) CleanerPoint() (int64, error) {
	st, err := p.storedState()
	return st.Cleaned, err
}
