package broker

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/meta"
	"github.com/runnelmq/runnel/log"
)

// A sweep removes the records that all readers have finished, in a topic with runnel.delete.finished:
//
//  1. The cleaner asks the readers what they need, and the log plans by that.
//  2. Before each removal it asks again, since a reader may have joined or gone back. Then it makes the answers durable.
//  3. A reader that arrives after that stops the removal or, if it has begun, waits for it: see AdmitReader.

const (
	// quietAfter is how long a partition's end and its slowest reader must stand still, until it counts as quiet.
	quietAfter = time.Minute
	// Asking a queue takes about a microsecond for each unfinished job. A partition rests so long for each, after a
	// sweep that freed something and after one that did not.
	restAfterWork, restAfterNothing = 10 * time.Microsecond, 100 * time.Microsecond
	// leastJobs is the number of unfinished jobs below which a rest saves little, and would let full segments wait.
	leastJobs = 100_000
)

// errSweepOutdated ends a sweep whose plan no longer holds. The next round makes a new one.
var errSweepOutdated = errors.New("the readers or the settings have changed")

// sweepState is what sweeps keep of one partition.
type sweepState struct {
	arrivals atomic.Int64 // calls of AdmitReader
	// removesBelow is the end of the removal that is being confirmed or carried out, or 0.
	removesBelow atomic.Int64

	// Only the cleaner's goroutine uses these.
	end, from int64     // the log end and the slowest reader's offset
	since     time.Time // when one of them was last seen to move
	restUntil time.Time
	failure   string // the last one that was logged, until a sweep succeeds
}

// isQuiet notes the log end and the slowest reader's offset, and reports whether both have stood still.
func (s *sweepState) isQuiet(end, from int64) bool {
	if s.since.IsZero() || end != s.end || from != s.from {
		s.end, s.from = end, from
		s.since = time.Now()
	}
	return time.Since(s.since) >= quietAfter
}

// rest puts off the next sweep by what this one has cost the queues.
func (s *sweepState) rest(readers []Reader, freed bool) {
	var jobs int64
	for _, r := range readers {
		jobs += r.spans
	}
	each := restAfterNothing
	if freed {
		each = restAfterWork
	}
	if jobs >= leastJobs {
		s.restUntil = time.Now().Add(time.Duration(jobs) * each)
	}
}

// AdmitReader is called when Topic.Readers has begun to show a new reader, or one that has gone back. When it returns,
// no sweep removes a record that this reader needs and can still find.
func (p *Partition) AdmitReader() {
	if !p.t.DeletesFinished() {
		return
	}
	p.sweep.arrivals.Add(1)
	if f := p.handle.Load(); f != nil {
		f.l.AwaitRemoval()
	}
}

// admitCommit is AdmitReader for a committed offset that has become visible. Most only move forward, and stop no sweep.
func (p *Partition) admitCommit(offset int64) {
	if offset < p.sweep.removesBelow.Load() {
		p.AdmitReader()
	}
}

// sweep sweeps the partitions of those topics that delete finished records, and reports whether there is such a topic.
// pace limits the writing.
func (c *cleaner) sweep(topics []*Topic, pace func(n int) error) (any bool) {
	for _, t := range topics {
		if t.Deleted() || !t.DeletesFinished() {
			continue
		}
		any = true
		readers := sync.OnceValues(t.Readers)
		for _, p := range t.UsedPartitions() {
			if c.ctx.Err() != nil {
				return true
			}
			if !time.Now().Before(p.sweep.restUntil) {
				c.reportSweepError(p, c.sweepPartition(p, readers, pace))
			}
		}
	}
	return any
}

func (c *cleaner) sweepPartition(p *Partition, ofTopic func() (Readers, error), pace func(n int) error) error {
	f, err := p.Log()
	if err != nil || f.l.Err() != nil || f.l.StartOffset() == f.l.EndOffset() {
		return nil // the partition reports its failure itself
	}
	all, err := ofTopic()
	if err != nil {
		return err
	}
	_, err = c.sweepLog(c.ctx, f, all, pace, false)
	return err
}

