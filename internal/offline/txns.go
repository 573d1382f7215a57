package offline

import (
	"cmp"
	"fmt"
	"maps"
	"slices"

	"github.com/runnelmq/runnel/index"
	"github.com/runnelmq/runnel/internal/batch"
	"github.com/runnelmq/runnel/internal/meta"
	"github.com/runnelmq/runnel/log"
	"github.com/runnelmq/runnel/txn"
)

// A hole may have held markers. Without an abort marker, the producer's next commit would show aborted records. Without
// a commit marker, committed records would be hidden. So each transaction that is open at a hole is traced.

// A txnID names a transaction whose marker raises the producer's epoch. Other transactions share their epoch.
type txnID struct {
	producer int64
	epoch    int16
}

func (s *survey) addDecision(e meta.TxnEnd) {
	if int(e.MarkerEpoch) == int(e.Epoch)+1 {
		s.decisions[txnID{e.ProducerID, e.Epoch}] = e.Commit
	}
}

type openTxn struct {
	log.OpenTxn
	last  int64   // offset of its last batch so far
	holes []piece // since its first batch
}

type txnTrace struct {
	*partition
	open    map[int64]*openTxn    // by producer id
	markers map[int64]batch.Batch // for the holes, by offset
}

func (p *partition) hasHoles() bool {
	return slices.ContainsFunc(p.pieces, func(c piece) bool { return c.hole != nil })
}

// abortOngoing keeps a remote producer from committing a transaction that a hole may have cut. Such a transaction
// outlives only a clean shutdown.
func (s *survey) abortOngoing() error {
	return s.store.Txns(func(id string, t meta.Txn) error {
		cut := func(p *partition) bool { return p.hasHoles() && slices.Contains(t.Partitions, p.id) }
		if s.engine.Clean && txn.State(t.State) == txn.Ongoing && slices.ContainsFunc(s.rebuild, cut) {
			s.unclean = true
			s.report(Finding{
				File: s.abs(dirMeta), Problem: fmt.Sprintf("the open transaction of %q may have lost records", id),
				Action: "have the next engine abort open transactions, as after a crash",
			})
		}
		return nil
	})
}

// resolveTxns gives a marker to every transaction that may have lost its own.
func (p *partition) resolveTxns() error {
	if !p.s.metaLost && !p.hasHoles() || len(p.txnEpochs)+len(p.lastMarkers)+len(p.donors) == 0 {
		return nil
	}
	p.overruled = map[int64]batch.Batch{}
	x := &txnTrace{p, map[int64]*openTxn{}, map[int64]batch.Batch{}}
	for _, c := range p.pieces {
		if c.hole != nil {
			x.hole(c)
		} else if err := p.s.eachBatch(c, x.batch); err != nil {
			return err
		}
	}
	for _, offset := range slices.Sorted(maps.Keys(x.markers)) {
		p.fillHole(piece{from: offset, to: offset + 1, batch: x.markers[offset]})
	}
	end := p.end
	for _, t := range x.sorted() {
		if len(t.holes) > 0 || p.s.metaLost {
			commit, proved := x.outcome(t, x.closedBySnapshot(t, end))
			p.add(piece{from: p.end, to: p.end + 1, batch: x.end(t, commit, proved, p.end)})
		}
	}
	return nil
}

func (x *txnTrace) sorted() []*openTxn {
	return slices.SortedFunc(maps.Values(x.open), func(a, b *openTxn) int { return cmp.Compare(a.First, b.First) })
}

// abortOf returns the known abort that covers the last batch of t.
func (x *txnTrace) abortOf(t *openTxn) (index.AbortedTxn, bool) {
	for _, a := range x.aborts[t.ProducerID] {
		if a.FirstOffset <= t.last && t.last < a.LastOffset {
			return a, true
		}
	}
	return index.AbortedTxn{}, false
}

// abortsKnown reports whether all abort markers in [from, to) are known.
func (x *txnTrace) abortsKnown(from, to int64) bool {
	return to <= x.abortsUpTo &&
		!slices.ContainsFunc(x.abortsLost, func(r log.Range) bool { return r.From < to && from < r.To })
}

