package log

import (
	"context"
	"errors"
	"math"
	"time"

	"github.com/runnelmq/runnel/internal/base/sabotage"
	"github.com/runnelmq/runnel/internal/storage/batch"
)

// GC holds the parameters of Log.CollectGarbage.
type GC struct {
	Needed Needed // must begin at or below the last stable offset
	// Quiet says that the log's writers and readers are idle. GC then also rewrites the segment that the readers are in, and rolls it
	// first if it is the active one. From small segments it removes every record that is not needed.
	Quiet bool
	// Thorough, together with Quiet, removes every record that is not needed from segments of any size.
	Thorough bool
	Now      int64 // wall clock in ms
	// DeleteRetention is how long an abort marker outlives its transaction's records (delete.retention.ms).
	DeleteRetention time.Duration
	// MergeSpan, if positive, prevents merging records whose timestamps differ by more than this into one segment. A merge would delay
	// retention, which uses the newest timestamp of a segment.
	MergeSpan time.Duration
	// Pace is called for every n bytes that have been written. It may wait; its error ends the GC run.
	Pace func(n int) error
	// Confirm is called before records in [from, to) are removed, and may wait for appends and readers. It must durably raise the
	// stored GC watermark (Options.GCWatermark of the next Open) to at least the end of that range. Its error ends the GC run.
	Confirm func(from, to int64) error
	// Ready is called after Confirm, while the segment list is locked. Its error ends the GC run.
	Ready func() error
}

// GCResult is the result of Log.CollectGarbage.
type GCResult struct {
	Segments       int   // that were removed or replaced
	Freed, Written int64 // bytes
	Damaged        []error
	Unreadable     bool // see Compacted
	More           bool // segments were left out because a neighbour was removed meanwhile
}

// CollectGarbage removes records that are not needed. It removes leading segments that hold no needed record by moving the log start.
// It rewrites later segments as Compact does, once a third of their bytes is garbage, and merges small neighbours. So the bytes written
// are proportional to the bytes freed, and a GC run without work reads no file.
//
// Damaged segments, concurrency and errors are as with Compact. While a compaction runs, no segment is rewritten.
func (l *Log) CollectGarbage(ctx context.Context, s GC) (done GCResult, err error) {
	if err := l.usable(); err != nil {
		return done, err
	}
	if sabotage.On(sabotage.GCOpenJob) {
		s.Needed.ranges = s.Needed.ranges[min(1, len(s.Needed.ranges)):]
	}
	s = l.flagRemovals(s)
	defer l.removing.Store(false)

	var rollErr error // as on a full disk; sealed segments can still be removed
	if s.Quiet {
		rollErr = l.rollForGC(s.Needed)
	}
	err = l.trimGarbage(s, &done)
	if err == nil && l.compactMu.TryLock() {
		defer l.compactMu.Unlock()
		err = l.rewriteGarbage(ctx, s, &done)
	}
	return done, l.wrapDiskFull(errors.Join(err, rollErr))
}

// flagRemovals wraps the callbacks of s so that Log.removing is true from each call of Ready until the next call of Confirm or Pace.
func (l *Log) flagRemovals(s GC) GC {
	given := s
	s.Ready = func() error {
		l.removing.Store(true)
		return given.Ready()
	}
	s.Confirm = func(from, to int64) error {
		l.removing.Store(false)
		return given.Confirm(from, to)
	}
	if given.Pace != nil {
		s.Pace = func(n int) error {
			l.removing.Store(false)
			return given.Pace(n)
		}
	}
	return s
}

// GCWatermark is the offset below which GC may have removed records.
func (l *Log) GCWatermark() int64 { return l.gcWatermark.Load() }

// AwaitRemoval blocks until the removal of segments that GC.Ready has approved is complete. It returns at once if there is none.
func (l *Log) AwaitRemoval() {
	if !l.removing.Load() {
		return // a backup may hold the lock for long
	}
	l.segmentsMu.Lock()
	defer l.segmentsMu.Unlock()
}

