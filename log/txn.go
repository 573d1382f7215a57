package log

import (
	"fmt"

	"github.com/runnelmq/runnel/index"
	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/storage/batch"
)

// txnChange is the effect of a batch on its producer's transaction.
type txnChange struct {
	began  bool  // the batch begins a transaction
	marker bool  // the batch is a marker
	ended  bool  // the marker ends an open transaction
	commit bool  // the marker is a commit
	first  int64 // offset of the transaction
}

// applyTxn applies a transactional batch or a marker to the producer's transaction.
func (p *producer) applyTxn(b batch.Batch) txnChange {
	if !b.Control() {
		if p.first >= 0 {
			return txnChange{}
		}
		p.first = b.BaseOffset()
		return txnChange{began: true, first: p.first}
	}
	m, err := b.Marker()
	if err != nil {
		return txnChange{} // a control record of another kind
	}
	t := txnChange{marker: true, ended: p.first >= 0, commit: m.Commit, first: p.first}
	p.coordinator = max(p.coordinator, m.CoordinatorEpoch)
	p.first = -1
	return t
}

// stableAfter is the highest possible last stable offset once b has ended a transaction. If b is not a marker, it
// begins the next one.
func stableAfter(b batch.Batch) int64 {
	if b.Control() {
		return b.BaseOffset() + 1
	}
	return b.BaseOffset()
}

// abortIfMarkerLost ends the producer's open transaction if b, a batch that is being replayed, belongs to a later transaction. In that
// case the marker was lost to damage, and the next marker must not commit the old transaction. The old transaction counts as aborted at
// b's base offset. p may be nil.
func (p *producer) abortIfMarkerLost(b batch.Batch) (t txnChange) {
	if p == nil || p.first < 0 {
		return t
	}
	if isOfLaterTxn(b, p.epoch) {
		t, p.first = txnChange{marker: true, ended: true, first: p.first}, -1
	}
	return t
}

// isOfLaterTxn reports whether the epoch of b shows that its producer has left the transaction of the given epoch. A transaction's
// own marker raises the epoch by at most one.
func isOfLaterTxn(b batch.Batch, epoch int16) bool {
	ahead := int(b.ProducerEpoch()) - int(epoch)
	return ahead > 1 || (ahead == 1 && !b.Control())
}

// addOpenTxn records an open transaction. mu is held.
func (l *Log) addOpenTxn(p *producer) {
	l.mu.open.add(p.first, p)
	l.firstUnstable.Store(l.mu.open.firstOffset())
}

// trackTxn updates the open transactions before a batch is published. An abort goes into the index of s, unless s is
// nil. mu is held.
func (l *Log) trackTxn(s *segment, p *producer, b batch.Batch, t txnChange) {
	switch {
	case t.began:
		l.addOpenTxn(p) // before the end moves: see LastStableOffset
		return
	case !t.marker:
		return
	case t.ended:
		l.mu.open.remove(t.first)
	}
	l.hasMarkers.Store(true)
	if s == nil {
		return
	}
	s.hasMarkers = true
	// Readers skip only the records of aborted transactions. A commit needs no entry, nor does a marker without records in this log.
	if !t.ended || t.commit {
		return
	}
	x := s.aborted.Load()
	if x == nil {
		x = index.NewAborted(s.base)
		s.aborted.Store(x)
	}
	x.Append(index.AbortedTxn{
		ProducerID: p.id, FirstOffset: t.first, LastOffset: b.BaseOffset(),
		LastStableOffset: min(l.mu.open.firstOffset(), stableAfter(b)),
	})
}

// LastStableOffset is the offset up to which every transaction is decided: the first offset of the oldest open transaction, or the log
// end offset. It never goes back.
func (l *Log) LastStableOffset() int64 {
	// The order matters: a transaction is added before its first batch is published, and removed after its marker is.
	end := l.end.Load()
	return min(end, l.firstUnstable.Load())
}

// TxnEnd is the end of a transaction in this partition.
type TxnEnd struct {
	ProducerID int64
	Epoch      int16 // of the transaction's batches
	// MarkerEpoch is the producer's epoch from now on. If it is greater (KIP-890), late batches of the transaction are
	// refused, and a repeated TxnEnd has no effect.
	MarkerEpoch int16
	batch.Marker
}

