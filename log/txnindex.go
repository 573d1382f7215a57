package log

import (
	"errors"
	"hash/crc32"

	"github.com/runnelmq/runnel/index"
	"github.com/runnelmq/runnel/internal/storage/batch"
)

// TxnIndex is the checksum of a sealed segment's transaction index. The file has none of its own.
type TxnIndex struct {
	Entries int32
	CRC     uint32 // CRC-32C of the entries
}

// unknownTxnIndex is recorded in place of the checksum while a segment is being replaced, so that the checkpoints are right whichever
// of the two segments a crash leaves. The next Open derives the index from the log.
var unknownTxnIndex = TxnIndex{Entries: -1}

// Known reports whether t is a checksum, and not the note that the segment was about to be replaced.
func (t TxnIndex) Known() bool { return t != unknownTxnIndex }

func sumOf(x *index.Aborted) TxnIndex {
	if x == nil {
		return TxnIndex{}
	}
	return TxnIndex{int32(x.Len()), crc32.Checksum(x.AppendTo(nil, 0), castagnoli)}
}

// sealTxns computes the TxnIndex of a complete segment, and records it if the segment has markers. The recovery point
// passes the segment later.
func (l *Log) sealTxns(s *segment) error {
	t := sumOf(s.aborted.Load())
	if s.hasMarkers && !l.o.ReadOnly {
		if err := l.o.Checkpoints.SetTxnIndex(s.base, t, false); err != nil {
			return err
		}
	}
	s.txns.Store(&t)
	return nil
}

// Aborted appends the aborted transactions with records in [from, upTo) to dst and returns it. upTo must not exceed the
// last stable offset.
func (l *Log) Aborted(dst []index.AbortedTxn, from, upTo int64) ([]index.AbortedTxn, error) {
	if l.o.Outcomes != nil {
		return l.abortedReadOnly(dst, from, upTo)
	}
	return l.abortedByMarkers(dst, from, upTo)
}

func (l *Log) abortedByMarkers(dst []index.AbortedTxn, from, upTo int64) ([]index.AbortedTxn, error) {
	if !l.hasMarkers.Load() {
		return dst, nil
	}
	for {
		all, err := l.abortedIn(l.segments.Load(), dst, from, upTo)
		if !errors.Is(err, errMoved) {
			return all, err
		}
		if l.closing.Load() {
			return dst, l.closedErr()
		}
	}
}

// abortedIn appends to dst the aborted transactions that the segment list r has for [from, upTo). It returns errMoved if one of the
// segments was removed meanwhile.
func (l *Log) abortedIn(r *segmentList, dst []index.AbortedTxn, from, upTo int64) ([]index.AbortedTxn, error) {
	s := r.find(from)
	if s == nil {
		s = r.after(from)
	}
	for done := false; s != nil && !done; s = r.after(s.base) {
		x, err := l.abortedOf(s)
		if err != nil {
			return dst, err
		}
		if x != nil {
			dst, done = x.Collect(dst, from, upTo)
		}
		for _, base := range l.segmentsWithAborts {
			if done || base <= s.base || r.at(base) != nil || s.sealedSize.Load() < 0 || base >= s.next {
				continue
			}
			if x, err = l.abortedOfMissing(s, base); err != nil {
				return dst, err
			}
			if x != nil {
				dst, done = x.Collect(dst, from, upTo)
			}
		}
	}
	return dst, nil
}

// abortedOfMissing returns the transaction index of a missing segment after s, or nil if that segment was merged into
// s.
func (l *Log) abortedOfMissing(s *segment, base int64) (*index.Aborted, error) {
	if !s.acquire() {
		return nil, nil
	}
	defer s.unref()
	f, err := s.open()
	if err != nil {
		return nil, err
	}
	x, err := l.loadIndexes(s, f)
	if err != nil || !x.holes || l.Skipped(base, s.next) {
		return nil, err
	}
	b, err := readFile(l.o.FS, fileName(l.o.Dir, base, suffixTxnIndex))
	if err != nil {
		return nil, err
	}
	if a, err := index.LoadAborted(base, b); err == nil && sumOf(a) == l.o.TxnIndexes[base] {
		return a, nil
	}
	return nil, l.corrupt(s, base, s.next, s.written.Load(), errMissing)
}

