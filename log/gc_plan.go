package log

import (
	"math"
	"time"

	"github.com/runnelmq/runnel/internal/storage/batch"
)

// garbageEstimate is what a GC run has found in a sealed segment. While the number of needed offsets stays about the same, later GC
// runs reuse the estimate and do not read the file.
type garbageEstimate struct {
	at      time.Time // zero: the segment has not been read
	needed  int64     // offsets
	garbage int64     // bytes that a rewrite would free
	// lingering says that the segment may hold markers or producers' last batches. These become removable as time passes, not as
	// readers advance.
	lingering      bool
	oldest, newest int64 // timestamps in ms of the batches that stay; oldest > newest if there is none
}

const (
	// estimateLife is the age after which any change makes an estimate outdated. Records differ in size, so a few can matter.
	estimateLife = 24 * time.Hour
	// smallShare defines a tiny segment: one below 1/smallShare of a full segment is merged into any neighbour that is rewritten.
	smallShare = 1024
	// cheapBytes is the size up to which copying a segment costs about as much as the syncs of its swap. In a quiet log,
	// such a segment is rewritten for a single record.
	cheapBytes = 256 << 10
)

// outdated reports whether the segment has to be read again. needed is the number of its offsets that are needed now.
func (c garbageEstimate) outdated(needed int64) bool {
	if c.at.IsZero() || needed > c.needed || needed*4 < c.needed*3 {
		return true
	}
	return (c.lingering || needed < c.needed) && time.Since(c.at) >= estimateLife
}

// gcGroup is a run of adjacent segments that GC would merge into one.
type gcGroup struct {
	segments       []*segment
	size, garbage  int64 // bytes
	oldest, newest int64 // see garbageEstimate
	due            bool  // it is going to be rewritten
}

func (g gcGroup) live() int64 { return g.size - g.garbage }
func (g gcGroup) base() int64 { return g.segments[0].base }
func (g gcGroup) next() int64 { return g.segments[len(g.segments)-1].next }

// planGC returns the groups to rewrite, oldest first.
func (p *pass) planGC() ([]gcGroup, error) {
	var groups []gcGroup
	for _, s := range p.l.segments.Load().sealed() {
		// Readers that are moving will soon have finished the segment that they are in.
		if s.base >= p.end || (s.next > p.end && !p.gc.Quiet) {
			break
		}
		g, ok, err := p.groupOf(s)
		if err != nil {
			return nil, err
		}
		if !ok {
			continue
		}
		for len(groups) > 0 && p.worthMerging(groups[len(groups)-1], g) {
			g = merged(groups[len(groups)-1], g)
			groups = groups[:len(groups)-1]
		}
		groups = append(groups, g)
	}

	var due []gcGroup
	for _, g := range groups {
		if g.due {
			due = append(due, g)
		}
	}
	return due, nil
}

// groupOf returns the group of one segment. ok is false if the segment is to be left alone.
func (p *pass) groupOf(s *segment) (g gcGroup, ok bool, err error) {
	size := s.sealedSize.Load()
	needed := p.gc.Needed.Count(s.base, s.next)
	if p.skips(s) || (needed == s.next-s.base && size > p.l.settings.Load().SegmentBytes/2) {
		return g, false, nil
	}
	exact := p.gc.Quiet && (p.gc.Thorough || size <= cheapBytes)
	if s.garbage.outdated(needed) || (exact && needed != s.garbage.needed) {
		c, err := p.estimateGarbage(s, needed)
		if err != nil {
			return g, false, p.ignoreSegmentError(err)
		}
		s.garbage = c
	}
	c := s.garbage
	if c.oldest <= c.newest { // it keeps records, which expire no sooner than its last append
		last := p.l.lastAppend(s, p.gc.Now)
		c.oldest, c.newest = max(c.oldest, last), max(c.newest, last)
	}
	due := c.garbage*3 >= size || (exact && c.garbage > 0)
	return gcGroup{[]*segment{s}, size, c.garbage, c.oldest, c.newest, due}, true, nil
}

