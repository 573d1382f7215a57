package offline

import (
	"cmp"
	"errors"
	"fmt"
	"math"
	"slices"

	"github.com/runnelmq/runnel/internal/batch"
	"github.com/runnelmq/runnel/internal/meta"
	"github.com/runnelmq/runnel/log"
)

var errZeros = errors.New("zeros in place of batches")

// scanSegments turns the segment files into pieces.
func (p *partition) scanSegments() error {
	segments, err := p.chooseSegments()
	if err != nil {
		return err
	}
	if p.end = p.LogStart; len(segments) == 0 {
		return nil
	}
	if !p.trusted {
		p.LogStart = max(p.LogStart, segments[0].base)
	}
	p.end = min(p.LogStart, segments[0].base)
	for i, f := range segments {
		if f.base < p.end {
			p.damage(f.path, 0, "an earlier segment holds its first offset", actionSetAside)
			p.donors = append(p.donors, &donor{file: f})
			continue
		}
		if f.base <= p.LogStart && f.base > p.end { // retention has removed only some of the earlier segments
			p.pieces, p.end, p.badEnd = nil, f.base, nil
		}
		p.skipTo(f.base)
		p.active = f.base
		sc := &segmentScan{p: p, f: f, next: -1}
		if i+1 < len(segments) {
			sc.next = segments[i+1].base
		}
		if err := withFile(p.s.FS, f.path, sc.run); err != nil {
			return err
		}
	}
	return nil
}

// chooseSegments returns the files that make up the log, as recovery would after it has finished a compaction.
func (p *partition) chooseSegments() (segments logFiles, err error) {
	if segments, err = p.placeSegments(); err != nil {
		return nil, err
	}
	for _, f := range p.files.with(extSwap, extCleaned) {
		if f.ext == extCleaned {
			if p.donors = append(p.donors, &donor{file: f}); f.base >= p.LogStart && segments.find(f.base, extLog) == nil {
				p.damage(f.path, 0, "no segment is there that it was made of", actionSetAside)
			}
			continue
		}
		end, whole := f.base, true
		if err := p.s.scan(f, func(s log.Span) error {
			end, whole = s.To, whole && s.Err == nil && p.epochFits(s.Batch)
			return nil
		}); err != nil {
			return nil, err
		}
		if !whole || end <= f.base || p.files.find(end, extLog) == nil {
			p.damage(f.path, 0, "the result of a compaction is incomplete or damaged", actionSetAside)
			p.donors = append(p.donors, &donor{file: f})
			continue
		}
		segments = append(slices.DeleteFunc(segments, func(o *file) bool { return o.base >= f.base && o.base < end }), f)
		slices.SortFunc(segments, func(a, b *file) int { return cmp.Compare(a.base, b.base) })
	}
	return segments, nil
}

func (s *survey) scan(f *file, fn func(log.Span) error) error {
	return withFile(s.FS, f.path, func(r *reader) error {
		return log.ScanFile(r, f.base, spanEnd(f.base), false, func(sp log.Span) error {
			return cmp.Or(s.ctx.Err(), fn(sp))
		})
	})
}

// A segmentScan reads one segment.
type segmentScan struct {
	p     *partition
	f     *file
	next  int64 // base of the next segment; -1 for the last
	r     *reader
	hints *indexCheck
	bad   bool // the indexes cannot be compared with it
}

func (sc *segmentScan) run(r *reader) (err error) {
	sc.r = r
	if sc.hints, err = sc.p.newIndexCheck(sc.f); err != nil {
		return err
	}
	if err := log.ScanFile(r, sc.f.base, spanEnd(sc.f.base), false, sc.span); err != nil {
		return err
	}
	p := sc.p
	if complete := p.end == sc.next || sc.next < 0 && p.end >= p.durable; complete && !sc.bad && p.end > p.LogStart {
		sc.hints.finish(sc.next >= 0)
	}
	return nil
}

