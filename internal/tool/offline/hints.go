package offline

import (
	"errors"
	"hash/crc32"
	"maps"
	"math"
	"path"
	"slices"

	"github.com/runnelmq/runnel/index"
	"github.com/runnelmq/runnel/internal/broker"
	"github.com/runnelmq/runnel/internal/storage/batch"
	"github.com/runnelmq/runnel/log"
)

// Indexes and snapshots are derived from the segments, and are not always synced. So a missing or torn file is only worth a note,
// while a file with wrong content is damage.

const actionDerive = "derive it again from the log"

var (
	errRefuted = errors.New("the log does not confirm this entry")
	errShort   = errors.New("entries are missing")
)

// badHint reports an index or snapshot that is missing or invalid. data is its content, and pos is where it goes wrong.
func (p *partition) badHint(base int64, ext string, data []byte, pos int64, reason error) {
	f := Finding{File: path.Join(p.dir, offsetName(base, ext)), Pos: pos, Action: actionDerive}
	torn := reason == errShort || broker.LooksTorn(data)
	switch {
	case p.files.find(base, ext) == nil:
		f.Problem = "missing; the engine does without it"
	case torn && p.survey.crashed():
		f.Problem = "incomplete, as a crash can leave it; the engine does without it"
	default:
		f.Damage = true
		f.Problem = reason.Error()
	}
	p.findings = append(p.findings, f)
}

// readHint returns the content of an index or snapshot; nil if it is missing.
func (p *partition) readHint(base int64, ext string) ([]byte, error) {
	if f := p.files.find(base, ext); f != nil {
		return readFile(p.survey.FS, f.path)
	}
	return nil, nil
}

// An indexCheck compares a segment's offset and time index with its batches.
type indexCheck struct {
	partition *partition
	segment   *file

	offsetData, timeData []byte // the content of the two files
	offsetErr, timeErr   error  // why one does not load; it then counts as empty
	offsets              *index.Offsets
	times                *index.Times

	// The numbers of entries that the batches so far have confirmed.
	confirmedOffsets int
	confirmedTimes   int

	greatest       index.TimeEntry // the greatest timestamp so far
	lastIndexedPos int64           // of the last batch that has an entry in the offset index
	lastPos        int64           // of the last batch; -1: there was none
}

// newIndexCheck loads the indexes of segment f.
func (p *partition) newIndexCheck(f *file) (c *indexCheck, err error) {
	c = &indexCheck{partition: p, segment: f, greatest: index.TimeEntry{Timestamp: -1, Offset: f.base}, lastPos: -1}
	if c.offsetData, err = p.readHint(f.base, extIndex); err != nil {
		return nil, err
	}
	if c.timeData, err = p.readHint(f.base, extTimeIndex); err != nil {
		return nil, err
	}

	if c.offsets, c.offsetErr = index.LoadOffsets(f.base, c.offsetData); c.offsetErr != nil {
		c.offsets = index.NewOffsets(f.base)
	}
	if c.times, c.timeErr = index.LoadTimes(f.base, c.timeData); c.timeErr != nil {
		c.times = index.NewTimes(f.base)
	}
	return c, nil
}

// add takes the segment's next batch. It confirms the next entry of each index if that describes the batch.
func (c *indexCheck) add(b batch.Batch, pos int64) {
	c.lastPos = pos
	if b.MaxTimestamp() > c.greatest.Timestamp {
		c.greatest = index.TimeEntry{Timestamp: b.MaxTimestamp(), Offset: b.LastOffset()}
	}

	entry := index.OffsetEntry{Offset: b.LastOffset(), Pos: int32(pos)}
	if c.offsetsLeft() && c.offsets.At(c.confirmedOffsets) == entry {
		c.confirmedOffsets++
		c.lastIndexedPos = pos
	}
	if c.timesLeft() && c.times.At(c.confirmedTimes) == c.greatest {
		c.confirmedTimes++
	}
}

// offsetsLeft and timesLeft report whether an index has entries that no batch has confirmed.
func (c *indexCheck) offsetsLeft() bool { return c.confirmedOffsets < c.offsets.Len() }
func (c *indexCheck) timesLeft() bool   { return c.confirmedTimes < c.times.Len() }

