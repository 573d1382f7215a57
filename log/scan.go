package log

import (
	"errors"
	"fmt"
	"math"

	"github.com/runnelmq/runnel/internal/base/sabotage"
	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/storage/batch"
	"github.com/runnelmq/runnel/internal/storage/vfs"
)

// scanner finds the end of a segment's batches. An invalid batch is one of three things:
//
//   - Damage, if no crash can have left it: it lies below the recovery point, or there is a later segment, or there are whole batches
//     after it in an intact page cache. It stays in place, and the log continues after it.
//   - Unsupported, if it is whole and readers would refuse it: after a gap, of a leader epoch above the engine's, or
//     of an old message format. A Kafka broker writes such files. The log is not opened, and no segment is changed.
//   - Otherwise a torn tail. The log ends there.
type scanner struct {
	l         *Log
	s         *segment
	w         walker
	pos, next int64   // position and expected offset of the next batch
	later     []int64 // bases of the segments after s
	dataEnd   int64   // the file holds only zeros from here on
	following bool    // a read-only log looks for new batches

	damage []*kafka.CorruptError // skipped after the recovery point
	tail   bool                  // bytes that are not known to be zeros follow the last batch
	sealed bool                  // the log continues in the next segment
}

func (l *Log) newScanner(s *segment, f vfs.File, pos, next int64, later []int64) *scanner {
	size := f.Size()
	return &scanner{l: l, s: s, w: walker{f: f, limit: size}, pos: pos, next: next, later: later, dataEnd: size}
}

// scan opens s for writing, reads its batches from the recovery point on and moves the log end after them. later are
// the bases of the segments after s, and snapshots the offsets of all producer snapshots.
func (l *Log) scan(s *segment, later, snapshots []int64) (*scanner, error) {
	l.pin(s)
	if err := Unshare(l.o.FS, s.name(suffixLog), math.MaxInt64); err != nil { // it may once have been sealed
		return nil, err
	}
	f, err := s.open()
	if err != nil {
		return nil, err
	}
	s.reserved = f.Size()
	var bound timeBound
	if len(later) == 0 {
		bound = l.readTimeBound(s, snapshots)
	}
	pos, next, err := l.scanStart(s, f, s.reserved, bound)
	if err != nil {
		return nil, err
	}
	sc := l.newScanner(s, f, pos, next, later)
	if l.o.Dirty && l.o.JournalledEnd == 0 { // otherwise the comparison with the journal has dropped the cache
		if err := sc.distrustCache(); err != nil {
			return nil, err
		}
	}
	sc.dataEnd = min(sc.dataEnd, vfs.DataEnd(f, sc.pos))
	err = sc.scanBatches()
	if err != nil && l.o.DurableEndKnown && sc.next >= l.o.RecoveryPoint {
		err = nil // these bytes were never durable
	}
	if err == nil {
		err = sc.scanEnd()
	}
	s.written.Store(sc.pos)
	l.end.Store(sc.next)
	return sc, err
}

// distrustCache drops the cached pages, so that the rest of the scan reads from the disk. After a failed sync, clean pages in the cache
// may differ from the disk. Pages below the recovery point have been synced, so if the cache is intact they are scanned first.
func (sc *scanner) distrustCache() error {
	if sc.l.o.CacheIntact {
		if err := sc.scanSynced(); err != nil {
			return err
		}
		sc.w.win = nil // it may be a copy that reaches further
	}
	return sc.w.f.DropCache(sc.pos)
}

// scanSynced indexes batches up to the recovery point. It stops early at anything but a valid batch with the expected offset.
func (sc *scanner) scanSynced() (err error) {
	defer vfs.Catch(vfs.Arm(), sc.w.f, &err)
	for sc.next < sc.l.o.RecoveryPoint {
		b, err := sc.w.wholeAt(sc.pos, sc.next, sc.l.o.Epoch)
		if err != nil {
			return nil // scanBatches judges it
		}
		sc.accept(b)
	}
	return nil
}

// accept indexes the next batch, which is valid, and advances past it.
func (sc *scanner) accept(b batch.Batch) {
	defer sc.l.o.pace(len(b)) // last, since the pages of b may leave the memory meanwhile
	sc.l.sketch.add(b, sc.s.maxTime.Timestamp)
	sc.s.indexBatch(b, sc.pos, sc.l.settings.Load().IndexInterval)
	sc.pos, sc.next = sc.pos+int64(len(b)), b.LastOffset()+1
}

