package offline

import (
	"errors"
	"hash/crc32"
	"maps"
	"math"
	"path"
	"slices"

	"github.com/runnelmq/runnel/index"
	"github.com/runnelmq/runnel/internal/batch"
	"github.com/runnelmq/runnel/internal/broker"
	"github.com/runnelmq/runnel/log"
)

// Indexes and snapshots are derived from the segments, and are not always synced. So one that is missing or torn is
// only worth a note. One with wrong content is damage.

const actionDerive = "derive it again from the log"

var (
	errRefuted = errors.New("the log does not confirm this entry")
	errShort   = errors.New("entries are missing")
)

// badHint reports a derived file with this content; nil if the file is missing.
func (p *partition) badHint(base int64, ext string, data []byte, pos int64, reason error) {
	f := Finding{File: path.Join(p.dir, offsetName(base, ext)), Pos: pos, Action: actionDerive}
	torn := reason == errShort || broker.LooksTorn(data)
	switch {
	case p.files.find(base, ext) == nil:
		f.Problem = "missing; the engine does without it"
	case torn && p.s.crashed():
		f.Problem = "incomplete, as a crash can leave it; the engine does without it"
	default:
		f.Damage, f.Problem = true, reason.Error()
	}
	p.findings = append(p.findings, f)
}

func (p *partition) readHint(base int64, ext string) ([]byte, error) {
	if f := p.files.find(base, ext); f != nil {
		return readFile(p.s.FS, f.path)
	}
	return nil, nil
}

// An indexCheck compares a segment's offset and time index with its batches.
type indexCheck struct {
	p        *partition
	f        *file
	raw      [2][]byte
	errs     [2]error
	offsets  *index.Offsets
	times    *index.Times
	i, j     int // entries of offsets and times that are confirmed
	greatest index.TimeEntry
	// positions of the last indexed batch and of the last batch
	indexed, last int64
}

func (p *partition) newIndexCheck(f *file) (c *indexCheck, err error) {
	c = &indexCheck{p: p, f: f, greatest: index.TimeEntry{Timestamp: -1, Offset: f.base}, last: -1}
	for i, ext := range []string{extIndex, extTimeIndex} {
		if c.raw[i], err = p.readHint(f.base, ext); err != nil {
			return nil, err
		}
	}
	if c.offsets, c.errs[0] = index.LoadOffsets(f.base, c.raw[0]); c.errs[0] != nil {
		c.offsets = index.NewOffsets(f.base)
	}
	if c.times, c.errs[1] = index.LoadTimes(f.base, c.raw[1]); c.errs[1] != nil {
		c.times = index.NewTimes(f.base)
	}
	return c, nil
}

func (c *indexCheck) add(b batch.Batch, pos int64) {
	if c.last = pos; b.MaxTimestamp() > c.greatest.Timestamp {
		c.greatest = index.TimeEntry{Timestamp: b.MaxTimestamp(), Offset: b.LastOffset()}
	}
	if c.i < c.offsets.Len() && c.offsets.At(c.i) == (index.OffsetEntry{Offset: b.LastOffset(), Pos: int32(pos)}) {
		c.i, c.indexed = c.i+1, pos
	}
	if c.j < c.times.Len() && c.times.At(c.j) == c.greatest {
		c.j++
	}
}

