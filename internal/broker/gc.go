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
	"github.com/runnelmq/runnel/internal/storage/meta"
	"github.com/runnelmq/runnel/log"
)

// Garbage collection (GC) removes the records that all readers have finished, in a topic with runnel.delete.finished:
//
//  1. The cleaner asks the readers what they need, and the log plans its removals from their answers.
//  2. Before each removal it asks again, since a reader may have joined or gone back. Then it makes the answers durable.
//  3. A reader that arrives after that stops the removal or, if it has begun, waits for it: see AdmitReader.
//
// To make the answers durable, the cleaner flushes the queues and syncs the GC watermark. That sync covers the groups' commits too.
// Gaps are normal below the watermark, so a queue reports no lost jobs there. The cleaner point does not move, since queues would then
// read all their open jobs again.

const (
	// quietAfter is how long a partition's end and its slowest reader must stay unchanged before the partition counts as quiet.
	quietAfter = time.Minute
	// Asking a queue what it needs takes about a microsecond for each unfinished job. So GC pauses after a run, for this long for each
	// such job: restAfterWork if the run freed something, and restAfterNothing if it did not.
	restAfterWork, restAfterNothing = 10 * time.Microsecond, 100 * time.Microsecond
	// leastJobs is the number of unfinished jobs below which GC does not pause. A pause would save little, and delay freeing full
	// segments.
	leastJobs = 100_000
)

// errGCOutdated ends a GC run whose plan no longer holds. The next round makes a new one.
var errGCOutdated = errors.New("the readers or the settings have changed")

// gcState is what GC keeps of one partition.
type gcState struct {
	arrivals atomic.Int64 // calls of AdmitReader
	// removesBelow is the end of the removal that is being confirmed or carried out, or 0.
	removesBelow atomic.Int64

	// Only the cleaner's goroutine uses these.
	end, from int64     // the log end and the slowest reader's offset
	since     time.Time // when one of them was last seen to move
	restUntil time.Time
	failure   string // the last one that was logged, until a GC run succeeds
}

// isQuiet notes the log end and the slowest reader's offset, and reports whether both have stood still.
func (s *gcState) isQuiet(end, from int64) bool {
	if s.since.IsZero() || end != s.end || from != s.from {
		s.end, s.from = end, from
		s.since = time.Now()
	}
	return time.Since(s.since) >= quietAfter
}

// rest postpones the next GC run, in proportion to the work that this run has caused in the queues.
func (s *gcState) rest(readers []Reader, freed bool) {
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

// AdmitReader protects a new reader, or a reader that has moved back, from a GC run that was planned without it. Call it once
// Topic.Readers shows the change. When it returns, no GC run removes a record that this reader needs and can still find.
func (p *Partition) AdmitReader() {
	if !p.t.DeletesFinished() {
		return
	}
	p.gc.arrivals.Add(1)
	if f := p.handle.Load(); f != nil {
		f.l.AwaitRemoval()
	}
}

// admitCommit calls AdmitReader if a committed offset that has just become visible lies below the end of the running removal. Most
// commits only move forward, and so stop no GC run.
func (p *Partition) admitCommit(offset int64) {
	if offset < p.gc.removesBelow.Load() {
		p.AdmitReader()
	}
}

// collectGarbage runs GC in the partitions of those topics that delete finished records, and reports whether there is
// such a topic. pace limits the writing.
func (c *cleaner) collectGarbage(topics []*Topic, pace func(n int) error) (any bool) {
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
			if !time.Now().Before(p.gc.restUntil) {
				c.reportGCError(p, c.collectPartition(p, readers, pace, gcCheap))
			}
		}
	}
	return any
}

func (c *cleaner) collectPartition(p *Partition, ofTopic func() (Readers, error), pace func(n int) error, effort gcEffort) error {
	f, err := p.Log()
	if err != nil || f.l.Err() != nil || f.l.StartOffset() == f.l.EndOffset() {
		return nil // the partition reports its failure itself
	}
	all, err := ofTopic()
	if err != nil {
		return err
	}
	_, err = c.collectLog(c.ctx, f, all, pace, effort)
	return err
}

// gcEffort says how much a GC run may cost.
type gcEffort int8

const (
	gcCheap gcEffort = iota
	// gcPrompt does not wait until the partition is quiet.
	gcPrompt
	// gcThorough removes every finished record, whatever that costs.
	gcThorough
)