// scanBatches advances past the last valid batch, and indexes all valid ones.
func (sc *scanner) scanBatches() (err error) {
	defer vfs.Catch(vfs.Arm(), sc.w.f, &err)
	o := &sc.l.o
	for more := true; more && err == nil && (o.TrustedEnd == nil || sc.next < *o.TrustedEnd); {
		b, bad := sc.w.whole(sc.pos)
		if sabotage.On(sabotage.IgnoreCRC) {
			if errors.Is(bad, batch.ErrCRC) {
				bad = nil
			}
		}
		whole := bad == nil
		if whole {
			bad = checkOffsetAndEpoch(b, sc.next, o.Epoch)
		}
		switch {
		case bad == nil:
			sc.accept(b)
		case !isDamage(bad):
			err = bad
		case sc.next < o.RecoveryPoint:
			more, err = sc.skipDurable()
		case whole && b.BaseOffset() >= sc.next: // a lost page leaves zeros, which can only lower the offset
			err = sc.skipMisplaced(b, bad)
		default:
			more, err = sc.skipBroken(bad)
		}
	}
	return err
}

// skipDurable skips damage below the recovery point, and reports whether it could. Readers report that damage.
func (sc *scanner) skipDurable() (bool, error) {
	rp := sc.l.o.RecoveryPoint
	at, base, err := sc.w.resync(sc.pos, sc.next+1, rp)
	if err != nil {
		return false, err
	}
	if base < 0 {
		// No valid batch follows up to the recovery point. The log still reaches that point if the damaged batch is the last one below
		// it. Otherwise the scan ends here, and load reports the lost end.
		n, err := sc.lastDurableSize()
		if err == nil && n == 0 && sc.l.o.CacheIntact { // the damage may reach across the recovery point
			return sc.skipBroken(errMissing)
		}
		if n == 0 {
			return false, err
		}
		at, base = sc.pos+n, rp
	}
	sc.pos, sc.next = at, base
	return true, nil
}

// lastDurableSize returns the size of the damaged batch if its header shows it to be the last one below the recovery point, and
// otherwise 0. It prefers a size that the checksum confirms to the length field: if the length is damaged, the rest of the batch would
// be mistaken for a tail.
func (sc *scanner) lastDurableSize() (int64, error) {
	left := sc.w.limit - sc.pos
	if left < batch.HeaderSize {
		return 0, nil
	}
	h, err := sc.w.bytes(sc.pos, batch.HeaderSize)
	if err != nil || sc.next+int64(batch.Batch(h).LastOffsetDelta())+1 != sc.l.o.RecoveryPoint {
		return 0, err
	}
	for _, size := range batch.PossibleSizes(h) {
		if size > left {
			continue
		}
		if p, err := sc.w.bytes(sc.pos, size); err == nil && batch.ChecksumMatches(p) {
			return size, nil
		}
	}
	if h, size, err := sc.w.header(sc.pos); err == nil && h.BaseOffset() == sc.next {
		return size, nil
	}
	return 0, nil
}

// skipMisplaced classifies an intact batch with a wrong offset or leader epoch. In a log that the engine was writing,
// it is damage if it is the only one, or if later batches are in sequence again. Otherwise the file was written that
// way.
func (sc *scanner) skipMisplaced(b batch.Batch, reason error) error {
	base, epoch := b.BaseOffset(), b.LeaderEpoch()
	at, next := sc.pos, sc.next
	for n := 1; sc.l.o.Dirty; n++ {
		at, next = at+int64(len(b)), next+int64(b.LastOffsetDelta())+1
		var err error
		if b, err = sc.w.whole(at); err != nil && !isDamage(err) {
			return err
		}
		if err != nil && n > 1 {
			// Several misplaced batches follow each other, and none after them is in sequence again. So the file was written that way.
			break
		}
		if err != nil || checkOffsetAndEpoch(b, next, sc.l.o.Epoch) == nil {
			sc.keepDamage(at, next, reason)
			return nil
		}
	}
	if base > sc.next {
		return sc.refuseGap(base)
	}
	return sc.refuse("the batch has leader epoch %d, and the engine's is %d: set the leader epoch of all batches to 0",
		epoch, sc.l.o.Epoch)
}