// rollForGC seals the active segment if some of its records are not needed.
func (l *Log) rollForGC(needed Needed) error {
	l.segmentsMu.Lock()
	defer l.segmentsMu.Unlock()
	if err := l.usable(); err != nil {
		return err
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	s, end := l.segments.Load().active, l.end.Load()
	if s == nil || needed.Count(s.base, end) == end-s.base {
		return nil
	}
	return l.rollNow(s)
}

// confirmGC calls GC.Confirm for permission to remove the unneeded records in [from, to), and then raises the GC watermark.
func (l *Log) confirmGC(s GC, from, to int64) error {
	// Every offset from Needed.from on stays, so the watermark need not pass it.
	to = min(to, s.Needed.from)
	if err := s.Confirm(from, to); err != nil {
		return err
	}
	l.gcWatermark.Store(max(l.gcWatermark.Load(), to))
	return nil
}

// trimGarbage moves the log start past the segments that hold nothing needed.
func (l *Log) trimGarbage(s GC, done *GCResult) error {
	start := l.start.Load()
	to := start
	for _, seg := range l.segments.Load().sealed() {
		if s.Needed.Count(to, seg.next) > 0 {
			break
		}
		to = max(to, seg.next)
	}
	if to == start {
		return nil
	}
	if err := l.confirmGC(s, start, to); err != nil {
		return err
	}

	l.segmentsMu.Lock()
	defer l.segmentsMu.Unlock()
	if err := l.usable(); err != nil {
		return err
	}
	if err := s.Ready(); err != nil {
		return err
	}
	gone, err := l.removeUpTo(max(to, l.start.Load()))
	done.Segments += gone.Segments
	done.Freed += gone.Bytes
	return err
}

// rewriteGarbage rewrites the groups of segments that are worth it. compactMu is held.
func (l *Log) rewriteGarbage(ctx context.Context, s GC, done *GCResult) error {
	var rewritten Compacted
	p := &pass{
		l: l, ctx: ctx, gc: &s, done: &rewritten, end: s.Needed.from,
		c:           Compaction{Now: s.Now, DeleteRetention: s.DeleteRetention, Pace: s.Pace, Ready: s.Ready},
		firstUnread: math.MaxInt64, firstSkipped: math.MaxInt64,
		filter: batch.Filter{Limit: MaxDecompressed},
	}
	err := p.runGC()
	done.Segments += rewritten.Segments
	done.Freed += rewritten.Read - rewritten.Written
	done.Written = rewritten.Written
	done.Damaged = rewritten.Damaged
	done.Unreadable = p.metUnreadable()
	done.More = rewritten.More
	return errors.Join(err, l.removeReplaced())
}

func (p *pass) runGC() error {
	groups, err := p.planGC()
	if err != nil || len(groups) == 0 {
		return err
	}
	if p.l.hasMarkers.Load() { // markers must be durable before the pass acts on them
		if err := p.l.WaitDurable(p.ctx, p.l.end.Load()); err != nil {
			return err
		}
	}
	p.findRepeatable()
	for _, g := range groups {
		p.needsMarker = map[int64]bool{} // the groups are not adjacent: see keepMarkersOfSnapshot
		err := p.rewriteGroup(g.segments)
		if err == nil {
			p.noteRewritten(g)
		} else if err := p.ignoreSegmentError(err); err != nil {
			return err
		}
	}
	return nil
}

// ignoreSegmentError returns nil if err concerns only some segments, which are damaged or were removed meanwhile, so that the GC run
// continues.
func (p *pass) ignoreSegmentError(err error) error {
	if errors.Is(err, errMoved) {
		p.done.More = true
		return p.l.usable()
	}
	return p.noteDamage(err)
}

// dropsUnread reports whether GC can remove a whole batch after reading only its header, without verifying the checksum. A damaged
// header cannot cause the loss of a needed record, since the next batch must begin where this one ends. Nor can it hide a marker,
// because batches of a marker's size are always read.
func (p *pass) dropsUnread(header batch.Batch) bool {
	if p.gc == nil || header.Control() || header.Empty() || header.Size() == batch.MarkerSize {
		return false
	}
	return !p.mayBeRepeated(header) && p.gc.Needed.Count(header.BaseOffset(), header.LastOffset()+1) == 0
}

// keepsWhole reports whether GC needs all offsets of a batch.
func (p *pass) keepsWhole(b batch.Batch) bool {
	from, to := b.BaseOffset(), b.LastOffset()+1
	return p.gc.Needed.Count(from, to) == to-from
}

// collectBatch returns the part of a data batch that GC needs. kept is -1 if the batch is unchanged, as in filterBatch.
func (p *pass) collectBatch(b batch.Batch) (out batch.Batch, kept int) {
	if p.keepsWhole(b) {
		return b, -1
	}
	out, kept, err := p.filter.Apply(b, func(r *batch.Record) bool { return p.gc.Needed.has(r.Offset) }, -1)
	if err != nil || kept == int(b.Count()) {
		return b, -1 // unreadable records stay for a later repair
	}
	return out, kept
}