func (x *txnTrace) hole(c piece) {
	for _, t := range x.sorted() {
		if a, ok := x.abortOf(t); ok && c.from <= a.LastOffset && a.LastOffset < c.to {
			x.markers[a.LastOffset] = x.end(t, false, true, a.LastOffset)
		} else {
			t.holes = append(t.holes, c)
		}
	}
}

func (x *txnTrace) batch(b batch.Batch) error {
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
	if t := x.open[id]; t != nil {
		ahead := int(b.ProducerEpoch()) - int(t.Epoch)
		begins := func(a index.AbortedTxn) bool { return t.last < a.FirstOffset && a.FirstOffset <= offset }
		switch {
		case ahead > 1 || ahead == 1 && !b.Control():
			commit, proved := x.outcome(t, offset+1)
			x.endInHole(t, commit, proved, func(c piece) bool { return c.from > t.last })
			delete(x.open, id) // without a marker, the new epoch aborts it
		case len(t.holes) > 0 && slices.ContainsFunc(x.aborts[id], begins):
			commit, proved := x.outcome(t, offset+1)
			x.endInHole(t, commit, proved, func(c piece) bool { return c.from > t.last })
		case m.Commit && ahead == 0: // it may belong to a later transaction of the same epoch
			doubtful := func(c piece) bool { return !x.abortsKnown(c.from, c.to) }
			if slices.ContainsFunc(t.holes, doubtful) && !x.endInHole(t, false, false, doubtful) {
				x.overruled[offset] = x.end(t, false, false, offset)
			}
		}
	}
	if b.Control() {
		delete(x.open, id)
		return nil
	}
	if x.open[id] == nil {
		x.open[id] = &openTxn{OpenTxn: log.OpenTxn{ProducerID: id, Epoch: b.ProducerEpoch(), First: offset}}
	}
	x.open[id].last, x.open[id].Time = offset, b.MaxTimestamp()
	return nil
}

// outcome says how t has ended. It is known to have ended below offset before; 0 if not even that is known.
func (x *txnTrace) outcome(t *openTxn, before int64) (commit, proved bool) {
	if _, aborted := x.abortOf(t); aborted {
		return false, true
	}
	// The log's own proof comes first. With an older Kafka client, a decision concerns only the last transaction of the
	// epoch.
	if before > 0 && x.abortsKnown(t.First, before) {
		return true, true
	}
	commit, proved = x.s.decisions[txnID{t.ProducerID, t.Epoch}]
	return commit, proved
}

// closedBySnapshot returns the offset of a snapshot up to end in which t is no longer open, or 0.
func (x *txnTrace) closedBySnapshot(t *openTxn, end int64) int64 {
	for _, snap := range x.snapshots {
		open := func(p log.ProducerState) bool {
			return p.ProducerID == t.ProducerID && p.TxnStart >= 0 && p.TxnStart <= t.last
		}
		if t.last < snap.Offset && snap.Offset <= end && !slices.ContainsFunc(snap.Producers, open) {
			return snap.Offset
		}
	}
	return 0
}

// endInHole puts a marker into the last hole that fits, and reports whether that has a free offset. If the hole lies
// after the transaction's last batch, earlier ones that do so serve as well.
func (x *txnTrace) endInHole(t *openTxn, commit, proved bool, fits func(piece) bool) bool {
	for _, c := range slices.Backward(t.holes) {
		if !fits(c) {
			continue
		}
		for offset := c.to - 1; offset >= c.from; offset-- {
			if x.markers[offset] == nil {
				x.markers[offset] = x.end(t, commit, proved, offset)
				return true
			}
		}
		fits = func(c piece) bool { return c.from > t.last }
	}
	return false
}

// end reports the end of t and returns its marker.
func (x *txnTrace) end(t *openTxn, commit, proved bool, offset int64) batch.Batch {
	f := Finding{File: x.dir, Action: "abort it"}
	outcome := "its outcome is unknown"
	if commit {
		outcome, f.Action = "it was committed", "write its commit marker"
	} else if proved {
		outcome, f.Action = "it was aborted", "write its abort marker"
	}
	f.Problem = fmt.Sprintf("the transaction from offset %d has no marker; %s", t.First, outcome)
	x.report(f)
	delete(x.open, t.ProducerID)
	return marker(t.OpenTxn, commit, offset)
}
