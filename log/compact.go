package log

import (
	"context"
	"errors"
	"math"
	"time"

	"github.com/runnelmq/runnel/internal/batch"
	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/vfs"
)

// Compaction says how Compact works.
type Compaction struct {
	Now             int64         // wall clock in ms
	DeleteRetention time.Duration // how long a tombstone is kept after the first pass that met it (delete.retention.ms)
	MinLag          time.Duration // segments with a record that is younger are left alone (min.compaction.lag.ms)
	// memory for the last offset of each key, 24 bytes a key; and a quarter more for a bit of each offset
	MapBytes int64
	// Pace is called for every n bytes that have been read or written. It may wait; its error ends the pass.
	Pace func(n int) error
	// Ready is called before records are removed, while the segment list is locked. Its error ends the pass.
	Ready func() error
}

// Compacted says what a pass has done.
type Compacted struct {
	From, To      int64 // the offsets whose keys were looked at
	Read, Written int64 // bytes
	Records, Kept int64 // in the segments that were rewritten
	Segments      int   // that were replaced
	Damaged       []error
	More          bool // the key map was full: another pass would find more to do
}

// Uncompacted measures the work for the next pass.
type Uncompacted struct {
	Clean, Dirty int64 // bytes of segments that are compacted, and of those that could be
	Oldest       int64 // timestamp in ms of the first dirty batch, -1 if none or unknown
}

// Uncompacted measures what a pass would have to do.
func (l *Log) Uncompacted(now int64, minLag time.Duration) Uncompacted {
	p := l.plan(now, minLag)
	d := Uncompacted{Oldest: -1}
	for _, s := range p.segments {
		if s.next <= p.from {
			d.Clean += s.sealedSize.Load()
			continue
		}
		if d.Dirty == 0 {
			d.Oldest = l.firstTimestamp(max(p.from, s.base), s.next)
		}
		d.Dirty += s.sealedSize.Load()
	}
	return d
}

// firstTimestamp is the timestamp of the first batch in [from, to) that has one, -1 if none or unknown.
func (l *Log) firstTimestamp(from, to int64) int64 {
	c := l.NewCursor(from)
	defer c.Close()
	for {
		b, err := c.Next(to)
		if b == nil || err != nil {
			return kafka.NoTimestamp
		}
		if t, err := timestampOf(c.File(), b); t >= 0 || err != nil {
			return t
		}
	}
}

func timestampOf(f vfs.File, b batch.Batch) (t int64, err error) {
	defer vfs.Catch(vfs.Arm(), f, &err)
	return b.MaxTimestamp(), nil
}

// plan is the work of one pass: the segments that may be rewritten, oldest first, and the first dirty offset.
type plan struct {
	segments []*segment
	from, to int64
}

// plan leaves out the active segment, and everything from the first segment on that is too young, or in which a
// transaction is undecided.
func (l *Log) plan(now int64, minLag time.Duration) plan {
	p := plan{from: max(l.cleaned.Load(), l.start.Load())}
	p.to = p.from
	stable := l.LastStableOffset()
	for _, s := range l.segments.Load().sealed() {
		if s.next > stable {
			break
		}
		if minLag > 0 && s.next > p.from {
			if t, ok := l.greatestTime(s, now); !ok || t > now-minLag.Milliseconds() {
				break
			}
		}
		p.segments = append(p.segments, s)
		p.to = max(p.to, s.next)
	}
	return p
}

// maxMapBytes caps MapBytes, so that sizes cannot overflow.
const maxMapBytes = 1 << 36

// Compact makes one pass: it remembers the last offset of each key in the segments that were not compacted before, as
// far as the map has room, and rewrites all segments up to there without the records that have a successor. Records
// keep their offsets and their order. Where whole batches go, an empty one without a producer takes their offsets, so
// that each batch in a segment follows the one before it exactly. Tombstones stay for DeleteRetention. Batches that a
// producer may repeat stay, if need be empty, for ProducerExpiry.
//
// The active segment is never touched. A segment that is damaged is left as it is, and reported the first time.
// Readers, appends and retention go on beside it. Passes of one log take turns. An error leaves everything as it was,
// or as a shorter pass would have.
func (l *Log) Compact(ctx context.Context, c Compaction) (done Compacted, err error) {
	l.compactMu.Lock()
	defer l.compactMu.Unlock()
	c.MapBytes = min(c.MapBytes, maxMapBytes)
	p := l.plan(c.Now, c.MinLag)
	done = Compacted{From: p.from, To: p.from}
	if err := l.usable(); err != nil || p.to <= p.from {
		return done, err
	}
	if l.hasMarkers.Load() { // markers must be durable before the pass acts on them
		if err := l.WaitDurable(ctx, l.end.Load()); err != nil {
			return done, err
		}
	}
	pass := &pass{
		l: l, ctx: ctx, c: c, plan: p, done: &done, start: l.start.Load(), firstUnread: math.MaxInt64,
		firstSkipped: math.MaxInt64,
		filter:       batch.Filter{Limit: MaxDecompressed},
	}
	err = pass.run()
	if errors.Is(err, errMoved) {
		err = l.closedErr()
	}
	return done, l.wrapDiskFull(errors.Join(err, l.removeReplaced()))
}

// removeReplaced removes what the pass has left of the segments that it has replaced.
func (l *Log) removeReplaced() error {
	l.segmentsMu.Lock()
	defer l.segmentsMu.Unlock()
	if l.usable() != nil {
		return nil
	}
	return l.removeOrphans()
}