// abortedOf returns a segment's transaction index, nil if it is empty.
func (l *Log) abortedOf(s *segment) (*index.Aborted, error) {
	x := s.aborted.Load()
	if t := s.txns.Load(); x != nil || s.sealedSize.Load() < 0 || (t != nil && t.Entries == 0) {
		return x, nil
	}
	if !s.acquire() {
		return nil, nil // it is removed and has no readers
	}
	defer s.unref()
	x, err := l.readAborted(s)
	if err != nil {
		if x, err = l.rebuildAborted(s, err); err != nil {
			return nil, err
		}
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if have := s.aborted.Load(); have != nil {
		return have, nil
	}
	t := sumOf(x)
	s.txns.Store(&t)
	if t.Entries > 0 {
		s.aborted.Store(x)
	}
	return x, nil
}

// readAborted reads the index's file.
func (l *Log) readAborted(s *segment) (*index.Aborted, error) {
	t := s.txns.Load()
	if t == nil {
		return nil, errRefuted
	}
	b, err := readFile(l.o.FS, s.name(suffixTxnIndex))
	if err != nil {
		return nil, err
	}
	x, err := index.LoadAborted(s.base, b)
	if err == nil && sumOf(x) != *t {
		err = errRefuted
	}
	return x, err
}

// rebuildAborted rebuilds a segment's transaction index by replaying the log from the newest snapshot before it.
func (l *Log) rebuildAborted(s *segment, reason error) (*index.Aborted, error) {
	ps, at, err := l.producersBefore(s)
	if err != nil {
		return nil, err
	}
	var open openTxns
	for _, p := range ps {
		if p.first >= 0 {
			open.add(p.first, p)
		}
	}
	x := index.NewAborted(s.base)
	track := func(p *producer, b batch.Batch, t txnChange) {
		switch {
		case t.began:
			open.add(t.first, p)
		case t.ended:
			open.remove(t.first)
			if at == s && !t.commit {
				x.Append(index.AbortedTxn{
					ProducerID: p.id, FirstOffset: t.first, LastOffset: b.BaseOffset(),
					LastStableOffset: min(open.firstOffset(), stableAfter(b)),
				})
			}
		}
	}
	for ; at != nil && at.base <= s.base; at = l.segments.Load().after(at.base) {
		if err := l.eachBatch(at, func(b batch.Batch) {
			p := ps[b.ProducerID()]
			track(p, b, p.abortIfMarkerLost(b))
			p, t := ps.update(p, b)
			track(p, b, t)
		}); err != nil {
			return nil, err
		}
	}
	if l.o.Events.IndexRebuilt != nil {
		l.o.Events.IndexRebuilt(l.o.TopicPartition, s.base, reason)
	}
	return x, l.saveAborted(s, x)
}

// saveAborted records an index that was rebuilt.
func (l *Log) saveAborted(s *segment, x *index.Aborted) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.mu.writesStopped || l.closing.Load() || l.o.ReadOnly {
		return nil
	}

	// The file comes first, so that no crash leaves the checksum beside an older one.
	sum := sumOf(x)
	err := writeFile(l.o.FS, s.name(suffixTxnIndex), x.AppendTo(nil, 0), true)
	if err == nil {
		err = l.o.FS.SyncDir(l.o.Dir)
	}
	if err != nil {
		sum = unknownTxnIndex // it is rebuilt again
	}
	return l.o.Checkpoints.SetTxnIndex(s.base, sum, false)
}

// producersBefore returns the producer state at the start of s or of an earlier segment, from which to replay up to s.
func (l *Log) producersBefore(s *segment) (producers, *segment, error) {
	r := l.segments.Load()
	at := s
	for {
		if ps, _, err := l.readSnapshot(at.base); ps != nil || err != nil {
			return ps, at, err
		}
		earlier := r.before(at.base, 1)
		if earlier == nil {
			return producers{}, at, nil
		}
		at = earlier
	}
}

// eachBatch calls fn with the valid batches of a segment.
func (l *Log) eachBatch(s *segment, fn func(b batch.Batch)) error {
	if !s.acquire() {
		return nil
	}
	defer s.unref()
	f, err := s.open()
	if err != nil {
		return err
	}
	return walkTxns(f, 0, s.base, s.written.Load(), fn)
}