// AppendMarker ends a transaction by appending its marker. It does so even if the producer has written nothing here, to
// fence late batches. A repeated call sets Appended.Duplicate, with Last at or after the marker.
//
// Errors: kafka.ErrFenced if the producer or the coordinator has a later epoch; ErrConcurrentTxns if an earlier
// transaction of the producer still needs its marker; those of Append.
func (l *Log) AppendMarker(e TxnEnd) (Appended, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if !l.hasOpenFile() {
		defer l.awaitWritersTurn()()
	}
	if err := l.writable(); err != nil {
		return Appended{}, err
	}
	p := l.producer(e.ProducerID)
	if p != nil {
		switch {
		case p.epoch >= e.MarkerEpoch && e.MarkerEpoch > e.Epoch:
			// The producer has the marker's epoch already, so the transaction has ended here. A marker that keeps the epoch cannot be
			// recognized in this way, and is written again.
			at := p.at
			if at < 0 { // it came with a snapshot
				at = l.end.Load() - 1
			}
			return Appended{Base: at, Last: at, Duplicate: true}, nil
		case p.epoch > e.MarkerEpoch:
			return Appended{}, fmt.Errorf("%w: producer %d has epoch %d, the marker %d",
				kafka.ErrFenced, p.id, p.epoch, e.MarkerEpoch)
		case p.coordinator > e.CoordinatorEpoch:
			return Appended{}, fmt.Errorf("%w: coordinator epoch %d, the marker has %d",
				kafka.ErrFenced, p.coordinator, e.CoordinatorEpoch)
		case p.first >= 0 && p.epoch != e.Epoch:
			return Appended{}, fmt.Errorf("%w: producer %d has a transaction of epoch %d open, the marker is for epoch %d",
				kafka.ErrConcurrentTxns, p.id, p.epoch, e.Epoch)
		}
	}
	return l.write(p, e.Seal(nil, e.ProducerID, e.MarkerEpoch, l.o.now()), AppendOptions{})
}

// now is the wall clock in ms; 0 without Options.Now.
func (o *Options) now() int64 {
	if o.Now == nil {
		return 0
	}
	return o.Now()
}

// OpenTxn is a transaction that is open in a partition.
type OpenTxn struct {
	ProducerID int64
	Epoch      int16
	First      int64 // offset
	Time       int64 // timestamp in ms of the producer's last batch
}

// OpenTxns returns the open transactions, by first offset.
func (l *Log) OpenTxns() (ts []OpenTxn) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.mu.open.each(func(t openTxn) {
		ts = append(ts, OpenTxn{t.p.id, t.p.epoch, t.first, t.p.time})
	})
	return ts
}

// ProducerState is what a log knows of a producer.
type ProducerState struct {
	ProducerID       int64
	Epoch            int16
	LastSequence     int32 // kafka.NoSequence: none in this epoch
	LastTimestamp    int64 // ms
	CoordinatorEpoch int32 // -1: it has had no marker
	TxnStart         int64 // first offset of its open transaction, -1: none is open
}

// Producers returns the producer states, by id. A read-only log does not track them: see ReadProducers.
func (l *Log) Producers() []ProducerState {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.dropForgotten()
	return l.mu.producers.states()
}

func (ps producers) states() []ProducerState {
	all := make([]ProducerState, 0, len(ps))
	for _, p := range ps.sorted() {
		s := ProducerState{p.id, p.epoch, kafka.NoSequence, p.time, p.coordinator, p.first}
		if p.n > 0 {
			s.LastSequence = p.last().lastSequence
		}
		all = append(all, s)
	}
	return all
}

// markers is the state that a producer snapshot stores for the segment that is active at its offset.
type markers struct {
	any     bool           // the log has markers
	aborted *index.Aborted // nil: none
	maxTime int64          // its greatest timestamp in ms; 0: not stored
}

// markers returns the transaction state for a snapshot in s or at its end. mu is held.
func (l *Log) markers(s *segment) markers {
	return markers{any: l.hasMarkers.Load(), aborted: s.aborted.Load()}
}

// appendTo appends the number of aborted transactions as four bytes, big-endian, and then their entries.
func (m markers) appendTo(b []byte) []byte {
	if m.aborted == nil {
		return append(b, 0, 0, 0, 0)
	}
	n := m.aborted.Len()
	return m.aborted.AppendTo(append(b, byte(n>>24), byte(n>>16), byte(n>>8), byte(n)), 0)
}

// restoreTxns restores the transactions of a snapshot whose producers are loaded already.
func (l *Log) restoreTxns(m markers) {
	if m.any {
		l.hasMarkers.Store(true)
	}
	for _, p := range l.mu.producers {
		if p.first >= 0 {
			l.addOpenTxn(p)
		}
	}
	s := l.segments.Load().active
	if m.aborted == nil || s == nil {
		return
	}
	// The snapshot may be from an earlier segment. Only the aborts from the active segment's base on belong in its index.
	x := index.NewAborted(s.base)
	for i := m.aborted.LookupOffset(s.base); i < m.aborted.Len(); i++ {
		x.Append(m.aborted.At(i))
	}
	if x.Len() > 0 {
		s.aborted.Store(x)
		s.hasMarkers = true
	}
}
