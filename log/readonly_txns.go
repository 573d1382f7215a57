package log

import (
	"fmt"
	"slices"

	"github.com/runnelmq/runnel/index"
	"github.com/runnelmq/runnel/internal/storage/batch"
)

// Outcome says how a transaction ends if a read-only log has no marker for it.
type Outcome uint8

// The outcomes. An undecided transaction holds back the last stable offset.
const (
	Undecided Outcome = iota
	Committed
	Aborted
)

// Outcomes tells a read-only log what the next writer will do with its transactions.
type Outcomes interface {
	// Outcome decides a transaction that has no marker.
	Outcome(t OpenTxn) (Outcome, error)
	// Current returns an error if a writer has opened the directory since the checkpoints were read.
	Current() error
}

// resolvedTxns is what a read-only log has found out about its transactions in Open. It is valid until a writer changes the log.
type resolvedTxns struct {
	err       error              // why they are unknown; only readers of committed records get it
	unmarked  []index.AbortedTxn // aborted, but without a marker
	stable    int64              // each transaction that begins below it has a marker, or is committed; 0 with err
	predicted int64              // like stable, but a transaction may also be in unmarked
}

// isUnmarked reports whether a batch belongs to one of the aborted transactions that have no marker.
func (r *resolvedTxns) isUnmarked(b batch.Batch) bool {
	return slices.ContainsFunc(r.unmarked, func(t index.AbortedTxn) bool {
		return t.ProducerID == b.ProducerID() && t.FirstOffset <= b.BaseOffset()
	})
}

// resolveTxns loads the transactions as recovery would, and ends the open ones in memory.
func (l *Log) resolveTxns() error {
	r := l.segments.Load()
	if r.active == nil {
		return nil
	}
	c, err := l.list()
	if err != nil {
		return err
	}
	for _, s := range r.sealed() {
		if s.next <= l.o.RecoveryPoint {
			l.trustTxnIndex(s, c)
		}
	}
	if err := l.loadProducers(c.snapshots); err != nil {
		return err
	}
	l.resolved.stable = l.end.Load()
	for _, t := range l.OpenTxns() {
		outcome, err := l.o.Outcomes.Outcome(t)
		if err != nil {
			return err
		}
		l.hasMarkers.Store(true)
		if outcome != Committed {
			l.resolved.stable = min(l.resolved.stable, t.First)
		}
		if outcome != Undecided {
			l.mu.open.remove(t.First)
		}
		if outcome == Aborted {
			l.resolved.unmarked = append(l.resolved.unmarked, index.AbortedTxn{
				ProducerID: t.ProducerID, FirstOffset: t.First, LastOffset: l.end.Load(),
			})
		}
	}
	l.firstUnstable.Store(l.mu.open.firstOffset())
	l.resolved.predicted = l.LastStableOffset()
	if !l.hasMarkers.Load() {
		return nil
	}
	return l.o.Outcomes.Current()
}

// abortedReadOnly implements Aborted for a log with Options.Outcomes. It adds the aborted transactions that have no marker yet.
func (l *Log) abortedReadOnly(dst []index.AbortedTxn, from, upTo int64) ([]index.AbortedTxn, error) {
	if l.resolved.err != nil {
		return dst, l.resolved.err
	}
	all, err := l.abortedByMarkers(dst, from, upTo)
	if err := l.o.Outcomes.Current(); err != nil { // afterwards: a writer may have replaced what was read
		return dst, fmt.Errorf("transactions of %s: %w", l.o.TopicPartition, err)
	}
	for _, t := range l.resolved.unmarked {
		if t.FirstOffset < upTo {
			all = append(all, t)
		}
	}
	return all, err
}