// skipBroken skips invalid bytes if they count as damage, and reports whether they do.
func (sc *scanner) skipBroken(reason error) (bool, error) {
	head, err := sc.w.bytes(sc.pos, max(min(batch.HeaderSize, sc.w.limit-sc.pos), 0))
	if err != nil {
		return false, err
	}
	unwritten := allZero(head)
	if n := batch.LegacySize(head); n > 0 && n <= sc.w.limit-sc.pos {
		if p, err := sc.w.bytes(sc.pos, n); err == nil && batch.IsLegacy(p) {
			return false, sc.refuse("the message has the format of Kafka before 0.11, and only record batches (v2) are read")
		}
	}
	if unwritten && sc.following {
		// These zeros are space that the writer has reserved and not yet used.
		return false, nil
	}
	// A power cut can lose one unsynced page and keep later ones. So later batches do not prove damage here, unless the segment was
	// synced when the log rolled.
	if sc.l.o.Dirty && !sc.l.o.CacheIntact {
		if rolled, err := sc.rolled(); !rolled {
			return false, err
		}
	}
	if unwritten {
		// If only zeros follow, they are reserved space, and the log ends normally.
		if more, err := nonZero(sc.w.f, sc.pos, sc.dataEnd); !more && err == nil {
			sc.dataEnd = sc.pos
			return false, nil
		}
	}
	// The bytes count as damage only if a valid batch follows. No offset in a segment is more than math.MaxInt32 after its base.
	at, base, err := sc.w.guardedResync(sc.pos, sc.next+1, sc.s.base+math.MaxInt32)
	if err != nil && unwritten {
		return false, nil // reserved space need not be readable
	}
	if err != nil || base < 0 {
		return false, err
	}
	if sc.l.o.ReadOnly { // a live writer may have finished the batch meanwhile
		sc.w.win = nil
		if _, err := sc.w.wholeAt(sc.pos, sc.next, sc.l.o.Epoch); !isDamage(err) {
			return true, err
		}
	}
	sc.keepDamage(at, base, reason)
	return true, nil
}

// keepDamage records the bytes up to position at as damage, and continues there with offset next.
func (sc *scanner) keepDamage(at, next int64, reason error) {
	sc.damage = append(sc.damage, sc.l.corrupt(sc.s, sc.next, next, sc.pos, reason))
	x := *sc.s.indexes.Load() // a copy: a read-only log has readers already
	x.holes = true
	sc.s.indexes.Store(&x)
	sc.pos, sc.next = at, next
}

// scanEnd classifies the bytes after the last batch, in this segment and in later ones.
func (sc *scanner) scanEnd() error {
	tail, err := nonZero(sc.w.f, sc.pos, sc.dataEnd)
	sc.tail = tail || err != nil // bytes that cannot be read are cut like any others
	// The log ends here if there is no later segment, or if the next one overlaps this one and so cannot continue it.
	if len(sc.later) == 0 || sc.later[0] < sc.next {
		return nil
	}
	if err != nil {
		return err
	}
	base := sc.later[0]
	// Normally the next segment begins where this one ends. If it does not and this end is below the recovery point, load reports
	// the loss.
	if sc.sealed = base == sc.next && !sc.tail; sc.sealed || sc.next < sc.l.o.RecoveryPoint {
		return nil
	}
	rolled, err := sc.rolled()
	copiedIn := !sc.l.o.Dirty && sc.next > sc.l.o.RecoveryPoint
	switch {
	case err != nil || (!rolled && !copiedIn):
		// Nothing shows that this segment was ever complete. So the log ends here, and the later segments go to the quarantine.
		return err
	case !sc.tail:
		return sc.refuseGap(base)
	case base == sc.next:
		return sc.refuse("bytes that are no batch follow the segment's last offset: truncate the file here")
	}
	// The segment was once complete, so its tail is damage, and stands for the offsets up to the next segment.
	sc.keepDamage(sc.w.limit, base, errMissing)
	sc.sealed = true
	return nil
}

// rolled reports whether a later segment holds records. If so, this one cannot be torn: a segment is synced before the
// next is created.
func (sc *scanner) rolled() (bool, error) {
	for _, base := range sc.later {
		if yes, err := sc.l.beginsWithBatch(base); yes || err != nil {
			return yes, err
		}
	}
	return false, nil
}

// beginsWithBatch reports whether the segment with this base begins with a valid batch that fits its file name.
func (l *Log) beginsWithBatch(base int64) (yes bool, err error) {
	f, err := l.o.FS.OpenRead(fileName(l.o.Dir, base, suffixLog))
	if err != nil {
		return false, err
	}
	defer func() { err = errors.Join(err, f.Close()) }()
	defer vfs.Catch(vfs.Arm(), f, &err)
	b, err := (&walker{f: f, limit: f.Size()}).whole(0)
	if isDamage(err) {
		return false, nil
	}
	return err == nil && b.BaseOffset() >= base, err
}

func (sc *scanner) refuseGap(to int64) error {
	return sc.refuse("there is a gap from offset %d to %d, as Kafka's compaction leaves it: fill gaps with empty batches",
		sc.next, to)
}

func (sc *scanner) refuse(format string, args ...any) error {
	reason := fmt.Errorf("%w: %s", kafka.ErrUnsupported, fmt.Sprintf(format, args...))
	return sc.l.corrupt(sc.s, sc.next, -1, sc.pos, reason)
}
