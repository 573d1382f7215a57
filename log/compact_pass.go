package log

import (
	"context"
	"errors"
	"math"
	"slices"

	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/storage/batch"
	"github.com/runnelmq/runnel/internal/storage/vfs"
)

// pass is one pass of a log's compaction, or one GC run.
type pass struct {
	plan
	l     *Log
	ctx   context.Context
	c     Compaction
	gc    *GC // nil in a compaction
	done  *Compacted
	start int64 // log start offset
	keys  *keyMap
	end   int64 // records from here on stay; in a compaction, keys below are in the map
	// superseded holds the offsets from plan.from on whose keys have a later record below end.
	superseded offsetSet
	// firstUnread is the offset at which the first segment begins that had a read error but no known damage, or plan.from if that is
	// higher. The next pass starts there again, because the segment's tombstones must not be removed before the records that they
	// delete.
	firstUnread int64
	failed      map[*segment]bool // could not be read in this pass
	// firstSkipped is the first offset at which the pass had to keep records that it could not read. A tombstone may
	// delete one of them, so later tombstones stay. The stored cleaner point stops here, and the next Open tries again.
	firstSkipped int64
	// tombstonesEnd is the offset after the last expired tombstone that the current group loses; 0: it loses none.
	tombstonesEnd int64
	// repeatable holds the last offsets of batches that producers may retry.
	repeatable map[int64]struct{}
	aborted    abortedSet // the aborted transactions
	// markerEpochs holds, by producer id, the epochs that are recorded only in a marker. Expired producers are left out.
	markerEpochs map[int64]int16
	// needsMarker holds the producers whose current transaction has kept a batch, as of the last finished group.
	needsMarker map[int64]bool

	filter       batch.Filter
	plain        []byte
	decompressor batch.Decompressor
	// The key hashes and offsets of the batch that is being mapped.
	hashes  []keyHash
	offsets []int64
	touched int64 // keeps the compiler from dropping the prefetch
}

func (p *pass) run() error {
	aborted, err := p.l.Aborted(nil, p.segments[0].base, p.to)
	if err != nil {
		return err
	}
	p.aborted.fill(aborted)
	if err := p.mapKeys(); err != nil {
		return err
	}
	p.findRepeatable()
	if err := p.rewrite(); err != nil {
		return err
	}
	to := min(p.end, p.firstUnread)
	if err := p.l.o.Checkpoints.SetCleaned(min(to, p.firstSkipped)); err != nil {
		return err
	}
	p.l.cleaned.Store(to)
	p.done.To, p.done.More = to, p.end < p.to && to > p.from
	return nil
}

// segmentError is an error of one source segment. It does not end the pass.
type segmentError struct {
	s   *segment
	err error
}

func (d *segmentError) Error() string { return d.err.Error() }
func (d *segmentError) Unwrap() error { return d.err }

// permanent reports whether another read of the source is expected to fail too.
func (d *segmentError) permanent() bool { return errors.Is(d.err, kafka.ErrCorrupt) }

// readSegment calls fn with the batches of a segment in order. It fails unless valid batches cover all of the segment's offsets. If
// dropsUnread reports true for a batch, fn gets only the batch's header.
func (p *pass) readSegment(s *segment, fn func(b batch.Batch) error) error {
	if !s.acquire() {
		return errMoved
	}
	defer s.unref()
	f, err := s.open()
	if err == nil {
		err = p.readBatches(s, f, fn)
	} else if !vfs.IsTooManyOpen(err) {
		err = &segmentError{s, err}
	}
	if err != nil && p.l.moved(s) {
		return errMoved
	}
	if errors.Is(err, vfs.ErrFault) {
		err = &segmentError{s, err}
	}
	return err
}