// finish reports on the indexes of an intact segment.
func (c *indexCheck) finish(sealed bool) {
	p, base := c.p, c.f.base
	if c.f.ext == extSwap || c.last < 0 || !sealed && !p.trusted {
		return // they describe another file, or a repair replaces them
	}
	if !sealed && p.Dirty { // recovery keeps only the entries below the recovery point, and does not check them all
		wrong := func(ext string, pos int) {
			p.findings = append(p.findings, Finding{
				File: p.files.find(base, ext).path, Pos: int64(pos), Problem: errRefuted.Error(), Action: actionDerive,
			})
		}
		if c.i < c.offsets.Len() && c.offsets.At(c.i).Offset < p.RecoveryPoint {
			wrong(extIndex, c.i*index.OffsetEntrySize)
		}
		if c.j < c.times.Len() && c.times.At(c.j).Offset < p.RecoveryPoint {
			wrong(extTimeIndex, c.j*index.TimeEntrySize)
		}
		return
	}
	switch at := int64(c.i) * index.OffsetEntrySize; {
	case c.errs[0] != nil:
		p.badHint(base, extIndex, c.raw[0], 0, c.errs[0])
	case c.i < c.offsets.Len():
		p.badHint(base, extIndex, c.raw[0], at, errRefuted)
	case at < int64(len(c.raw[0])) || p.files.find(base, extIndex) == nil:
		p.badHint(base, extIndex, c.raw[0], at, errShort)
	case c.last-c.indexed > max(p.config.IndexInterval, 0):
		p.note(p.files.find(base, extIndex).path, at, "fewer entries than index.interval.bytes asks for")
	}
	last, _ := c.times.Last()
	switch at := int64(c.j) * index.TimeEntrySize; {
	case c.errs[1] != nil:
		p.badHint(base, extTimeIndex, c.raw[1], 0, c.errs[1])
	case c.j < c.times.Len():
		p.badHint(base, extTimeIndex, c.raw[1], at, errRefuted)
	case last.Timestamp < c.greatest.Timestamp || p.files.find(base, extTimeIndex) == nil:
		p.badHint(base, extTimeIndex, c.raw[1], at, errShort)
	}
}

// checkSnapshots also collects what the snapshots prove: how far the log was durable, and the latest aborts.
func (p *partition) checkSnapshots() error {
	for _, f := range p.files.with(extSnapshot) {
		data, err := readFile(p.s.FS, f.path)
		if err != nil {
			return err
		}
		snap, err := log.DecodeSnapshot(data)
		switch {
		case err != nil:
			p.badHint(f.base, f.ext, data, 0, err)
		case !p.owns(snap) || snap.Offset != f.base:
			p.damage(f.path, 0, "the snapshot is that of another partition or offset", actionSetAside)
		default:
			p.durable, p.abortsUpTo = max(p.durable, f.base), f.base
			p.addAborts(snap.Aborted)
			p.snapshots = append(p.snapshots, snap)
		}
	}
	if end := p.RecoveryPoint; p.trusted && !p.Dirty && end > p.LogStart && len(p.files) > 0 &&
		p.files.find(end, extSnapshot) == nil {
		p.badHint(end, extSnapshot, nil, 0, nil)
	}
	return nil
}

func (p *partition) addAborts(x *index.Aborted) {
	for i := 0; x != nil && i < x.Len(); i++ {
		p.aborts[x.At(i).ProducerID] = append(p.aborts[x.At(i).ProducerID], x.At(i))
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
			p.note(f.path, 0, "an index without a segment; the engine removes it")
		}
	}
	slices.Sort(bases)
	if p.active <= p.RecoveryPoint {
		p.abortsUpTo = max(p.abortsUpTo, p.active)
	}
	segments := p.files.with(extLog)
	for _, base := range slices.Compact(bases) {
		data, err := p.readHint(base, extTxnIndex)
		if err != nil {
			return err
		}
		want, known := p.txnIndexes[base]
		x, err := index.LoadAborted(base, data)
		if known && err == nil && x.Len() == int(want.Entries) &&
			crc32.Checksum(data, crc32.MakeTable(crc32.Castagnoli)) == want.CRC {
			p.addAborts(x)
			continue
		}
		if base == p.active && !known {
			continue // the snapshot has its entries
		}
		lost := log.Range{From: base, To: math.MaxInt64}
		if i := slices.IndexFunc(segments, func(f *file) bool { return f.base > base }); i >= 0 {
			lost.To = segments[i].base
		}
		p.abortsLost = append(p.abortsLost, lost)
		switch {
		case base >= p.active || segments.find(base, extLog) == nil || lost.To <= p.LogStart:
		case !known || len(p.files.with(extSwap, extCleaned)) > 0:
			p.note(path.Join(p.dir, offsetName(base, extTxnIndex)), 0,
				"the store does not confirm it; the engine derives it again")
		default:
			p.badHint(base, extTxnIndex, data, 0, errors.New("the checksum in the store does not match"))
		}
	}
	return nil
}