func (sc *segmentScan) span(s log.Span) error {
	p := sc.p
	p.s.Progress(s.Size)
	if err := p.s.ctx.Err(); err != nil {
		return err
	}
	if s.Err != nil {
		return sc.invalid(s)
	}
	b := s.Batch
	if err := p.s.each(b, nil); err != nil {
		sc.bad = true
		p.add(piece{from: s.From, to: s.To, segment: sc.f, hole: sc.finding(s, err)})
		return nil
	}
	// Outside a transaction, a Kafka client may use a producer id that this store has not issued.
	unissued := b.Transactional() && b.ProducerID() >= p.s.engine.NextProducerID
	if p.trusted && (!p.Dirty && s.To > p.RecoveryPoint || unissued) {
		return errOutdated
	}
	sc.hints.add(b, s.Pos)
	p.count(b)
	if !p.epochFits(b) && !sc.followerHasEpoch(s) {
		s.Err = fmt.Errorf("wrong leader epoch %d", b.LeaderEpoch())
		sc.addRestored(s, slices.Clone(b))
		return nil
	}
	if p.epoch = b.LeaderEpoch(); p.trusted && p.epoch > p.s.engine.Incarnation {
		return errOutdated
	}
	p.s.maxEpoch = max(p.s.maxEpoch, p.epoch)
	p.add(piece{from: s.From, to: s.To, segment: sc.f, source: sc.f, pos: s.Pos, size: s.Size})
	return nil
}

// count notes what later steps need to know of a valid batch.
func (p *partition) count(b batch.Batch) {
	id := b.ProducerID()
	p.bytes += int64(len(b))
	if id < math.MaxInt64/2 { // no engine gets further
		p.s.maxProducer = max(p.s.maxProducer, id)
	}
	if !b.Control() {
		if p.records += int64(b.Count()); b.Transactional() {
			p.txnEpochs[id] = b.ProducerEpoch()
		}
		return
	}
	epoch, open := p.txnEpochs[id]
	if m, err := b.Marker(); err == nil && open {
		p.lastMarkers[id] = meta.TxnEnd{ProducerID: id, Epoch: epoch, MarkerEpoch: b.ProducerEpoch(), Commit: m.Commit}
		delete(p.txnEpochs, id)
	}
}

// maxLeaderEpoch is above the leader epoch of any real engine.
const maxLeaderEpoch = math.MaxInt32 / 2

// epochAt returns the leader epoch that the store has for an offset.
func (p *partition) epochAt(offset int64) (epoch int32, known bool) {
	for _, e := range slices.Backward(p.epochs) {
		if e.Start <= offset {
			return e.Epoch, true
		}
	}
	return 0, false
}

// epochFits checks a batch's leader epoch, which no checksum covers.
func (p *partition) epochFits(b batch.Batch) bool {
	epoch := b.LeaderEpoch()
	if epoch < 0 || epoch > maxLeaderEpoch || p.trusted && epoch > p.s.engine.Incarnation {
		return false
	}
	want, known := p.epochAt(b.BaseOffset())
	if !known {
		return epoch >= p.epoch || b.Empty()
	}
	before, _ := p.epochAt(b.BaseOffset() - 1)
	return epoch == want || b.Empty() || epoch == p.epoch && before == want // the store may have lost an epoch
}

// followerHasEpoch reports whether the next batch has the same leader epoch. Damage would not change both alike.
func (sc *segmentScan) followerHasEpoch(s log.Span) bool {
	epoch := s.Batch.LeaderEpoch()
	if begins, known := sc.p.epochAt(s.To); known && begins == epoch {
		return false
	}
	h, err := sc.r.read(s.Pos+s.Size, batch.HeaderSize)
	return err == nil && len(h) == batch.HeaderSize && batch.Batch(h).BaseOffset() == s.To &&
		batch.Batch(h).LeaderEpoch() == epoch && epoch >= 0 && epoch <= maxLeaderEpoch
}

