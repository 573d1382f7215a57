package offline

import (
	"cmp"
	"fmt"
	"maps"
	"slices"

	"github.com/runnelmq/runnel/index"
	"github.com/runnelmq/runnel/internal/storage/batch"
	"github.com/runnelmq/runnel/internal/storage/datadir"
	"github.com/runnelmq/runnel/internal/storage/meta"
	"github.com/runnelmq/runnel/log"
	"github.com/runnelmq/runnel/txn"
)

// A hole may have held markers. Without an abort marker, the producer's next commit would show aborted records. Without
// a commit marker, committed records would be hidden. So each transaction that is open at a hole is traced.

// A txnID identifies a transaction by its producer and epoch. That works only if the transaction's marker raises the producer's epoch,
// since other transactions share their epoch.
type txnID struct {
	producer int64
	epoch    int16
}

// addDecision records the outcome of a transaction that a txnID can name.
func (s *survey) addDecision(e meta.TxnEnd) {
	if int(e.MarkerEpoch) == int(e.Epoch)+1 {
		s.decisions[txnID{e.ProducerID, e.Epoch}] = e.Commit
	}
}

// An openTxn is a transaction whose marker the trace has not seen yet.
type openTxn struct {
	log.OpenTxn
	last  int64   // offset of its last batch so far
	holes []piece // since its first batch
}

// A txnTrace follows the transactions of one partition through its pieces.
type txnTrace struct {
	*partition
	open    map[int64]*openTxn    // by producer id
	markers map[int64]batch.Batch // for the holes, by offset
}

func (p *partition) hasHoles() bool {
	return slices.ContainsFunc(p.pieces, func(part piece) bool { return part.hole != nil })
}

// abortOngoing keeps an external producer from committing a transaction that may have lost records in a hole. It clears the
// transaction's Synced, since a transaction without that mark survives only a clean shutdown.
func (s *survey) abortOngoing() error {
	s.cutTxns = map[string]meta.Txn{}
	return s.store.Txns(func(id string, t meta.Txn) error {
		cut := func(p *partition) bool { return p.hasHoles() && slices.Contains(t.Partitions, p.id) }
		survives := s.engine.Clean || t.Synced
		if survives && txn.State(t.State) == txn.Ongoing && slices.ContainsFunc(s.rebuild, cut) {
			t.Synced = false
			s.cutTxns[id] = t
			s.report(Finding{
				File: s.abs(datadir.Meta), Problem: fmt.Sprintf("the open transaction of %q may have lost records", id),
				Action: "have the next engine abort it",
			})
		}
		return nil
	})
}

// resolveTxns gives a marker to every transaction that may have lost its own.
func (p *partition) resolveTxns() error {
	mayLackMarkers := p.survey.metaLost || p.hasHoles()
	mayHaveTxns := len(p.txnEpochs) > 0 || len(p.lastMarkers) > 0 || len(p.donors) > 0
	if !mayLackMarkers || !mayHaveTxns {
		return nil
	}

	p.overruled = map[int64]batch.Batch{}
	trace := &txnTrace{partition: p, open: map[int64]*openTxn{}, markers: map[int64]batch.Batch{}}
	for _, part := range p.pieces {
		if part.hole != nil {
			trace.onHole(part)
		} else if err := p.survey.eachBatch(part, trace.onBatch); err != nil {
			return err
		}
	}
	for _, offset := range slices.Sorted(maps.Keys(trace.markers)) {
		p.fillHole(piece{from: offset, to: offset + 1, batch: trace.markers[offset]})
	}

	// Transactions that are still open, and may have lost their marker, get one at the end of the log.
	end := p.end
	for _, t := range trace.sortedOpen() {
		if len(t.holes) > 0 || p.survey.metaLost {
			commit, proved := trace.outcome(t, trace.closedBySnapshot(t, end))
			p.addPiece(piece{from: p.end, to: p.end + 1, batch: trace.endTxn(t, commit, proved, p.end)})
		}
	}
	return nil
}

// sortedOpen returns the open transactions by first offset.
func (trace *txnTrace) sortedOpen() []*openTxn {
	return slices.SortedFunc(maps.Values(trace.open), func(a, b *openTxn) int { return cmp.Compare(a.First, b.First) })
}

// abortOf returns the known abort that covers the last batch of t.
func (trace *txnTrace) abortOf(t *openTxn) (index.AbortedTxn, bool) {
	for _, a := range trace.aborts[t.ProducerID] {
		if a.FirstOffset <= t.last && t.last < a.LastOffset {
			return a, true
		}
	}
	return index.AbortedTxn{}, false
}

// abortsKnown reports whether all abort markers in [from, to) are known.
func (trace *txnTrace) abortsKnown(from, to int64) bool {
	return to <= trace.abortsUpTo &&
		!slices.ContainsFunc(trace.abortsLost, func(r log.Range) bool { return r.From < to && from < r.To })
}

