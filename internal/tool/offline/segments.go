package offline

import (
	"cmp"
	"errors"
	"fmt"
	"math"
	"slices"

	"github.com/runnelmq/runnel/internal/storage/batch"
	"github.com/runnelmq/runnel/internal/storage/meta"
	"github.com/runnelmq/runnel/log"
)

var errZeros = errors.New("zeros in place of batches")

// scanSegments turns the segment files into pieces.
func (p *partition) scanSegments() error {
	segments, err := p.chooseSegments()
	if err != nil {
		return err
	}
	p.end = p.LogStart
	if len(segments) == 0 {
		return nil
	}
	if !p.trusted {
		p.LogStart = max(p.LogStart, segments[0].base)
	}
	p.end = min(p.LogStart, segments[0].base)

	for i, f := range segments {
		if f.base < p.end {
			p.addDamage(f.path, 0, "an earlier segment holds its first offset", actionSetAside)
			p.donors = append(p.donors, &donor{file: f})
			continue
		}
		if f.base <= p.LogStart && f.base > p.end { // retention has removed only some of the earlier segments
			p.pieces = nil
			p.end = f.base
			p.badEnd = nil
		}

		p.skipTo(f.base)
		p.activeBase = f.base
		sc := &segmentScan{partition: p, segment: f, nextBase: -1}
		if i+1 < len(segments) {
			sc.nextBase = segments[i+1].base
		}
		if err := withFile(p.survey.FS, f.path, sc.run); err != nil {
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
			p.donors = append(p.donors, &donor{file: f})
			if f.base >= p.LogStart && segments.find(f.base, extLog) == nil {
				p.addDamage(f.path, 0, "no segment is there that it was made of", actionSetAside)
			}
			continue
		}

		// A .swap replaces the segments that it covers if it is whole, and a segment follows it.
		end := f.base
		whole := true
		if err := p.survey.scanFile(f, func(s log.Span) error {
			end = s.To
			whole = whole && s.Err == nil && p.epochFits(s.Batch)
			return nil
		}); err != nil {
			return nil, err
		}
		if !whole || end <= f.base || p.files.find(end, extLog) == nil {
			p.addDamage(f.path, 0, "the result of a compaction is incomplete or damaged", actionSetAside)
			p.donors = append(p.donors, &donor{file: f})
			continue
		}
		segments = slices.DeleteFunc(segments, func(old *file) bool { return old.base >= f.base && old.base < end })
		segments = append(segments, f)
		slices.SortFunc(segments, func(a, b *file) int { return cmp.Compare(a.base, b.base) })
	}
	return segments, nil
}

// scanFile calls fn with each span of a file in the format of a segment.
func (s *survey) scanFile(f *file, fn func(log.Span) error) error {
	return withFile(s.FS, f.path, func(r *reader) error {
		return log.ScanFile(r, f.base, spanEnd(f.base), false, func(span log.Span) error {
			return cmp.Or(s.ctx.Err(), fn(span))
		})
	})
}

// A segmentScan reads one segment.
type segmentScan struct {
	partition *partition
	segment   *file
	nextBase  int64 // base of the next segment; -1 for the last
	reader    *reader
	hints     *indexCheck
	damaged   bool // the indexes cannot be compared with it
}

// run adds the segment's pieces to the partition. If the segment is intact, it then checks the indexes.
func (scan *segmentScan) run(r *reader) (err error) {
	scan.reader = r
	if scan.hints, err = scan.partition.newIndexCheck(scan.segment); err != nil {
		return err
	}
	if err := log.ScanFile(r, scan.segment.base, spanEnd(scan.segment.base), false, scan.onSpan); err != nil {
		return err
	}

	p := scan.partition
	sealed := scan.nextBase >= 0
	complete := p.end == scan.nextBase || (!sealed && p.end >= p.durable)
	if complete && !scan.damaged && p.end > p.LogStart {
		scan.hints.finish(sealed)
	}
	return nil
}