// collectLog runs GC once in a log, keeping what its readers need, and logs the result.
func (c *cleaner) collectLog(
	ctx context.Context, f *LogHandle, all Readers, pace func(n int) error, effort gcEffort,
) (log.GCResult, error) {
	p := f.p
	all.IsExact = effort == gcThorough
	readers, err := all.Of(p)
	if err != nil {
		return log.GCResult{}, err
	}

	cfg := p.t.config.Load()
	s := &collector{c: c, f: f, needed: f.NeededBy(readers), isExact: all.IsExact}
	done, err := f.l.CollectGarbage(ctx, log.GC{
		Needed:          s.needed,
		Quiet:           p.gc.isQuiet(f.l.EndOffset(), s.needed.From()) || effort >= gcPrompt,
		Thorough:        effort == gcThorough,
		Now:             c.trustedNow(),
		DeleteRetention: cfg.DeleteRetention,
		MergeSpan:       cfg.mergeSpan(),
		Pace:            pace,
		Confirm:         s.confirm,
		Ready:           s.ready,
	})
	p.gc.removesBelow.Store(0)
	p.gc.rest(readers, done.Segments > 0)
	c.reportDamage(f, "segment is damaged, and keeps its finished records", done.Damaged)
	if done.Segments > 0 {
		c.recountSketch(f)
		c.b.o.Logger.Info("finished records removed", "partition", p.tp, "segments", done.Segments, "bytes", done.Freed,
			"written", done.Written, "start", f.l.StartOffset())
	}
	return done, err
}

// mergeSpan returns the value for log.GC.MergeSpan. Without that limit, newer records merged into a segment would keep its older
// records from expiring.
func (c *Config) mergeSpan() time.Duration {
	if !c.Delete || c.Retention < 0 {
		return 0
	}
	// The result is at least a millisecond, since 0 would mean no limit.
	return max(min(c.Retention, c.SegmentAge), time.Millisecond)
}

// reportGCError logs an error once for as long as it repeats.
func (c *cleaner) reportGCError(p *Partition, err error) {
	switch {
	case err == nil:
		p.gc.failure = ""
	case errors.Is(err, errGCOutdated) || errors.Is(err, kafka.ErrClosed) || c.ctx.Err() != nil || p.t.Deleted():
	case err.Error() != p.gc.failure:
		p.gc.failure = err.Error()
		c.b.o.Logger.Warn("cannot remove finished records; will retry", "partition", p.tp, "error", err)
	}
}

// collector guards the removals of one GC run.
type collector struct {
	c        *cleaner
	f        *LogHandle
	needed   log.Needed // as planned
	isExact  bool       // see Readers
	arrivals int64      // as of the last confirm
}

// confirm implements log.GC.Confirm. It checks that the plan keeps all that the readers now need in [from, to), and then makes the
// readers' progress and the GC watermark durable.
func (s *collector) confirm(from, to int64) error {
	p := s.f.p
	// Both steps come before the readers are asked. So the answers include each reader that has arrived so far, and ready notices a
	// later one.
	p.gc.removesBelow.Store(to)
	s.arrivals = p.gc.arrivals.Load()
	all, err := p.t.Readers()
	if err != nil {
		return err
	}
	all.IsExact = s.isExact
	readers, err := all.Of(p)
	if err != nil {
		return err
	}
	if !s.needed.Covers(s.f.NeededBy(readers), from, to) {
		return errGCOutdated
	}

	// A crash must not bring back a job whose record is gone.
	for _, q := range all.queues {
		if err := q.Flush(s.c.ctx); err != nil {
			return fmt.Errorf("queue %s: %w", kafka.Printable(q.Name()), kafka.Certain(err))
		}
	}
	// This sync also covers the groups' commits, which are visible before they are durable.
	return asDefiniteFailure(p.b.meta.SetGCWatermark(p.id, max(to, s.f.l.GCWatermark())))
}

// ready implements log.GC.Ready. It ends the GC run if a reader has arrived since confirm, or GC has been turned off. Otherwise it
// saves the sequences of named producers, as compaction does.
func (s *collector) ready() error {
	p := s.f.p
	if !p.t.DeletesFinished() || p.gc.arrivals.Load() != s.arrivals {
		return errGCOutdated
	}
	return p.checkpointProducers()
}

// stopGCAfterLoss suspends DeleteFinished in the topics for which a repair of the store may lose a reader. GC would otherwise remove
// the records that this reader needs. Catalog.admin is held.
func (b *Broker) stopGCAfterLoss(r *meta.Repair, loss *MetadataLoss) error {
	for _, t := range b.Catalog.sortedTopics() {
		lostOffsets := slices.ContainsFunc(loss.Offsets, func(tp kafka.TopicPartition) bool { return tp.Topic == t.Name() })
		if !t.DeletesFinished() || (!lostOffsets && !r.QueueSettings()) {
			continue
		}
		if err := b.Catalog.alterTopic(t, map[string]string{DeleteFinished: Suspended}, nil); err != nil {
			return err
		}
	}
	b.Catalog.warnOfSuspended()
	return nil
}
