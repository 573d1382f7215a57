package log

import (
	"cmp"
	"maps"
	"slices"

	"github.com/runnelmq/runnel/index"
	"github.com/runnelmq/runnel/internal/batch"
	"github.com/runnelmq/runnel/internal/kafka"
)

// txnWritten is a batch or a marker as it was appended.
type txnWritten struct {
	base, last  int64
	id          int64 // -1: no producer
	epoch       int16
	seq         int32 // of the first record; -1: none
	time        int64 // the greatest
	txn         bool
	control     bool
	commit      bool
	coordinator int32
	recs        []record // by offset
}

// txnModel is all that a log has taken, from offset 0 on. What there is to know of transactions it finds by going
// through it.
type txnModel struct{ all []txnWritten }

func (m *txnModel) end() int64 {
	if len(m.all) == 0 {
		return 0
	}
	return m.all[len(m.all)-1].last + 1
}

// cut takes away what a loss of power took, and reports whether the end is one of a batch.
func (m *txnModel) cut(end int64) bool {
	for len(m.all) > 0 && m.all[len(m.all)-1].base >= end {
		m.all = m.all[:len(m.all)-1]
	}
	return m.end() == end
}

// txnKnown is what follows from what was appended.
type txnKnown struct {
	producers map[int64]ProducerState
	open      []OpenTxn          // by first offset
	aborted   []index.AbortedTxn // by marker
	ended     []txnEnded         // all, also committed ones
}

type txnEnded struct {
	index.AbortedTxn
	commit bool
}

func (m *txnModel) known() *txnKnown {
	k := &txnKnown{producers: map[int64]ProducerState{}}
	for i := range m.all {
		k.take(&m.all[i])
	}
	for _, p := range k.producers {
		if p.TxnStart >= 0 {
			k.open = append(k.open, OpenTxn{p.ProducerID, p.Epoch, p.TxnStart, p.LastTimestamp})
		}
	}
	slices.SortFunc(k.open, func(a, b OpenTxn) int { return cmp.Compare(a.First, b.First) })
	return k
}

func (k *txnKnown) take(w *txnWritten) {
	if w.id < 0 {
		return
	}
	p, ok := k.producers[w.id]
	if !ok {
		p = ProducerState{ProducerID: w.id, Epoch: w.epoch, LastSequence: kafka.NoSequence, CoordinatorEpoch: -1, TxnStart: -1}
	}
	if p.Epoch != w.epoch {
		p.Epoch, p.LastSequence = w.epoch, kafka.NoSequence
	}
	p.LastTimestamp = w.time
	if w.seq >= 0 {
		p.LastSequence = w.seq + int32(w.last-w.base)
	}
	switch {
	case w.control:
		p.CoordinatorEpoch = max(p.CoordinatorEpoch, w.coordinator)
		began := p.TxnStart
		p.TxnStart = -1
		k.producers[w.id] = p
		if began >= 0 {
			e := txnEnded{
				index.AbortedTxn{
					ProducerID: w.id, FirstOffset: began, LastOffset: w.last, LastStableOffset: k.firstOpen(w.last + 1),
				}, w.commit,
			}
			k.ended = append(k.ended, e)
			if !w.commit {
				k.aborted = append(k.aborted, e.AbortedTxn)
			}
		}
	case w.txn && p.TxnStart < 0:
		p.TxnStart = w.base
	}
	k.producers[w.id] = p
}

// firstOpen is the first offset of the oldest open transaction, or end.
func (k *txnKnown) firstOpen(end int64) int64 {
	for p := range maps.Values(k.producers) {
		if p.TxnStart >= 0 {
			end = min(end, p.TxnStart)
		}
	}
	return end
}

// abortedIn are the aborted transactions that have records from offset from up to upTo.
func (k *txnKnown) abortedIn(from, upTo int64) (ts []index.AbortedTxn) {
	for _, t := range k.aborted {
		if t.LastOffset >= from && t.FirstOffset < upTo {
			ts = append(ts, t)
		}
	}
	return ts
}

// decided reports whether a batch is committed, or of no transaction.
func (k *txnKnown) decided(w *txnWritten) bool {
	if w.control {
		return false
	}
	if !w.txn {
		return true
	}
	for _, t := range k.ended {
		if t.ProducerID == w.id && t.FirstOffset <= w.base && w.last <= t.LastOffset {
			return t.commit
		}
	}
	return false
}

// committed are the records that a reader of committed records gets from an offset up to another.
func (m *txnModel) committed(k *txnKnown, from, upTo int64) (recs []committed) {
	for i := range m.all {
		w := &m.all[i]
		if w.last < from || w.base >= upTo || !k.decided(w) {
			continue
		}
		for j, r := range w.recs {
			if o := w.base + int64(j); o >= from && o < upTo {
				recs = append(recs, committed{o, r})
			}
		}
	}
	return recs
}

func sameCommitted(a, b []committed) bool {
	return slices.EqualFunc(a, b, func(x, y committed) bool { return x.offset == y.offset && x.equal(y.record) })
}

func markerOf(w *txnWritten) batch.Marker {
	return batch.Marker{Commit: w.commit, CoordinatorEpoch: w.coordinator}
}