// onSpan takes the segment's next span. It returns errOutdated for a batch that a current store would know of.
func (scan *segmentScan) onSpan(span log.Span) error {
	p := scan.partition
	p.survey.Progress(span.Size)
	if err := p.survey.ctx.Err(); err != nil {
		return err
	}
	if span.Err != nil {
		return scan.onInvalid(span)
	}

	b := span.Batch
	if err := p.checkRecords(b); err != nil {
		scan.damaged = true
		p.addPiece(piece{from: span.From, to: span.To, segment: scan.segment, hole: scan.finding(span, err)})
		return nil
	}

	// Outside a transaction, a Kafka client may use a producer id that this store has not issued.
	unissued := b.Transactional() && b.ProducerID() >= p.survey.engine.NextProducerID
	afterCleanEnd := !p.Dirty && span.To > p.RecoveryPoint
	if p.trusted && (afterCleanEnd || unissued) {
		return errOutdated
	}

	scan.hints.add(b, span.Pos)
	p.countBatch(b)
	if !p.epochFits(b) && !scan.followerHasEpoch(span) {
		span.Err = fmt.Errorf("wrong leader epoch %d", b.LeaderEpoch())
		scan.addRestored(span, slices.Clone(b))
		return nil
	}

	p.lastEpoch = b.LeaderEpoch()
	if p.isFutureEpoch(p.lastEpoch) {
		return errOutdated
	}
	p.survey.maxEpoch = max(p.survey.maxEpoch, p.lastEpoch)
	p.addPiece(piece{
		from: span.From, to: span.To, segment: scan.segment, source: scan.segment, pos: span.Pos, size: span.Size,
	})
	return nil
}

// checkRecords returns an error if the records of b cannot be decoded.
func (p *partition) checkRecords(b batch.Batch) error { return p.survey.eachRecord(b, nil) }