// finish reports on the indexes of an intact segment.
func (c *indexCheck) finish(sealed bool) {
	p, base := c.partition, c.segment.base
	if c.segment.ext == extSwap || c.lastPos < 0 || (!sealed && !p.trusted) {
		return // they describe another file, or a repair replaces them
	}

	if !sealed && p.Dirty { // recovery keeps only the entries below the recovery point, and does not check them all
		wrong := func(ext string, pos int) {
			p.findings = append(p.findings, Finding{
				File: p.files.find(base, ext).path, Pos: int64(pos), Problem: errRefuted.Error(), Action: actionDerive,
			})
		}
		if c.offsetsLeft() && c.offsets.At(c.confirmedOffsets).Offset < p.RecoveryPoint {
			wrong(extIndex, c.confirmedOffsets*index.OffsetEntrySize)
		}
		if c.timesLeft() && c.times.At(c.confirmedTimes).Offset < p.RecoveryPoint {
			wrong(extTimeIndex, c.confirmedTimes*index.TimeEntrySize)
		}
		return
	}

	at := int64(c.confirmedOffsets) * index.OffsetEntrySize
	switch {
	case c.offsetErr != nil:
		p.badHint(base, extIndex, c.offsetData, 0, c.offsetErr)
	case c.offsetsLeft():
		p.badHint(base, extIndex, c.offsetData, at, errRefuted)
	case at < int64(len(c.offsetData)) || p.files.find(base, extIndex) == nil:
		p.badHint(base, extIndex, c.offsetData, at, errShort)
	case c.lastPos-c.lastIndexedPos > max(p.config.IndexInterval, 0):
		p.addNote(p.files.find(base, extIndex).path, at, "fewer entries than index.interval.bytes asks for")
	}

	last, _ := c.times.Last()
	at = int64(c.confirmedTimes) * index.TimeEntrySize
	switch {
	case c.timeErr != nil:
		p.badHint(base, extTimeIndex, c.timeData, 0, c.timeErr)
	case c.timesLeft():
		p.badHint(base, extTimeIndex, c.timeData, at, errRefuted)
	case last.Timestamp < c.greatest.Timestamp || p.files.find(base, extTimeIndex) == nil:
		p.badHint(base, extTimeIndex, c.timeData, at, errShort)
	}
}

// checkSnapshots checks the producer snapshots, and collects what they prove: how far the log was durable, and the
// latest aborts.
func (p *partition) checkSnapshots() error {
	for _, f := range p.files.with(extSnapshot) {
		data, err := readFile(p.survey.FS, f.path)
		if err != nil {
			return err
		}
		snap, err := log.DecodeSnapshot(data)
		switch {
		case err != nil:
			p.badHint(f.base, f.ext, data, 0, err)
		case !p.owns(snap) || snap.Offset != f.base:
			p.addDamage(f.path, 0, "the snapshot is that of another partition or offset", actionSetAside)
		default:
			p.durable = max(p.durable, f.base)
			p.abortsUpTo = f.base
			p.addAborts(snap.Aborted)
			p.snapshots = append(p.snapshots, snap)
		}
	}

	// A log that was closed cleanly has a snapshot at its end.
	end := p.RecoveryPoint
	closedCleanly := p.trusted && !p.Dirty
	if closedCleanly && end > p.LogStart && len(p.files) > 0 && p.files.find(end, extSnapshot) == nil {
		p.badHint(end, extSnapshot, nil, 0, nil)
	}
	return nil
}

// addAborts adds the entries of a transaction index, which may be nil.
func (p *partition) addAborts(aborted *index.Aborted) {
	for i := 0; aborted != nil && i < aborted.Len(); i++ {
		txn := aborted.At(i)
		p.aborts[txn.ProducerID] = append(p.aborts[txn.ProducerID], txn)
	}
}

// checkTxnIndexes compares the transaction indexes with their checksums in the store, and collects their entries.
func (p *partition) checkTxnIndexes() error {
	if !p.trusted {
		p.abortsUpTo = 0
		return nil
	}

	bases := slices.Collect(maps.Keys(p.txnIndexes))
	for _, f := range p.files.with(extIndex, extTimeIndex, extTxnIndex) {
		if f.ext == extTxnIndex {
			bases = append(bases, f.base)
		}
		if p.files.find(f.base, extLog) == nil {
			p.addNote(f.path, 0, "an index without a segment; the engine removes it")
		}
	}
	slices.Sort(bases)
	if p.activeBase <= p.RecoveryPoint {
		p.abortsUpTo = max(p.abortsUpTo, p.activeBase)
	}

	segments := p.files.with(extLog)
	for _, base := range slices.Compact(bases) {
		data, err := p.readHint(base, extTxnIndex)
		if err != nil {
			return err
		}
		want, known := p.txnIndexes[base]
		aborted, err := index.LoadAborted(base, data)
		if known && err == nil && aborted.Len() == int(want.Entries) &&
			crc32.Checksum(data, crc32.MakeTable(crc32.Castagnoli)) == want.CRC {
			p.addAborts(aborted)
			continue
		}
		if base == p.activeBase && !known {
			continue // the snapshot has its entries
		}

		// The aborts of this segment are unknown.
		lost := log.Range{From: base, To: math.MaxInt64}
		if i := slices.IndexFunc(segments, func(f *file) bool { return f.base > base }); i >= 0 {
			lost.To = segments[i].base
		}
		p.abortsLost = append(p.abortsLost, lost)
		switch {
		case base >= p.activeBase || segments.find(base, extLog) == nil || lost.To <= p.LogStart:
			// No sealed segment with live records needs it.
		case !known || !log.TxnIndex(want).Known() || len(p.files.with(extSwap, extCleaned)) > 0:
			p.addNote(path.Join(p.dir, offsetName(base, extTxnIndex)), 0,
				"the store does not confirm it; the engine derives it again")
		default:
			p.badHint(base, extTxnIndex, data, 0, errors.New("the checksum in the store does not match"))
		}
	}
	return nil
}