// sweepLog runs one sweep. A thorough one removes every finished record, whatever that costs.
func (c *cleaner) sweepLog(
	ctx context.Context, f *LogHandle, all Readers, pace func(n int) error, thorough bool,
) (log.Swept, error) {
	p := f.p
	readers, err := all.Of(p)
	if err != nil {
		return log.Swept{}, err
	}

	cfg := p.t.config.Load()
	s := &sweeper{c: c, f: f, needed: f.NeededBy(readers)}
	done, err := f.l.Sweep(ctx, log.Sweep{
		Needed:          s.needed,
		Quiet:           p.sweep.isQuiet(f.l.EndOffset(), s.needed.From()) || thorough,
		Thorough:        thorough,
		Now:             c.trustedNow(),
		DeleteRetention: cfg.DeleteRetention,
		MergeSpan:       cfg.mergeSpan(),
		Pace:            pace,
		Confirm:         s.confirm,
		Ready:           s.ready,
	})
	p.sweep.removesBelow.Store(0)
	p.sweep.rest(readers, done.Segments > 0)
	c.reportDamage(f, "segment is damaged, and keeps its finished records", done.Damaged)
	if done.Segments > 0 {
		c.recountSketch(f)
		c.b.o.Logger.Info("finished records removed", "partition", p.tp, "segments", done.Segments, "bytes", done.Freed,
			"written", done.Written, "start", f.l.StartOffset())
	}
	return done, err
}

// mergeSpan is log.Sweep.MergeSpan. Without it, new survivors would keep old ones from expiring.
func (c *Config) mergeSpan() time.Duration {
	if !c.Delete || c.Retention < 0 {
		return 0
	}
	return max(min(c.Retention, c.SegmentAge), time.Millisecond)
}

// reportSweepError logs an error once for as long as it repeats.
func (c *cleaner) reportSweepError(p *Partition, err error) {
	switch {
	case err == nil:
		p.sweep.failure = ""
	case errors.Is(err, errSweepOutdated) || errors.Is(err, kafka.ErrClosed) || c.ctx.Err() != nil || p.t.Deleted():
	case err.Error() != p.sweep.failure:
		p.sweep.failure = err.Error()
		c.b.o.Logger.Warn("cannot remove finished records; will retry", "partition", p.tp, "error", err)
	}
}

// sweeper guards the removals of one sweep.
type sweeper struct {
	c        *cleaner
	f        *LogHandle
	needed   log.Needed // as planned
	arrivals int64      // as of the last confirm
}

// confirm is log.Sweep.Confirm.
func (s *sweeper) confirm(from, to int64) error {
	p := s.f.p
	p.sweep.removesBelow.Store(to)
	s.arrivals = p.sweep.arrivals.Load()
	all, err := p.t.Readers()
	if err != nil {
		return err
	}
	readers, err := all.Of(p)
	if err != nil {
		return err
	}
	if !s.needed.Covers(s.f.NeededBy(readers), from, to) {
		return errSweepOutdated
	}

	// A crash must not bring back a job whose record is gone.
	for _, q := range all.queues {
		if err := q.Flush(s.c.ctx); err != nil {
			return fmt.Errorf("queue %s: %w", kafka.Printable(q.Name()), kafka.Certain(err))
		}
	}
	// This sync also covers the groups' commits, which are visible before they are durable.
	return asDefiniteFailure(p.b.meta.SetSwept(p.id, max(to, s.f.l.SweptBefore())))
}

// ready is log.Sweep.Ready. Like compaction, it saves the sequences of named producers.
func (s *sweeper) ready() error {
	p := s.f.p
	if !p.t.DeletesFinished() || p.sweep.arrivals.Load() != s.arrivals {
		return errSweepOutdated
	}
	return p.checkpointProducers()
}

// stopSweepsAfterLoss turns off DeleteFinished where a repair may make a reader unknown, whose records would go next.
// admin is held.
func (b *Broker) stopSweepsAfterLoss(r *meta.Repair, loss *MetadataLoss) error {
	for _, t := range b.sortedTopics() {
		lostOffsets := slices.ContainsFunc(loss.Offsets, func(tp kafka.TopicPartition) bool { return tp.Topic == t.Name() })
		if !t.DeletesFinished() || !lostOffsets && !r.QueueSettings() {
			continue
		}
		if err := b.alterTopic(t, nil, []string{DeleteFinished}); err != nil {
			return err
		}
		b.o.Logger.Warn("turned off "+DeleteFinished+", since a reader may be lost; turn it on again once all have run",
			"topic", t.Name())
	}
	return nil
}