func (p *pass) readBatches(s *segment, f vfs.File, fn func(b batch.Batch) error) (err error) {
	defer vfs.Catch(vfs.Arm(), f, &err)
	w := walker{f: f, limit: s.written.Load()}
	due := s.base
	for pos := int64(0); pos < w.limit; {
		b, err := p.batchAt(&w, pos, due)
		if isDamage(err) {
			return &segmentError{s, p.l.corrupt(s, due, s.next, pos, err)}
		}
		if err != nil {
			return &segmentError{s, err}
		}
		paced := len(b)
		if p.gc != nil {
			paced = 0 // GC has to read as fast as producers write
		}
		if err := fn(b); err != nil {
			return err
		}
		pos += int64(b.Size())
		due = b.LastOffset() + 1
		if err := p.throttle(paced); err != nil { // last, since the pages of b may leave the memory meanwhile
			return err
		}
	}
	if due != s.next {
		return &segmentError{s, p.l.corrupt(s, due, s.next, w.limit, errMissing)}
	}
	return nil
}

func (p *pass) batchAt(w *walker, pos, due int64) (batch.Batch, error) {
	if p.gc != nil {
		if header, _, err := w.header(pos); err == nil && p.dropsUnread(header) {
			return header, checkOffsetAndEpoch(header, due, p.l.o.Epoch)
		}
	}
	return w.wholeAt(pos, due, p.l.o.Epoch)
}

// throttle limits the rate of the pass, and ends it if its context is done or the log is closed.
func (p *pass) throttle(n int) error {
	if p.ctx.Err() != nil {
		return kafka.ContextError(p.ctx)
	}
	if err := p.l.usable(); err != nil {
		return err
	}
	if p.c.Pace != nil && n > 0 {
		return p.c.Pace(n)
	}
	return nil
}

var errFull = errors.New("key map is full")

// mapKeys records the last offset of every key from p.from on, until the map is full. Keys in damaged ranges are not
// mapped.
func (p *pass) mapKeys() error {
	p.end = min(p.to, p.from+min(max(p.c.MapBytes, keySlotsMin*keySlotSize)/4*8, maxMappedOffsets))
	p.keys = newKeyMap(p.from, p.end-p.from, p.c.MapBytes)
	p.superseded = offsetSet{from: p.from}
	for _, s := range p.segments {
		if s.next <= p.from {
			continue
		}
		err := p.readSegment(s, p.mapBatch)
		if errors.Is(err, errFull) {
			return nil
		}
		if errors.Is(err, errMoved) && !p.l.closing.Load() {
			continue // deleted meanwhile
		}
		if err := p.noteDamage(err); err != nil {
			return err
		}
	}
	return nil
}

func (p *pass) mapBatch(b batch.Batch) error {
	if b.LastOffset() < p.from || b.Control() || p.aborted.has(b) {
		return nil
	}
	if b.LastOffset() >= p.end {
		if b.BaseOffset() > p.from {
			p.end = b.BaseOffset()
			return errFull
		}
		p.end = b.LastOffset() + 1 // at least one batch, or no pass would get past it
	}
	plain, err := p.decompressor.Decompress(b, &p.plain, MaxDecompressed)
	if err != nil {
		return nil // unreadable records stay
	}
	p.hashes, p.offsets = p.hashes[:0], p.offsets[:0]
	it := plain.Iter()
	var r batch.Record
	for it.Next(&r) {
		if r.Key != nil && r.Offset >= p.from {
			p.hashes, p.offsets = append(p.hashes, p.keys.hash(r.Key)), append(p.offsets, r.Offset)
		}
	}
	if it.Err() != nil {
		return nil // a batch that is partly unreadable stays too
	}
	p.touched += p.keys.prefetch(p.hashes)
	for i, h := range p.hashes {
		before, ok := p.keys.put(h, p.offsets[i])
		for !ok {
			if b.BaseOffset() > p.from {
				p.end = b.BaseOffset()
				return errFull
			}
			p.keys.maxSlots *= 2
			before, ok = p.keys.put(h, p.offsets[i])
		}
		if before >= 0 {
			p.superseded.add(before)
		}
	}
	return nil
}