// worthMerging reports whether a and the later b should become one segment.
func (p *pass) worthMerging(a, b gcGroup) bool {
	full := p.l.settings.Load().SegmentBytes
	fits := a.next() == b.base() && a.live()+b.live() <= full && a.size+b.size <= math.MaxInt32 &&
		b.next()-a.base() <= math.MaxInt32 && len(a.segments)+len(b.segments) <= p.l.o.Files.share()
	oldest, newest := min(a.oldest, b.oldest), max(a.newest, b.newest)
	if span := p.gc.MergeSpan; !fits || (span > 0 && oldest < newest && newest-oldest > span.Milliseconds()) {
		return false
	}

	// A group that is not due is copied only if the merge makes its segment grow by half, which happens a few times at most, or if the
	// copy costs little compared with what the neighbour frees.
	joins := func(g, neighbour gcGroup) bool {
		return g.due || g.live() <= 2*neighbour.live()+neighbour.garbage/8+full/smallShare
	}
	return joins(a, b) && joins(b, a)
}

func merged(a, b gcGroup) gcGroup {
	return gcGroup{
		segments: append(a.segments, b.segments...), size: a.size + b.size, garbage: a.garbage + b.garbage,
		oldest: min(a.oldest, b.oldest), newest: max(a.newest, b.newest), due: true,
	}
}

// noteRewritten stores a garbage estimate in the segment that has replaced g, so that the next GC run need not read the segment.
func (p *pass) noteRewritten(g gcGroup) {
	if s := p.l.segments.Load().at(g.base()); s != nil {
		s.garbage = garbageEstimate{
			at: time.Now(), needed: p.gc.Needed.Count(s.base, s.next), lingering: true,
			oldest: g.oldest, newest: g.newest,
		}
	}
}

// estimateGarbage reads a segment and estimates how many bytes a rewrite would free. needed is the number of its offsets that are
// needed. The estimate may be too high by some markers.
func (p *pass) estimateGarbage(s *segment, needed int64) (garbageEstimate, error) {
	if p.repeatable == nil {
		p.findRepeatable()
	}
	c := garbageEstimate{at: time.Now(), needed: needed, oldest: math.MaxInt64, newest: math.MinInt64}
	needsMarker := map[int64]bool{} // by producer id
	inGap := false
	err := p.readSegment(s, func(b batch.Batch) error {
		live := p.liveBytes(b, needsMarker)
		onlyHeader := live == 0 && p.mayBeRepeated(b)
		c.lingering = c.lingering || onlyHeader || (live == 0 && b.Control())
		if t := b.MaxTimestamp(); live > 0 && t >= 0 {
			c.oldest = min(c.oldest, t)
			c.newest = max(c.newest, t)
		}

		gone := live == 0 && !onlyHeader
		if onlyHeader || (gone && !inGap) { // a gap takes a filler
			live = batch.HeaderSize
		}
		inGap = gone
		c.garbage += int64(b.Size()) - live
		return nil
	})
	return c, err
}

// liveBytes estimates how many bytes of a batch a rewrite would keep. A marker is kept if records of its transaction are.
func (p *pass) liveBytes(b batch.Batch, needsMarker map[int64]bool) int64 {
	id := b.ProducerID()
	if b.Control() {
		needed := needsMarker[id] || b.BaseOffset() >= p.end
		delete(needsMarker, id)
		if needed {
			return int64(b.Size())
		}
		return 0
	}

	live := int64(0)
	switch {
	case b.Empty() || p.gc.Needed.Count(b.BaseOffset(), b.LastOffset()+1) == 0:
	case p.keepsWhole(b):
		live = int64(b.Size())
	default:
		live = p.liveShare(b)
	}
	if live > 0 && b.Transactional() {
		needsMarker[id] = true
	}
	return live
}

// liveShare estimates how many bytes a rewrite would keep of a batch in which only some offsets are needed. It assumes that all records
// compress equally well.
func (p *pass) liveShare(b batch.Batch) int64 {
	plain, err := p.decompressor.Decompress(b, &p.plain, MaxDecompressed)
	if err != nil {
		return int64(len(b)) // unreadable records stay
	}
	var r batch.Record
	var kept int64
	it := plain.Iter()
	for at := it.Pos(); it.Next(&r); at = it.Pos() {
		if p.gc.Needed.has(r.Offset) {
			kept += int64(it.Pos() - at)
		}
	}
	switch {
	case it.Err() != nil:
		return int64(len(b))
	case kept == 0:
		return 0
	}
	return batch.HeaderSize + kept*int64(len(b)-batch.HeaderSize)/int64(len(plain)-batch.HeaderSize)
}