// finding describes a span that recovery does not accept. It is no damage if a crash can have left it.
func (sc *segmentScan) finding(s log.Span, reason error) *Finding {
	f := &Finding{Damage: true, File: sc.f.path, Pos: s.Pos, Problem: reason.Error()}
	if sc.r.failed != nil {
		f.Problem = "the disk cannot read it: " + sc.r.failed.Error()
	} else if sc.p.torn || sc.mayBeTorn(s) {
		sc.p.torn, f.Damage = true, false
		f.Problem = "a crash has torn the log here; the next open moves the rest to the quarantine"
	}
	return f
}

// mayBeTorn reports whether a crash explains s. A kill tears only the last batch. A power cut loses whole sectors.
func (sc *segmentScan) mayBeTorn(s log.Span) bool {
	p := sc.p
	if !p.Dirty || sc.next >= 0 || s.From < p.durable || s.Size == 0 || s.Batch != nil {
		return false
	}
	if h, _ := sc.r.read(s.Pos, batch.HeaderSize); len(h) == batch.HeaderSize && batch.Batch(h).BaseOffset() > s.From {
		return false // zeros can only lower an offset
	}
	return s.To < 0 || p.cacheID == "" || p.cacheID != p.s.FS.CacheID(p.dir)
}

func (sc *segmentScan) invalid(s log.Span) error {
	p := sc.p
	if zeros, err := sc.r.reserved(s); err != nil || zeros {
		if sc.next >= 0 && sc.next <= p.RecoveryPoint || s.From < p.durable {
			p.badEnd = sc.finding(s, errZeros)
		}
		return err
	}
	sc.bad = true
	if err := sc.r.checkLegacy(s.Pos); err != nil {
		return err
	}
	b, err := sc.restore(s)
	if err != nil {
		return err
	}
	if b != nil {
		p.count(b)
		sc.addRestored(s, b)
		if n := int64(len(b)); n < s.Size {
			return sc.invalid(log.Span{Pos: s.Pos + n, Size: s.Size - n, From: p.end, To: s.To, Err: s.Err})
		}
		return nil
	}
	switch f := sc.finding(s, s.Err); {
	case s.To >= 0:
		if !f.Damage {
			f.Action = "give up these offsets, and keep the batches after them"
		}
		p.add(piece{from: s.From, to: s.To, segment: sc.f, hole: f})
	case f.Damage:
		p.badEnd = f
	default:
		p.findings = append(p.findings, *f)
	}
	return nil
}

// restore returns the batch at the start of invalid bytes if its checksum proves what it was, and otherwise nil.
func (sc *segmentScan) restore(s log.Span) (batch.Batch, error) {
	h, err := sc.r.read(s.Pos, batch.HeaderSize)
	if err != nil || s.Size < batch.HeaderSize {
		return nil, err
	}
	sizes := []int64{s.Size}
	if s.To < 0 { // no later batch confirms the offsets, so the header or the known end must
		end := s.From + int64(batch.Batch(h).LastOffsetDelta()) + 1
		if batch.Batch(h).BaseOffset() != s.From && end != sc.next && end != sc.p.durable {
			return nil, nil
		}
		possible := batch.PossibleSizes(h)
		sizes = append(possible[:], s.Size)
	}
	for _, size := range sizes {
		if size > min(s.Size, log.MaxDecompressed) {
			continue
		}
		data, err := sc.r.read(s.Pos, size)
		if err != nil {
			return nil, err
		}
		b, ok := batch.RestoreHeader(data, s.From)
		if !ok {
			b, ok = batch.RestoreMarker(data, s.From)
		}
		if ok && (s.To < 0 || b.LastOffset()+1 == s.To) && sc.p.s.each(b, nil) == nil {
			return b, nil
		}
	}
	return nil, nil
}

func (sc *segmentScan) addRestored(s log.Span, b batch.Batch) {
	p := sc.p
	epoch, _ := p.epochAt(s.From)
	b.SetOffset(s.From, max(epoch, p.epoch))
	f := sc.finding(s, s.Err)
	f.From, f.To, f.Action = s.From, b.LastOffset()+1, "restore the batch, which its checksum confirms"
	p.findings = append(p.findings, *f)
	p.add(piece{from: f.From, to: f.To, segment: sc.f, batch: b})
}