// noteDamage keeps damage from ending the pass, and reports it if it is new.
func (p *pass) noteDamage(err error) error {
	var d *segmentError
	if !errors.As(err, &d) {
		return err
	}
	if d.permanent() || d.s.reported {
		d.s.damaged = true
	} else {
		if p.failed == nil {
			p.failed = map[*segment]bool{}
		}
		p.failed[d.s] = true
		p.firstUnread = min(p.firstUnread, max(d.s.base, p.from))
	}
	if !d.s.reported {
		d.s.reported = true
		p.done.Damaged = append(p.done.Damaged, d.err)
	}
	return nil
}

// skips reports whether the pass leaves a segment unchanged.
func (p *pass) skips(s *segment) bool { return s.damaged || p.failed[s] }

// metUnreadable reports whether the pass has left records alone because it could not read them.
func (p *pass) metUnreadable() bool {
	return p.firstSkipped < math.MaxInt64 || slices.ContainsFunc(p.l.segments.Load().sealed(), p.skips)
}

// deleted reports whether a segment has been removed from the log.
func (p *pass) deleted(s *segment) bool { return !p.l.segments.Load().has(s) }

// findRepeatable fills p.repeatable with the batches that producers may retry, and p.markerEpochs with the epochs of the producers that
// have no such batch.
func (p *pass) findRepeatable() {
	p.repeatable, p.markerEpochs = map[int64]struct{}{}, map[int64]int16{}
	p.l.mu.Lock()
	defer p.l.mu.Unlock()
	for _, pr := range p.l.mu.producers {
		if p.l.producerExpired(pr, p.c.Now) {
			continue
		}
		if pr.n == 0 {
			p.markerEpochs[pr.id] = pr.epoch
		}
		for i := retainedBatches - pr.n; i < retainedBatches; i++ {
			p.repeatable[pr.batches[i].lastOffset] = struct{}{}
		}
	}
}

// mayBeRepeated reports whether b's producer may retry it. A retry is recognized by its sequence, so the header must
// stay.
func (p *pass) mayBeRepeated(b batch.Batch) bool {
	_, yes := p.repeatable[b.LastOffset()]
	return yes && b.ProducerID() >= 0
}

// rewrite replaces the segments that have keys below p.end, in groups that fit one segment. Damaged segments are
// neither merged nor changed.
func (p *pass) rewrite() error {
	for i := 0; i < len(p.segments) && p.segments[i].base < p.end; {
		if s := p.segments[i]; p.skips(s) || p.deleted(s) {
			if p.skips(s) {
				p.firstSkipped = min(p.firstSkipped, s.base)
			}
			i++
			continue
		}
		group := p.group(i)
		err := p.rewriteGroup(group)
		if errors.Is(err, errMoved) && !p.l.closing.Load() {
			continue // some were deleted meanwhile: retry without them
		}
		if _, ok := errors.AsType[*segmentError](err); ok {
			_ = p.noteDamage(err) // it is marked now: retry without it
			continue
		}
		if err != nil {
			return err
		}
		i += len(group)
	}
	return nil
}

// group returns the segments from index i on that are to be merged into one. Their number is bounded, because all of their files are
// open during the merge.
func (p *pass) group(i int) []*segment {
	set := p.l.settings.Load()
	first := p.segments[i]
	size := first.sealedSize.Load()
	n := i + 1
	span := newTimeSpan()
	if !p.fitsSpan(&span, first) {
		return p.segments[i:n]
	}
	for most := p.l.o.Files.share(); n < len(p.segments) && n-i < most; n++ {
		s := p.segments[n]
		size += s.sealedSize.Load()
		if p.skips(s) || p.deleted(s) || s.base >= p.end || size > set.SegmentBytes || s.next-first.base > math.MaxInt32 ||
			s.base != p.segments[n-1].next || !p.fitsSpan(&span, s) {
			break
		}
	}
	return p.segments[i:n]
}