// onHole ends the open transactions whose abort marker is known to have been in the hole. It adds the hole to the other open transactions.
func (trace *txnTrace) onHole(hole piece) {
	for _, t := range trace.sortedOpen() {
		if a, ok := trace.abortOf(t); ok && hole.from <= a.LastOffset && a.LastOffset < hole.to {
			trace.markers[a.LastOffset] = trace.endTxn(t, false, true, a.LastOffset)
		} else {
			t.holes = append(t.holes, hole)
		}
	}
}

// onBatch tracks a transactional batch or a marker. If the batch shows that the producer's open transaction has ended in a hole,
// onBatch gives that transaction a marker.
func (trace *txnTrace) onBatch(b batch.Batch) error {
	if !b.Transactional() {
		return nil
	}
	id, offset := b.ProducerID(), b.BaseOffset()
	var m batch.Marker
	if b.Control() {
		var err error
		if m, err = b.Marker(); err != nil {
			return nil // a control record of another kind
		}
	}

	if t := trace.open[id]; t != nil {
		ahead := int(b.ProducerEpoch()) - int(t.Epoch)
		begins := func(a index.AbortedTxn) bool { return t.last < a.FirstOffset && a.FirstOffset <= offset }
		switch {
		case ahead > 1 || (ahead == 1 && !b.Control()): // the producer has moved on to a later epoch
			commit, proved := trace.outcome(t, offset+1)
			trace.endInHole(t, commit, proved, func(hole piece) bool { return hole.from > t.last })
			delete(trace.open, id) // without a marker, the new epoch aborts it
		case len(t.holes) > 0 && slices.ContainsFunc(trace.aborts[id], begins): // a later transaction has begun
			commit, proved := trace.outcome(t, offset+1)
			trace.endInHole(t, commit, proved, func(hole piece) bool { return hole.from > t.last })
		case m.Commit && ahead == 0: // it may belong to a later transaction of the same epoch
			doubtful := func(hole piece) bool { return !trace.abortsKnown(hole.from, hole.to) }
			if slices.ContainsFunc(t.holes, doubtful) && !trace.endInHole(t, false, false, doubtful) {
				trace.overruled[offset] = trace.endTxn(t, false, false, offset)
			}
		}
	}

	if b.Control() {
		delete(trace.open, id)
		return nil
	}
	if trace.open[id] == nil {
		trace.open[id] = &openTxn{ProducerID: id, Epoch: b.ProducerEpoch(), First: offset}
	}
	trace.open[id].last = offset
	trace.open[id].Time = b.MaxTimestamp()
	return nil
}

// outcome reports whether t was committed, and whether there is proof of its outcome. before is an offset below which t is known to
// have ended, or 0 if it is not known to have ended.
func (trace *txnTrace) outcome(t *openTxn, before int64) (commit, proved bool) {
	if _, aborted := trace.abortOf(t); aborted {
		return false, true
	}
	// The log's own proof comes first. With an older Kafka client, a decision concerns only the last transaction of the
	// epoch.
	if before > 0 && trace.abortsKnown(t.First, before) {
		return true, true
	}
	commit, proved = trace.survey.decisions[txnID{t.ProducerID, t.Epoch}]
	return commit, proved
}

// closedBySnapshot returns the offset of a snapshot up to end in which t is no longer open, or 0.
func (trace *txnTrace) closedBySnapshot(t *openTxn, end int64) int64 {
	for _, snap := range trace.snapshots {
		open := func(p log.ProducerState) bool {
			return p.ProducerID == t.ProducerID && p.TxnStart >= 0 && p.TxnStart <= t.last
		}
		if t.last < snap.Offset && snap.Offset <= end && !slices.ContainsFunc(snap.Producers, open) {
			return snap.Offset
		}
	}
	return 0
}

// endInHole puts a marker for t at the last free offset of the last hole that fits, and reports whether it found a free offset. If
// that hole is full, it tries the earlier holes that lie after the transaction's last batch.
func (trace *txnTrace) endInHole(t *openTxn, commit, proved bool, fits func(piece) bool) bool {
	for _, hole := range slices.Backward(t.holes) {
		if !fits(hole) {
			continue
		}
		for offset := hole.to - 1; offset >= hole.from; offset-- {
			if trace.markers[offset] == nil {
				trace.markers[offset] = trace.endTxn(t, commit, proved, offset)
				return true
			}
		}
		fits = func(hole piece) bool { return hole.from > t.last }
	}
	return false
}

// endTxn reports the end of t and returns its marker.
func (trace *txnTrace) endTxn(t *openTxn, commit, proved bool, offset int64) batch.Batch {
	f := Finding{File: trace.dir, Action: "abort it"}
	outcome := "its outcome is unknown"
	if commit {
		outcome = "it was committed"
		f.Action = "write its commit marker"
	} else if proved {
		outcome = "it was aborted"
		f.Action = "write its abort marker"
	}
	f.Problem = fmt.Sprintf("the transaction from offset %d has no marker; %s", t.First, outcome)
	trace.report(f)
	delete(trace.open, t.ProducerID)
	return marker(t.OpenTxn, commit, offset)
}
