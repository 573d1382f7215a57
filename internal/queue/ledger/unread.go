package ledger

import (
	"slices"

	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/storage/batch"
	"github.com/runnelmq/runnel/internal/storage/jobtable"
)

// Goal says up to where a partition is classified.
type Goal struct {
	End int64
	// A goal with passesTxns may lie beyond the last stable offset. OpenTxns then lists the transactions that were open when the log had
	// reached End. Their records become Uncommitted, and the jobs after them Deferred.
	passesTxns bool
	OpenTxns   []jobtable.OpenTxn
	// uncommittedFrom is the offset below which such a goal has looked at the Uncommitted spans.
	uncommittedFrom int64
}

// GoalBehindTxns returns a goal that classifies up to end, even past open transactions. The log must have reached end.
func (p *Partition) GoalBehindTxns(end int64) Goal {
	g := Goal{End: end, passesTxns: true}
	if p.Bounds.Stable < end {
		g.OpenTxns = p.Log.OpenTxns()
	}
	return g
}

// HasOpenTxn reports whether a record of the producer at that offset belongs to one of the transactions.
func HasOpenTxn(txns []jobtable.OpenTxn, producerID, offset int64) bool {
	return slices.ContainsFunc(txns, func(txn jobtable.OpenTxn) bool {
		return txn.ProducerID == producerID && txn.First <= offset
	})
}

// MarkCovers reports whether the record at an offset of a batch is known to have arrived by the time of a mark.
func MarkCovers(mark *jobtable.Arrival, b batch.Batch, offset int64) bool {
	switch {
	case offset >= mark.End || b.LeaderEpoch() > mark.Epoch:
		return false
	case b.Transactional():
		return !HasOpenTxn(mark.OpenTxns, b.ProducerID(), offset)
	}
	// A stored copy without a producer epoch does not say whether its record was in one of the transactions.
	return offset < mark.End-mark.HeldBack || b.ProducerEpoch() != kafka.NoEpoch
}

// firstIn returns the span with the lowest offset among those in the states, which are ordered by offset.
func (p *Partition) firstIn(states ...jobtable.State) (first jobtable.Job, ok bool, err error) {
	for _, state := range states {
		if p.Table.Spans(state.Index()) == 0 {
			continue
		}
		job, _, err := p.Table.First(state.Index())
		if err != nil {
			return first, false, err
		}
		if !ok || job.Offset < first.Offset {
			first = job
			ok = true
		}
	}
	return first, ok, nil
}

// IsBehindTxn reports whether an earlier record waits for the end of a transaction.
func (p *Partition) IsBehindTxn(offset int64) (bool, error) {
	first, ok, err := p.firstIn(jobtable.Uncommitted, jobtable.Deferred)
	return ok && first.Offset < offset, err
}

// FirstUnclassified returns the lowest offset whose record has yet to be read. It leaves out damaged ones.
func (p *Partition) FirstUnclassified() (int64, error) {
	first, ok, err := p.firstIn(jobtable.Unclassified, jobtable.Uncommitted)
	if ok {
		return first.Offset, nil
	}
	return p.Table.Next(), err
}

// HasRead reports whether the record at an offset is known to be classified.
func (p *Partition) HasRead(offset int64) bool {
	if !p.IsRecovered {
		return false
	}
	unread, err := p.FirstUnclassified()
	return err == nil && offset < unread
}

// NextPending returns the first span below Next that can be classified now.
func (p *Partition) NextPending(g *Goal) (_ jobtable.Job, ok bool, err error) {
	first, ok, err := p.firstIn(jobtable.Unclassified, jobtable.Uncommitted, jobtable.Deferred)
	if !ok || first.State != jobtable.Uncommitted || first.Offset < p.Bounds.Stable {
		return first, ok, err
	}

	// The first transaction is still open. Later ones may have ended.
	for g.passesTxns {
		spans, err := p.Table.Scan(jobtable.Uncommitted.Index(), jobtable.Entry{Offset: g.uncommittedFrom}, 1)
		if len(spans) == 0 || spans[0].Offset >= g.End {
			return jobtable.Job{}, false, err
		}
		if !HasOpenTxn(g.OpenTxns, spans[0].Key, spans[0].Offset) {
			return spans[0], true, nil
		}
		g.uncommittedFrom = spans[0].End()
	}
	return jobtable.Job{}, false, nil
}