// timeSpan holds the timestamps of a group's oldest and newest records, in ms.
type timeSpan struct{ oldest, newest int64 }

func newTimeSpan() timeSpan { return timeSpan{oldest: math.MaxInt64, newest: math.MinInt64} }

// fitsSpan adds a segment to a span, and reports whether that is still within Compaction.MergeSpan.
func (p *pass) fitsSpan(span *timeSpan, s *segment) bool {
	if p.c.MergeSpan <= 0 || p.skips(s) {
		return true
	}
	oldest := p.l.firstTimestamp(max(s.base, p.start), s.next)
	if oldest < 0 { // compaction has emptied it
		return true
	}
	newest, isKnown := p.l.expiryTime(s, p.c.Now)
	if !isKnown || !isPlausible(oldest, p.c.Now) { // it expires by the time of its file, which a merge would renew
		return false
	}
	span.oldest = min(span.oldest, max(oldest, p.l.lastAppend(s, p.c.Now)))
	span.newest = max(span.newest, newest)
	return span.newest-span.oldest <= p.c.MergeSpan.Milliseconds()
}

// keep reports whether a record stays.
func (p *pass) keep(b batch.Batch, r *batch.Record) bool {
	if r.Offset >= p.end {
		return true
	}
	if r.Key == nil || r.Offset < p.start {
		return false
	}
	if r.Offset >= p.from {
		if p.superseded.has(r.Offset) {
			return false
		}
	} else if p.keys.get(p.keys.hash(r.Key)) >= 0 {
		return false
	}
	if r.Value != nil || !p.hasExpired(b, r.Offset) {
		return true
	}
	p.tombstonesEnd = r.Offset + 1
	return false
}

// hasExpired reports whether the tombstone at an offset in b may be removed.
func (p *pass) hasExpired(b batch.Batch, offset int64) bool {
	horizon, ok := b.DeleteHorizon()
	if p.c.UnreadRetention > 0 && offset >= p.c.Unread {
		horizon += (p.c.UnreadRetention - p.c.DeleteRetention).Milliseconds()
	}
	return ok && horizon <= p.c.Now && offset < p.firstSkipped
}

// horizon is the delete horizon in ms that the pass gives to tombstones and markers.
func (p *pass) horizon() int64 { return p.c.Now + p.c.DeleteRetention.Milliseconds() }

// filterBatch returns the surviving part of a data batch. kept is -1 if the batch is unchanged.
func (p *pass) filterBatch(b batch.Batch) (out batch.Batch, kept int, err error) {
	if b.BaseOffset() >= p.end {
		return b, -1, nil
	}
	if p.gc != nil {
		out, kept = p.collectBatch(b)
		return out, kept, nil
	}
	tombstones, aborted := false, p.aborted.has(b)
	var keyless int64
	keep := func(r *batch.Record) bool {
		if aborted || !p.keep(b, r) {
			if r.Key == nil && !aborted && r.Offset >= p.start {
				keyless++
			}
			return false
		}
		tombstones = tombstones || (r.Value == nil && r.Offset < p.end)
		return true
	}
	out, kept, err = p.filter.Apply(b, keep, -1)
	if _, dated := b.DeleteHorizon(); err == nil && tombstones && !dated {
		keyless = 0
		out, kept, err = p.filter.Apply(b, keep, p.horizon())
	}
	if err != nil {
		p.firstSkipped = min(p.firstSkipped, b.BaseOffset())
		return b, -1, nil // unreadable records stay for a later repair
	}
	p.done.Records += int64(b.Count())
	p.done.Kept += int64(kept)
	p.done.Keyless += keyless
	if len(out) == len(b) && &out[0] == &b[0] {
		kept = -1
	}
	return out, kept, nil
}
