package log

import (
	"context"
	"errors"
	"math"
	"time"

	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/storage/batch"
	"github.com/runnelmq/runnel/internal/storage/vfs"
)

// Compaction holds the parameters of Compact.
type Compaction struct {
	Now             int64         // wall clock in ms
	DeleteRetention time.Duration // how long a tombstone is kept after the first pass that met it (delete.retention.ms)
	// UnreadRetention, if positive, takes the place of DeleteRetention for the tombstones from offset Unread on, which a reader has yet
	// to pass. It must not be shorter.
	UnreadRetention time.Duration
	Unread          int64
	// RemovesTombstones, if not nil, is called before expired tombstones are removed, with the offset of the last. Its error ends the pass.
	RemovesTombstones func(last int64) error
	MinLag            time.Duration // segments with a record that is younger are left alone (min.compaction.lag.ms)
	// MergeSpan, if positive, prevents merging segments whose timestamps differ by more than this. A merge would delay retention, which
	// uses the newest timestamp of a segment.
	MergeSpan time.Duration
	// EvenIfClean runs the pass even if there is no new segment to compact, to remove the tombstones that have expired since the last
	// pass.
	EvenIfClean bool
	// MapBytes is the memory for the key map, at 16 bytes a key. A bitmap of offsets takes another quarter of MapBytes.
	MapBytes int64
	// Pace is called for every n bytes that have been read or written. It may wait; its error ends the pass.
	Pace func(n int) error
	// Ready is called before records are removed, while the segment list is locked. Its error ends the pass.
	Ready func() error
}

// Compacted is the result of a compaction pass.
type Compacted struct {
	From, To      int64 // the offsets whose keys were mapped
	Read, Written int64 // bytes
	Records, Kept int64 // in the segments that were rewritten
	Keyless       int64 // of those records, the ones that were removed because they have no key
	Segments      int   // that were replaced
	Damaged       []error
	Unreadable    bool // some records stay because they cannot be read; Damaged lists only newly found damage
	More          bool // the key map was full: another pass would find more to do
}

// Uncompacted measures the work for the next pass.
type Uncompacted struct {
	Clean, Dirty int64 // bytes of segments that are compacted, and of those that could be
	// Oldest is the timestamp in ms of the first dirty batch, -1 if none or unknown. If that timestamp lies far in the future, Oldest
	// is the segment's greatest timestamp if plausible, and otherwise its modification time.
	Oldest int64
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
			if d.Oldest >= 0 && !isPlausible(d.Oldest, now) {
				d.Oldest, _ = l.greatestTime(s, now)
			}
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

// plan selects the segments for a pass. It stops at the first one that is active, is too young, or has an open
// transaction.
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

// Compact runs one compaction pass. It maps each key in the uncompacted segments to its last offset, until the map is
// full. Then it rewrites all segments up to there without the superseded records. Records keep their offsets and order.
// An empty batch without a producer covers the offsets of removed batches, so a segment has no gaps between batches.
// Tombstones stay for DeleteRetention or UnreadRetention. Batches that a producer may retry stay for ProducerExpiry, empty if necessary.
// A marker stays for DeleteRetention after the last batch of its transaction has gone.
//
// The active segment is never touched. A damaged segment is left unchanged and reported once. Reads, appends and
// retention run concurrently with a pass; passes of one log are serialized. After an error the log is unchanged, or is
// as a shorter pass would have left it.
func (l *Log) Compact(ctx context.Context, c Compaction) (done Compacted, err error) {
	l.compactMu.Lock()
	defer l.compactMu.Unlock()
	c.MapBytes = min(c.MapBytes, maxMapBytes)
	p := l.plan(c.Now, c.MinLag)
	done = Compacted{From: p.from, To: p.from}
	hasWork := p.to > p.from || (c.EvenIfClean && len(p.segments) > 0)
	if err := l.usable(); err != nil || !hasWork {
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
		needsMarker:  map[int64]bool{},
		filter:       batch.Filter{Limit: MaxDecompressed},
	}
	err = pass.run()
	done.Unreadable = pass.metUnreadable()
	if errors.Is(err, errMoved) {
		err = l.closedErr()
	}
	return done, l.wrapDiskFull(errors.Join(err, l.removeReplaced()))
}

// removeReplaced removes the leftover files of the segments that the pass replaced.
func (l *Log) removeReplaced() error {
	l.segmentsMu.Lock()
	defer l.segmentsMu.Unlock()
	if l.usable() != nil {
		return nil
	}
	return l.removeOrphans()
}