// countBatch notes what later steps need to know of a valid batch.
func (p *partition) countBatch(b batch.Batch) {
	id := b.ProducerID()
	p.bytes += int64(len(b))
	if id < math.MaxInt64/2 { // no engine gets further
		p.survey.maxProducer = max(p.survey.maxProducer, id)
	}
	if !b.Control() {
		p.records += int64(b.Count())
		if b.Transactional() {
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

// isFutureEpoch reports whether a trusted store says that no engine has had this leader epoch yet.
func (p *partition) isFutureEpoch(epoch int32) bool {
	return p.trusted && epoch > p.survey.engine.Incarnation
}

// epochFits checks a batch's leader epoch, which no checksum covers.
func (p *partition) epochFits(b batch.Batch) bool {
	epoch := b.LeaderEpoch()
	if epoch < 0 || epoch > maxLeaderEpoch || p.isFutureEpoch(epoch) {
		return false
	}
	want, known := p.epochAt(b.BaseOffset())
	if !known {
		return epoch >= p.lastEpoch || b.Empty()
	}
	before, _ := p.epochAt(b.BaseOffset() - 1)
	continues := epoch == p.lastEpoch && before == want // the store may have lost an epoch
	return epoch == want || b.Empty() || continues
}

// followerHasEpoch reports whether the next batch has the same leader epoch. Damage would not change both alike.
func (scan *segmentScan) followerHasEpoch(span log.Span) bool {
	epoch := span.Batch.LeaderEpoch()
	if begins, known := scan.partition.epochAt(span.To); known && begins == epoch {
		return false
	}
	header, err := scan.reader.read(span.Pos+span.Size, batch.HeaderSize)
	if err != nil || len(header) != batch.HeaderSize {
		return false
	}
	next := batch.Batch(header)
	return next.BaseOffset() == span.To && next.LeaderEpoch() == epoch && epoch >= 0 && epoch <= maxLeaderEpoch
}

// finding describes a span that recovery does not accept. It is no damage if a crash can have left it.
func (scan *segmentScan) finding(span log.Span, reason error) *Finding {
	f := &Finding{Damage: true, File: scan.segment.path, Pos: span.Pos, Problem: reason.Error()}
	if scan.reader.failed != nil {
		f.Problem = "the disk cannot read it: " + scan.reader.failed.Error()
	} else if scan.partition.torn || scan.mayBeTorn(span) {
		scan.partition.torn = true
		f.Damage = false
		f.Problem = "a crash has torn the log here; the next open moves the rest to the quarantine"
	}
	return f
}

// mayBeTorn reports whether a crash explains span. A kill tears only the last batch. A power cut loses whole sectors.
func (scan *segmentScan) mayBeTorn(span log.Span) bool {
	p := scan.partition
	if !p.Dirty || scan.nextBase >= 0 || span.From < p.durable || span.Size == 0 || span.Batch != nil {
		return false
	}
	header, _ := scan.reader.read(span.Pos, batch.HeaderSize)
	if len(header) == batch.HeaderSize && batch.Batch(header).BaseOffset() > span.From {
		return false // zeros can only lower an offset
	}
	mayHaveLostPower := func() bool { return p.cacheID == "" || p.cacheID != p.survey.FS.CacheID(p.dir) }
	return span.To < 0 || mayHaveLostPower()
}

// onInvalid takes a span that is no batch: reserved space, a batch that can be restored, a hole, or a damaged end.
func (scan *segmentScan) onInvalid(span log.Span) error {
	p := scan.partition
	if zeros, err := scan.reader.isReserved(span); err != nil || zeros {
		sealedDurably := scan.nextBase >= 0 && scan.nextBase <= p.RecoveryPoint
		if sealedDurably || span.From < p.durable {
			p.badEnd = scan.finding(span, errZeros)
		}
		return err
	}

	scan.damaged = true
	if err := scan.reader.checkLegacy(span.Pos); err != nil {
		return err
	}

	b, err := scan.restore(span)
	if err != nil {
		return err
	}
	if b != nil {
		p.countBatch(b)
		scan.addRestored(span, b)
		if n := int64(len(b)); n < span.Size {
			rest := log.Span{Pos: span.Pos + n, Size: span.Size - n, From: p.end, To: span.To, Err: span.Err}
			return scan.onInvalid(rest)
		}
		return nil
	}

	switch f := scan.finding(span, span.Err); {
	case span.To >= 0:
		if !f.Damage {
			f.Action = "give up these offsets, and keep the batches after them"
		}
		p.addPiece(piece{from: span.From, to: span.To, segment: scan.segment, hole: f})
	case f.Damage:
		p.badEnd = f
	default:
		p.findings = append(p.findings, *f)
	}
	return nil
}

// restore returns the batch at the start of invalid bytes if its checksum proves what it was, and otherwise nil.
func (scan *segmentScan) restore(span log.Span) (batch.Batch, error) {
	header, err := scan.reader.read(span.Pos, batch.HeaderSize)
	if err != nil || span.Size < batch.HeaderSize {
		return nil, err
	}

	sizes := []int64{span.Size}
	if span.To < 0 { // no later batch confirms the offsets, so the header or the known end must
		end := span.From + int64(batch.Batch(header).LastOffsetDelta()) + 1
		if batch.Batch(header).BaseOffset() != span.From && end != scan.nextBase && end != scan.partition.durable {
			return nil, nil
		}
		possible := batch.PossibleSizes(header)
		sizes = append(possible[:], span.Size)
	}

	for _, size := range sizes {
		if size > min(span.Size, log.MaxDecompressed) {
			continue
		}
		data, err := scan.reader.read(span.Pos, size)
		if err != nil {
			return nil, err
		}
		b, ok := batch.RestoreHeader(data, span.From)
		if !ok {
			b, ok = batch.RestoreMarker(data, span.From)
		}
		fits := ok && (span.To < 0 || b.LastOffset()+1 == span.To)
		if fits && scan.partition.checkRecords(b) == nil {
			return b, nil
		}
	}
	return nil, nil
}

// addRestored gives a batch its offset and leader epoch back, and adds it as a piece in memory.
func (scan *segmentScan) addRestored(span log.Span, b batch.Batch) {
	p := scan.partition
	epoch, _ := p.epochAt(span.From)
	b.SetOffset(span.From, max(epoch, p.lastEpoch))
	f := scan.finding(span, span.Err)
	f.From = span.From
	f.To = b.LastOffset() + 1
	f.Action = "restore the batch, which its checksum confirms"
	p.findings = append(p.findings, *f)
	p.addPiece(piece{from: f.From, to: f.To, segment: scan.segment, batch: b})
}
